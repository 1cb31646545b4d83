"""A client of three nodes goes on when one is down or hangs."""

from support import PATIENCE, URLS, Case, paused


class Failover(Case):
    def test_a_node_that_refuses_connections_is_skipped(self):
        self.assertEqual(self.client([self.closed_url(), *URLS]).incr(self.name), 1)

    def test_a_write_that_a_hanging_node_runs_later_counts_once(self):
        kv = self.client(attempt_timeout=0.3)
        for node in range(3):  # One of them leads.
            kv.incr(self.name)
            with paused(node):
                kv.incr(self.name)
        self.assertEqual([self.client(url).get(self.name).text for url in URLS], ["6"] * 3)

    def test_a_watch_leaves_a_node_that_hangs(self):
        self.patch("_watch.KEEPALIVE", 0)
        kv = self.client(attempt_timeout=0.3)
        changes = self.enterContext(kv.watch(self.name, timeout=PATIENCE))
        self.kv.put(self.name, "1")
        self.assertEqual(next(changes).text, "1")
        with paused(0):
            self.client(URLS[1:]).put(self.name, "2")
            self.assertEqual(next(changes).text, "2")

    def test_a_lock_is_renewed_at_another_node_while_its_own_hangs(self):
        self.patch("_leases.RENEWALS_PER_TTL", 100)
        other = self.proxy()
        kv = self.client([URLS[1], other.url], attempt_timeout=PATIENCE)
        with kv.lock(self.name, ttl=15) as lock, paused(1):
            self.wait_until(lambda: f"/leases/{lock.id}" in [each.path for each in other.requests])
            self.assertTrue(self.kv.txn([lock]))
