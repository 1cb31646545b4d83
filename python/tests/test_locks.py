"""Leases and locks last as long as their blocks, or their holders learn that they did not."""

import json
import time

from support import PATIENCE, Case, lose_response

import kvraft
from kvraft._transport import now

# A TTL that no test outlasts, so that no renewal interferes.
LONG = 3600


class Leases(Case):
    def test_the_keys_of_a_lease_end_with_its_block(self):
        with self.kv.lease(LONG) as lease:
            self.kv.put(self.name, "1", lease=lease)
            self.kv.txn([], [{"op": "put", "key": self.name + "a", "value": "1", "lease": lease}])
            self.assertEqual(self.kv.get(self.name).lease_id, lease.id)
            self.assertEqual([found.lease_id for found in self.kv.scan(self.name)], [lease.id] * 2)
        self.assertEqual(self.kv.scan(self.name), [])

    def test_a_lease_is_renewed_and_its_holder_wakes_when_it_is_revoked(self):
        proxy = self.proxy()
        self.patch("_leases.RENEWALS_PER_TTL", 50 * LONG)
        with self.assertRaises(kvraft.LeaseLost), self.client(proxy.url).lease(LONG) as lease:
            self.wait_until(lambda: proxy.requests[-1].path == f"/leases/{lease.id}")
            self.revoke(lease)
            lease.sleep(PATIENCE)
            self.fail("the holder has slept on")


class Locks(Case):
    def claim_count(self):
        lines = self.kv.read("/locks").splitlines()
        return sum(json.loads(line).get("key") == self.name for line in lines)

    def test_a_lock_has_one_holder_at_a_time_with_rising_tokens(self):
        tokens = []

        def work():
            for _ in range(5):
                with self.kv.lock(self.name, LONG) as lock:
                    count = len(self.kv.scan(self.name))
                    put = {"op": "put", "key": f"{self.name}{count}", "value": ""}
                    self.assertTrue(self.kv.txn([lock], [put]))
                    tokens.append(lock.token)

        self.in_threads(4, work)
        self.assertEqual(len(self.kv.scan(self.name)), 20)
        self.assertEqual(tokens, sorted(set(tokens)))

    def test_a_client_that_gives_up_leaves_the_queue(self):
        with self.kv.lock(self.name, LONG):
            for wait in False, 0, 0.05:
                with self.assertRaises(kvraft.NotHeld), self.kv.lock(self.name, LONG, wait):
                    self.fail("two clients hold the lock")
            self.assertEqual(self.claim_count(), 1)
        self.assertEqual(self.claim_count(), 0)

    def test_shared_holders_exclude_only_others(self):
        name = self.name.encode() + b"/../\xff"
        with self.kv.lock(name, shared=True), self.kv.lock(name, wait=False, shared=True) as lock:
            self.assertTrue(self.kv.txn([lock]))
            self.assertRaises(kvraft.NotHeld, self.kv.lock(name, wait=False).__enter__)

    def test_lost_responses_neither_queue_twice_nor_look_like_a_lost_lock(self):
        proxy = self.proxy()
        proxy.faults = {"POST": iter([lose_response]), "DELETE": iter([lose_response])}
        with self.client(proxy.url).lock(self.name, LONG, wait=False):
            self.assertEqual(self.claim_count(), 1)
        self.assertEqual(self.claim_count(), 0)

    def test_a_revoked_lock_cannot_pass_a_fenced_write(self):
        with self.assertRaises(kvraft.LockLost), self.kv.lock(self.name, LONG) as lock:
            self.revoke(lock)
            self.kv.txn([lock], [{"op": "put", "key": self.name, "value": "1"}])
            self.fail("the transaction has not raised")
        self.assertIsNone(self.kv.get(self.name))

    def test_a_loss_that_nobody_has_noticed_raises_at_the_end_of_the_block(self):
        with self.assertRaises(kvraft.LockLost), self.kv.lock(self.name, LONG) as lock:
            self.revoke(lock)

    def test_the_holder_notices_when_another_client_releases_its_lock(self):
        self.patch("_leases.RENEWALS_PER_TTL", 50 * LONG)
        with self.assertRaises(kvraft.LockLost), self.kv.lock(self.name, LONG) as lock:
            self.kv.write("DELETE", f"/locks/{self.name}", token=lock.token)
            lock.sleep(PATIENCE)
            self.fail("the holder has slept on")

    def test_the_holder_notices_a_release_although_a_key_keeps_the_lease_alive(self):
        self.patch("_leases.RENEWALS_PER_TTL", 50 * LONG)
        with self.assertRaises(kvraft.LockLost), self.kv.lock(self.name, LONG) as lock:
            self.kv.put(self.name, "1", lease=lock.id)
            self.kv.write("DELETE", f"/locks/{self.name}", token=lock.token)
            lock.sleep(PATIENCE)
            self.fail("the holder has slept on")

    def test_a_lock_is_no_lease_for_keys_which_would_outlive_it(self):
        with self.kv.lock(self.name, LONG) as lock:
            step = {"op": "put", "key": self.name, "value": "1", "lease": lock}
            self.assertRaisesRegex(TypeError, "kv.lease", self.kv.put, self.name, "1", lease=lock)
            self.assertRaisesRegex(TypeError, "kv.lease", self.kv.txn, [], [step])

    def test_a_holder_without_a_renewal_for_the_ttl_gives_up_by_its_own_clock(self):
        lost = self.assertRaisesRegex(kvraft.LockLost, "no renewal has succeeded for 3600 s")
        self.patch("_leases.Lease._keep_renewing", lambda lease: None)
        with lost, self.kv.lock(self.name, LONG) as lock:
            self.patch("_leases.now", lambda: now() + LONG - 0.2)
            self.assertRaises(kvraft.LockLost, lock.sleep, 10 * PATIENCE)
            # The cluster would still accept this.
            self.kv.txn([lock], [{"op": "put", "key": self.name, "value": "1"}])
        self.assertIsNone(self.kv.get(self.name))

    def test_a_lock_that_has_expired_before_its_response_arrives_is_not_used(self):
        def lose_response_and_wait(exchange):
            lose_response(exchange)
            while self.claim_count():
                time.sleep(0.01)

        proxy = self.proxy()
        proxy.faults["POST"] = iter([lose_response_and_wait])
        kv = self.client(proxy.url, attempt_timeout=PATIENCE)
        with self.assertRaises((kvraft.NotHeld, kvraft.Unavailable)), kv.lock(self.name, 0.2):
            self.fail("the block has run without the lock")

    def test_an_error_of_the_block_releases_the_lock_and_is_not_hidden_by_a_loss(self):
        with self.assertRaises(KeyError), self.kv.lock(self.name, LONG):
            raise KeyError
        with self.assertRaises(KeyError), self.kv.lock(self.name, LONG, wait=False) as lock:
            self.revoke(lock)
            raise KeyError

    def test_a_lock_fences_nothing_after_its_block_or_beside_an_else_list(self):
        step = {"op": "put", "key": self.name, "value": "1"}
        with self.kv.lock(self.name, LONG) as lock:
            self.assertRaises(ValueError, self.kv.txn, [lock], [step], [step])
        self.assertRaisesRegex(kvraft.LockLost, "block has ended", self.kv.txn, [lock], [step])
