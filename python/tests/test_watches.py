"""A watch yields each change once, whatever happens to its stream."""

from itertools import islice

from support import PATIENCE, Case, answer, break_after

import kvraft


class Watches(Case):
    def watch(self, kv, prefix=None, **options):
        return self.enterContext(kv.watch(prefix, timeout=PATIENCE, **options))

    def test_a_watch_has_all_changes_from_its_creation_on(self):
        key = self.name.encode() + b"\xff"
        self.kv.put(key, "before")
        changes = self.watch(self.kv, key=key)
        self.kv.put(key + b"other", "1")
        self.kv.put(key, bytes(200_000))
        self.kv.append(key, b"\xfe")
        self.kv.delete(key)
        self.assertEqual(
            [(change.kind, change.key, change.value) for change in islice(changes, 3)],
            [("put", key, bytes(200_000)), ("append", key, b"\xfe"), ("delete", key, b"")],
        )

    def test_a_stream_that_breaks_within_a_transaction_repeats_and_skips_nothing(self):
        since = self.kv.scan(self.name).position
        self.kv.put(self.name, "1")
        self.kv.txn([], [{"op": "put", "key": self.name + n, "value": n} for n in "234"])
        self.kv.put(self.name, "5")
        proxy = self.proxy()
        breaks = [break_after(b'"value":"3"'), break_after(b'"value":"4"'), answer(502)]
        proxy.faults["GET"] = iter(breaks)
        changes = self.watch(self.client(proxy.url), self.name, since=since)
        self.assertEqual([change.text for change in islice(changes, 5)], [*"12345"])

    def test_a_stream_that_breaks_between_the_pages_of_a_transaction_repeats_nothing(self):
        since = self.kv.scan(self.name).position
        puts = [{"op": "put", "key": self.name + n, "value": n * 200_000} for n in "1234"]
        self.kv.txn([], puts)
        self.kv.put(self.name, "5")
        proxy = self.proxy()
        proxy.faults["GET"] = iter([break_after(b'"value":"4')])
        changes = self.watch(self.client(proxy.url), self.name, since=since)
        self.assertEqual([change.text[0] for change in islice(changes, 5)], [*"12345"])

    def test_the_position_of_a_watch_passes_a_transaction_only_with_its_last_change(self):
        changes = self.watch(self.kv, self.name)
        self.kv.txn([], [{"op": "put", "key": self.name + n, "value": n} for n in "12"])
        position = next(changes).position
        self.assertLess(changes.position, position)
        next(changes)
        self.assertEqual(changes.position, position)

    def test_another_thread_can_close_a_watch(self):
        changes = self.enterContext(self.kv.watch(self.name))
        self.kv.put(self.name, "1")
        next(changes)
        rest = self.in_thread(list, changes)
        self.kv.position()  # Meanwhile the thread begins to wait.
        changes.close()
        self.assertEqual(rest.result(PATIENCE), [])

    def test_a_watch_ends_at_its_timeout(self):
        self.patch("_transport.LAST_ATTEMPT_MIN", PATIENCE)
        kv = self.client(attempt_timeout=PATIENCE)
        self.assertEqual(list(kv.watch(self.name, timeout=0.1)), [])

    def test_a_watch_behind_the_history_raises(self):
        proxy = self.proxy()
        proxy.faults["GET"] = iter([answer(410, {"Kvraft-Oldest": "7"})])
        with self.assertRaises(kvraft.PositionGone) as raised:
            next(self.watch(self.client(proxy.url), self.name, since=1))
        self.assertEqual(raised.exception.oldest, 7)
