"""A write takes effect once, and its exception says whether it may have."""

from itertools import chain, repeat

from support import NOT_DONE, Case, answer, break_after, lose_response

import kvraft


class Retries(Case):
    def setUp(self):
        super().setUp()
        self.faulty = self.proxy()
        self.patient = self.client(self.faulty.url)

    def writes(self):
        return [request for request in self.faulty.requests if request.command != "GET"]

    def hasty_client(self, urls):
        """Returns a client that makes one attempt, and has a position that stays recent."""
        self.patch("_transport.POSITION_AGE_MAX", 3600)
        self.patch("_transport.LAST_ATTEMPT_MIN", 3600)
        kv = self.client(urls, timeout=0, attempt_timeout=3600)
        kv.position()
        return kv

    def test_a_write_whose_responses_are_lost_counts_once_and_keeps_its_since(self):
        self.patch("_transport.POSITION_AGE_MAX", -1)
        self.faulty.faults["POST"] = iter([lose_response, NOT_DONE, lose_response])
        self.assertEqual(self.patient.incr(self.name), 1)
        self.assertEqual(self.kv.get(self.name).text, "1")
        [target] = {write.path for write in self.writes()}
        self.assertIn("since=", target)

    def test_a_retry_does_not_fail_its_condition_because_of_its_first_attempt(self):
        self.faulty.faults["PUT"] = iter([lose_response])
        version = self.patient.put(self.name, "1", if_absent=True)
        self.assertEqual(version, self.kv.get(self.name).version)

    def test_the_outcome_of_a_retry_settles_the_doubt_even_if_it_is_a_refusal(self):
        self.faulty.faults["PUT"] = iter([lose_response])
        self.assertRaises(kvraft.ConditionFailed, self.patient.put, self.name, "1", if_version=1)

    def test_only_the_answer_of_a_node_makes_a_failed_write_not_done(self):
        kv = self.hasty_client(self.faulty.url)
        for fault, error in [
            (NOT_DONE, kvraft.Unavailable),
            (answer(429), kvraft.Unavailable),
            (answer(403), kvraft.Refused),
            (answer(503), kvraft.Unknown),
            (answer(502), kvraft.Unknown),
            (answer(504), kvraft.Unknown),
            (answer(200), kvraft.Unknown),
            (lose_response, kvraft.Unknown),
        ]:
            self.faulty.faults["PUT"] = iter([fault])
            with self.assertRaises(kvraft.Error) as raised:
                kv.put(self.name, "1")
            self.assertIs(type(raised.exception), error)

    def test_a_refused_retry_leaves_an_earlier_attempt_unknown(self):
        self.faulty.faults["PUT"] = iter([lose_response, NOT_DONE, answer(401)])
        self.assertRaisesRegex(kvraft.Unknown, "401", self.patient.put, self.name, "1")

    def test_a_write_that_stays_not_done_after_a_lost_response_is_unknown(self):
        self.patch("_transport.POSITION_AGE_MAX", 3600)
        kv = self.client(self.faulty.url, timeout=0.3)
        self.wait_until(lambda: succeeds(kv.position))
        self.faulty.faults["PUT"] = chain([lose_response], repeat(NOT_DONE))
        self.assertRaises(kvraft.Unknown, kv.put, self.name, "1")

    def test_a_write_is_not_repeated_after_the_node_has_said_never(self):
        self.faulty.faults["PUT"] = iter([answer(504, {"Kvraft-Retry": "never"})])
        self.assertRaises(kvraft.Unknown, self.patient.put, self.name, "1")
        self.assertEqual(len(self.writes()), 1)

    def test_a_write_that_reaches_no_node_is_not_done(self):
        closed = self.closed_url()
        with self.assertRaisesRegex(kvraft.Unavailable, f"{closed}: .*refused"):
            self.client(closed, timeout=0).put(self.name, "1")

    def test_a_write_with_a_recent_position_that_cannot_connect_is_not_done(self):
        kv = self.hasty_client([self.faulty.url, self.closed_url()])
        self.faulty.faults["PUT"] = iter([NOT_DONE])
        self.assertRaises(kvraft.Unavailable, kv.put, self.name, "1")
        self.assertRaisesRegex(kvraft.Unavailable, "refused", kv.put, self.name, "1")

    def test_a_read_is_never_unknown(self):
        kv = self.hasty_client(self.faulty.url)
        for fault in lose_response, answer(504):
            self.faulty.faults["GET"] = iter([fault])
            self.assertRaises(kvraft.Unavailable, kv.get, self.name)

    def test_a_recent_position_saves_a_request(self):
        kv = self.hasty_client(self.faulty.url)
        kv.put(self.name, "1")
        kv.put(self.name, "2")
        self.assertEqual([each.command for each in self.faulty.requests], ["GET", "PUT", "PUT"])

    def test_the_answer_of_another_server_is_not_taken_for_a_value_or_a_missing_key(self):
        for status in 200, 302, 404:
            self.faulty.faults["GET"] = iter([answer(status)])
            self.assertRaises(kvraft.Refused, self.patient.get, self.name)

    def test_a_list_that_breaks_off_is_read_again(self):
        self.kv.put(self.name + "a", "1")
        self.kv.put(self.name + "b", "1")
        self.faulty.faults["GET"] = iter([break_after(b"}\n", b'{"error":"try again"}\n')])
        self.assertEqual([found.text for found in self.patient.scan(self.name)], ["1", "1"])


def succeeds(request):
    try:
        request()
    except kvraft.Unavailable:
        return False
    return True
