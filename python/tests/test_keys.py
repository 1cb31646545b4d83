"""Keys, lists and transactions, and the checks of arguments."""

import multiprocessing
import pickle

from support import PATIENCE, Case

import kvraft

ODD_KEYS = [".", "..", "a/../b", "a//b", "/", "a b+c", "?x=1&y#z", "%2F", "ü\u2028\n", b"\xff\0"]


class Keys(Case):
    def test_any_key_and_value_come_back_unchanged(self):
        for key in ODD_KEYS:
            encoded = key.encode() if isinstance(key, str) else key
            version = self.kv.put(key, key)
            for found in self.kv.get(key), self.kv.scan(key)[0]:
                self.assertEqual((found.key, found.value), (encoded, encoded))
                self.assertEqual(found.version, version)
            self.assertTrue(self.kv.delete(key))
            self.assertFalse(self.kv.delete(key))
            self.assertIsNone(self.kv.get(key))

    def test_a_record_is_true_and_has_its_json_fields_even_with_an_empty_value(self):
        version = self.kv.put(self.name, "")
        self.assertEqual(
            self.kv.get(self.name), {"key": self.name, "value": "", "version": version}
        )

    def test_a_key_that_is_too_long_for_a_url_is_refused_but_works_in_a_transaction(self):
        key = self.name + "k" * 20_000
        with self.assertRaises(kvraft.Refused) as raised:
            self.kv.put(key, "1")
        self.assertEqual(raised.exception.status, 414)
        result = self.kv.txn([], [{"op": "incr", "key": key}, {"op": "get", "key": key}])
        self.assertEqual(result.reads[0][0].text, "1")

    def test_a_value_that_is_too_long_is_refused(self):
        with self.assertRaises(kvraft.Refused) as raised:
            self.kv.put(self.name, bytes(2 << 20))
        self.assertEqual(raised.exception.status, 413)

    def test_a_failed_condition_raises_with_the_version_and_changes_nothing(self):
        with self.assertRaises(kvraft.ConditionFailed) as raised:
            self.kv.put(self.name, "0", if_version=1)
        self.assertIsNone(raised.exception.version)
        version = self.kv.put(self.name, "1", if_absent=True)
        for write in (
            lambda: self.kv.put(self.name, "2", if_absent=True),
            lambda: self.kv.put(self.name, "2", if_version=0),
            lambda: self.kv.append(self.name, "2", if_version=version + 1),
            lambda: self.kv.incr(self.name, if_version=version + 1),
            lambda: self.kv.delete(self.name, if_version=version + 1),
        ):
            with self.assertRaises(kvraft.ConditionFailed) as raised:
                write()
            self.assertEqual(pickle.loads(pickle.dumps(raised.exception)).version, version)
        self.kv.append(self.name, "0", if_version=version)
        self.assertEqual(self.kv.incr(self.name, -3), 7)

    def test_a_key_with_a_ttl_expires(self):
        self.kv.put(self.name, "1", ttl=0.1)
        self.wait_until(lambda: self.kv.get(self.name) is None)

    def test_a_read_of_the_past_finds_the_old_value(self):
        self.kv.put(self.name, "old")
        position = self.kv.position()
        self.kv.put(self.name, "new")
        self.assertEqual(self.kv.get(self.name, at=position).text, "old")
        self.assertEqual(self.kv.get(self.name, stale=True).text, "new")

    def test_a_prefix_is_deleted_unless_it_is_empty(self):
        self.kv.put(self.name + "a", "1")
        self.kv.put(self.name + "b", "1")
        self.assertRaises(kvraft.Refused, self.kv.delete_prefix, "")
        self.assertEqual(self.kv.delete_prefix(self.name), 2)

    def test_other_requests_are_sent_by_their_path(self):
        self.assertEqual(self.kv.write("POST", f"/kv/{self.name}", incr=5), b"5\n")
        self.assertIn(b'"value":"5"', self.kv.read("/history", key=self.name))
        self.assertIn(b"enforced", self.kv.read("/whoami"))

    def test_threads_that_share_a_client_get_each_number_once(self):
        taken = self.in_threads(8, lambda: [self.kv.incr(self.name) for _ in range(20)])
        self.assertEqual(sorted(number for some in taken for number in some), [*range(1, 161)])

    def test_forked_processes_do_not_read_each_others_responses(self):
        def count(key):
            assert [self.kv.incr(key) for _ in range(50)] == [*range(1, 51)]
            assert all(self.kv.get(key).text == "50" for _ in range(50))

        self.kv.position()  # This leaves a connection to inherit.
        fork = multiprocessing.get_context("fork")
        children = [fork.Process(target=count, args=[f"{self.name}{n}"]) for n in range(3)]
        for child in children:
            child.start()
        for child in children:
            child.join(PATIENCE)
        self.assertEqual([child.exitcode for child in children], [0, 0, 0])


class Lists(Case):
    def fill(self, endings):
        keys = [self.name.encode() + ending for ending in endings]
        self.kv.txn([], [{"op": "put", "key": key, "value": "old"} for key in keys])
        return keys

    def test_pages_show_one_position_while_the_keys_change(self):
        keys = self.fill([b"a", b"b\xff", b"c", b"d"])
        pages = []
        for page in self.kv.pages(self.name, size=2):
            pages.append([found.key for found in page])
            self.kv.delete_prefix(self.name)
        self.assertEqual(pages, [keys[:2], keys[2:]])
        self.assertEqual(list(self.kv.pages(self.name)), [[]])

    def test_a_page_does_not_end_at_a_key_that_is_too_long_for_a_url(self):
        keys = self.fill([b"a", b"b" * 20_000, b"c" * 20_000, b"d", b"e", b"f", b"g"])
        pages = self.kv.pages(self.name, size=1)
        self.assertEqual([found.key for page in pages for found in page], keys)

    def test_a_scan_can_begin_later_and_cut_its_values(self):
        keys = self.fill([b"a", b"b", b"c"])
        [found] = self.kv.scan(self.name, after=keys[0], limit=1, cut=0)
        self.assertEqual((found.key, found.value, found["length"]), (keys[1], b"", 3))


class Transactions(Case):
    def test_the_checks_choose_between_the_two_lists(self):
        key = self.name.encode() + b"\xff"
        checks = [{"key": self.name, "absent": True}, {"key": key, "absent": True}]
        put = [{"op": "put", "key": key, "value": b"\xfe"}]
        self.assertTrue(self.kv.txn(checks, put))
        failed = self.kv.txn(checks, put)
        self.assertEqual((bool(failed), failed.failed_check), (False, 1))
        other = self.kv.txn(checks, put, [{"op": "get", "key": key}])
        self.assertEqual((bool(other), other.reads[0][0].value), (False, b"\xfe"))

    def test_an_impossible_step_is_refused_and_undoes_the_others(self):
        self.kv.put(self.name, "text")
        steps = [{"op": "incr", "key": self.name + "a"}, {"op": "incr", "key": self.name}]
        with self.assertRaisesRegex(kvraft.Refused, "409: step 1 is impossible: .* number"):
            self.kv.txn([], steps)
        self.assertIsNone(self.kv.get(self.name + "a"))

    def test_reads_that_are_gone_do_not_look_like_missing_keys(self):
        result = kvraft.TxnResult({"committed": True, "position": 7, "reads_gone": True})
        self.assertRaisesRegex(kvraft.Error, "has run", lambda: result.reads)


class BadInput(Case):
    def test_a_wrong_argument_is_named_and_nothing_is_sent(self):
        proxy = self.proxy()
        kv = self.client(proxy.url)
        for error, words, call in [
            (ValueError, "key is empty", lambda: kv.get("")),
            (ValueError, "key is empty", lambda: kv.delete(b"")),
            (TypeError, "value must be str or bytes, not int", lambda: kv.put("k", 5)),
            (TypeError, "prefix must be", lambda: kv.delete_prefix(None)),
            (TypeError, "ttl must be a number", lambda: kv.put("k", "v", ttl="5s")),
            (ValueError, "ttl must be 0 or more", lambda: kv.put("k", "v", ttl=-1)),
            (TypeError, "at must be a position", lambda: kv.get("k", at=1.5e9)),
            (TypeError, "with kv.lease", lambda: kv.put("k", "v", lease=kv.lease())),
            (TypeError, "if_version", lambda: kv.put("k", "v", if_version="1")),
            (TypeError, "amount must be int", lambda: kv.incr("k", "")),
            (TypeError, "lists of dicts", lambda: kv.txn({"key": "k", "absent": True})),
            (ValueError, "size", lambda: next(kv.pages(size=0))),
            (ValueError, "name is empty", lambda: kv.lock("").__enter__()),
            (ValueError, "not a path", lambda: kv.read("position")),
        ]:
            self.assertRaisesRegex(error, words, call)
        self.assertEqual(proxy.requests, [])

    def test_a_record_has_the_seconds_that_its_key_has_left(self):
        self.kv.put(self.name, "v")
        self.assertIsNone(self.kv.get(self.name).ttl)
        self.kv.put(self.name, "v", ttl=100_000)
        for record in self.kv.get(self.name), *self.kv.scan(self.name):
            self.assertAlmostEqual(record.ttl, 100_000, delta=10_000)

    def test_a_ttl_of_0_is_refused_and_not_taken_for_none(self):
        self.assertRaisesRegex(kvraft.Refused, "ttl", self.kv.put, self.name, "v", ttl=0)

    def test_wrong_settings_are_refused_without_showing_a_secret(self):
        for words, urls, options in [
            ("not a URL", "127.0.0.1:7317", {}),
            ("not a URL", "http://localhost:port", {}),
            ("not a URL", "http://localhost,", {}),
            ("at least one URL", [], {}),
            ("pass a token", "https://ann:secret@localhost", {}),
            ("one line", "http://localhost", {"token": "secret\nmore"}),
            ("unencrypted", "http://[fe80::1%25lo]", {"token": "secret"}),
            ("no TLS", "http://localhost", {"ca": "ca.crt"}),
            ("cannot load the CA from missing", "https://localhost", {"ca": "missing"}),
            ("certificate with its key from missing", "https://localhost", {"cert": "missing"}),
        ]:
            with self.assertRaisesRegex(ValueError, words) as raised:
                kvraft.Client(urls, **options)
            self.assertNotIn("secret", str(raised.exception))
