"""Locks with several slots, and locks with a value."""

from support import PATIENCE, Case

import kvraft


class Semaphores(Case):
    def test_a_semaphore_admits_as_many_holders_as_it_has_slots(self):
        with self.kv.semaphore(self.name, 2), self.kv.semaphore(self.name, 2, wait=False) as second:
            self.assertTrue(self.kv.txn([second]))
            with self.assertRaises(kvraft.NotHeld), self.kv.semaphore(self.name, 2, wait=False):
                self.fail("three clients hold two slots")

    def test_another_number_of_slots_is_refused(self):
        with self.kv.semaphore(self.name, 2):
            with self.assertRaises(kvraft.Refused) as raised, self.kv.semaphore(self.name, 3):
                self.fail("the clients disagree")
            self.assertRegex(str(raised.exception), "^409: [^{]*slots")
            self.assertEqual(len(self.kv.claims(self.name)), 1)


class Elections(Case):
    def test_everybody_sees_the_value_of_the_leader_and_then_of_its_successor(self):
        def succeed():
            with self.kv.election(self.name, b"\xff"):
                return self.kv.leader(self.name).value

        self.enterContext(self.kv.election(self.name + "longer", "other"))
        self.assertIsNone(self.kv.leader(self.name))
        with self.kv.election(self.name, "10.0.0.7:80") as lock:
            successor = self.in_thread(succeed)
            self.wait_until(lambda: len(self.kv.claims(self.name)) == 2)
            leader = self.kv.leader(self.name)
            self.assertEqual((leader.text, leader.token), ("10.0.0.7:80", lock.token))
        self.assertEqual(successor.result(PATIENCE), b"\xff")
