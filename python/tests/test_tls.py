"""TLS, client certificates and tokens. CERTS has the files, and TOKEN may write under `app/`."""

import os
from pathlib import Path
from unittest import mock

from support import PATIENCE, URLS, Case, paused

import kvraft

CERTS = Path(os.environ["CERTS"])
CA = CERTS / "ca.crt"
TOKEN = os.environ["TOKEN"]


class Tls(Case):
    def test_a_client_certificate_works_from_one_file_or_from_two(self):
        one = self.client(ca=CA, cert=CERTS / "client-alice.pem")
        two = self.client(ca=CA, cert=CERTS / "client-alice.crt", key=CERTS / "client-alice.key")
        with one.watch(self.name, timeout=PATIENCE) as changes:
            two.put(self.name, "1")
            self.assertEqual(next(changes).text, "1")

    def test_the_environment_gives_the_urls_the_token_and_the_ca(self):
        with mock.patch.dict(os.environ, KVRAFT_TOKEN=TOKEN, SSL_CERT_FILE=str(CA)):
            self.assertEqual(self.client(None).incr("app/" + self.name), 1)

    def test_a_change_names_the_user_of_the_token(self):
        kv = self.client(ca=CA, token=TOKEN)
        with kv.watch("app/" + self.name, timeout=PATIENCE) as changes:
            kv.put("app/" + self.name, "1")
            self.assertEqual(next(changes).user, "ann")

    def test_missing_rights_and_wrong_tokens_are_not_done(self):
        for token, status in (TOKEN, 403), ("wrong", 401), (None, 401):
            with self.assertRaises(kvraft.Refused) as raised:
                self.client(ca=CA, token=token).put(self.name, "1")
            self.assertEqual(raised.exception.status, status)

    def test_an_untrusted_node_is_refused_without_waiting_for_the_timeout(self):
        kv = self.client(token=TOKEN, timeout=float("inf"))
        with self.assertRaisesRegex(kvraft.Unavailable, "certificate verify failed"):
            self.in_thread(kv.put, "app/k", "1").result(PATIENCE)

    def test_a_write_whose_handshake_hangs_is_not_done(self):
        self.patch("_transport.POSITION_AGE_MAX", 3600)
        kv = self.client(URLS[0], ca=CA, token=TOKEN, attempt_timeout=0.2)
        kv.position()
        kv.close()
        kv._transport.timeout = 0
        with paused(0):
            self.assertRaisesRegex(kvraft.Unavailable, "handshake", kv.put, "app/k", "1")
