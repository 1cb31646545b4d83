"""A small client for kvraft's HTTP API, meant to be copied. It needs only the standard library."""
import base64
import contextlib
import http.client
import json
import os
import threading
import time
import urllib.error
import urllib.parse
import urllib.request
import uuid

DEFAULT_URL = "http://127.0.0.1:7317"
NETWORK_ERRORS = (OSError, http.client.HTTPException)


class Error(Exception):
    """A request has failed."""


class Refused(Error):
    """The request has changed nothing, and `status` says why."""

    def __init__(self, status, message):
        super().__init__(f"{status}: {message}")
        self.status = status


class Unknown(Error):
    """No node has given an answer in time. A write may have taken effect, or may still do so."""


class NotHeld(Error):
    """Another client holds the lock."""


def value_of(record):
    """Returns the bytes of a record's value, whether or not they are text."""
    return record["value"].encode() if "value" in record else base64.b64decode(record["value_b64"])


class Client:
    """Sends requests to any of some nodes or proxies. Threads may share it."""

    def __init__(self, urls=None, token=None, timeout=60):
        self.urls = urls or os.environ.get("KVRAFT_URLS", DEFAULT_URL).split(",")
        if not all(url.startswith(("http://", "https://")) for url in self.urls):
            raise ValueError(f"{self.urls}: write URLs such as {DEFAULT_URL}")
        token = token or os.environ.get("KVRAFT_TOKEN")
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.timeout = timeout

    def read(self, path, **query):
        return self._retry("GET", path, query, None, {})

    def write(self, method, path, body=None, **query):
        """Makes a write that takes effect once, however often it has to be sent."""
        query["since"] = self.position()
        return self._retry(method, path, query, body, {"Idempotency-Key": str(uuid.uuid4())})

    def position(self):
        return int(self.read("/position"))

    def scan(self, prefix, **query):
        return [json.loads(line) for line in self.read("/kv/", prefix=prefix, **query).splitlines()]

    def get(self, key):
        """Returns the record of a key, with its value and version, or None."""
        return next((found for found in self.scan(key, limit=1) if found.get("key") == key), None)

    def txn(self, checks, writes):
        """Makes all writes if all checks hold, and returns whether they did."""
        try:
            self.write("POST", "/txn", json.dumps({"checks": checks, "writes": writes}).encode())
        except Refused as refused:
            if refused.status != 412:
                raise
            return False
        return True

    def await_change(self, prefix, since, seconds):
        """Waits up to about `seconds` until a key has changed after the position `since`."""
        end = time.monotonic() + seconds
        query = {"prefix": prefix, "since": since}
        with contextlib.suppress(*NETWORK_ERRORS):
            with self._open(self.urls[0], "GET", "/watch", query, None, {}, seconds) as lines:
                if any(line.startswith(b"data:") or end < time.monotonic() for line in lines):
                    return
        time.sleep(0.1)  # The watch has failed or timed out.

    @contextlib.contextmanager
    def lock(self, name, ttl=15, wait=True):
        """Holds a lock, and yields a check that fails in any transaction once the lock is lost."""
        path = f"/locks/{name}"
        claim = json.loads(self.write("POST", path, ttl=f"{ttl}s"))
        token = claim["token"]
        ended = threading.Event()
        lease = f"/leases/{claim['lease_id']}"

        def renew():
            self._retry("POST", lease, {}, None, {})

        def keep_renewing():
            while not ended.wait(ttl / 3):
                with contextlib.suppress(Error):
                    renew()

        threading.Thread(target=keep_renewing, daemon=True).start()
        try:
            while not claim["held"]:
                if not wait:
                    raise NotHeld(name)
                claim = json.loads(self.read(path, token=token, wait="2s"))
            renew()  # After many retries, the answer may be older than the TTL.
            yield {"key": name, "locked_by": token}
        finally:
            ended.set()
            with contextlib.suppress(Error):  # Then the lock expires, or has done so.
                self.write("DELETE", path, token=token)

    def _retry(self, method, path, query, body, headers):
        end = time.monotonic() + self.timeout
        may_be_done = False
        while True:
            urls = self.urls
            try:
                with self._open(urls[0], method, path, query, body, headers, 4) as response:
                    status, fields, text = response.status, response.headers, response.read()
            except NETWORK_ERRORS as error:
                status, fields, text = 502, {}, f"{urls[0]}: {error}".encode()
            if status < 300:
                return text
            message = text.decode(errors="replace").strip()
            is_final = status < 500 and status != 429 or "Kvraft-Retry" in fields
            # A proxy may answer 503 after it has passed the request on. Only a node sets the field.
            is_not_done = fields.get("Kvraft-Outcome") == "not-done"
            may_be_done |= method != "GET" and status >= 500 and not is_not_done
            if is_final or end < time.monotonic():
                # Only the outcome of the write itself, which has a position, settles a doubt.
                if may_be_done and "Kvraft-Position" not in fields:
                    raise Unknown(message)
                raise Refused(status, message)
            self.urls = urls[1:] + urls[:1]
            time.sleep(0.1)

    def _open(self, url, method, path, query, body, headers, timeout):
        target = f"{url}{urllib.parse.quote(path)}?{urllib.parse.urlencode(query)}"
        request = urllib.request.Request(target, body, {**self.headers, **headers}, method=method)
        try:
            return urllib.request.urlopen(request, timeout=timeout)
        except urllib.error.HTTPError as response:
            return response
