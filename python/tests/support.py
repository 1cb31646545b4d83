"""What the tests share. tests/system/web/python.rs starts their nodes, and sets the variables."""

import contextlib
import http.client
import http.server
import os
import signal
import socket
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import kvraft

URLS = os.environ["KVRAFT_URLS"].split(",")
PIDS = [int(pid) for pid in os.environ["NODE_PIDS"].split(",")]

# The seconds after which a test gives up, even on a busy machine.
PATIENCE = 100


class Case(unittest.TestCase):
    """A test with a client `kv`, and a `name` that no other test uses for keys or locks."""

    def setUp(self):
        self.kv = self.client()
        self.name = os.urandom(8).hex()

    def client(self, urls=URLS, timeout=PATIENCE, **options):
        return self.enterContext(kvraft.Client(urls, timeout=timeout, **options))

    def proxy(self):
        return self.enterContext(running_proxy())

    def closed_url(self):
        """Returns a URL that refuses connections. Its port stays reserved during the test."""
        reserved = self.enterContext(socket.socket())
        reserved.bind(("127.0.0.1", 0))
        return f"http://127.0.0.1:{reserved.getsockname()[1]}"

    def in_thread(self, function, *args):
        """Starts a function, and returns its future."""
        executor = ThreadPoolExecutor(1)
        self.addCleanup(executor.shutdown, wait=False)
        return executor.submit(function, *args)

    def in_threads(self, count, function):
        futures = [self.in_thread(function) for _ in range(count)]
        return [future.result(PATIENCE) for future in futures]

    def wait_until(self, condition):
        end = time.monotonic() + PATIENCE
        while not condition():
            self.assertLess(time.monotonic(), end)
            time.sleep(0.01)

    def patch(self, name, value):
        """Replaces a name in the package until the test ends."""
        self.enterContext(mock.patch(f"kvraft.{name}", value))

    def revoke(self, lease):
        self.kv.write("DELETE", f"/leases/{lease.id}")


@contextlib.contextmanager
def paused(node):
    os.kill(PIDS[node], signal.SIGSTOP)
    try:
        while "(stopped)" not in Path(f"/proc/{PIDS[node]}/status").read_text():
            time.sleep(0.001)
        yield
    finally:
        os.kill(PIDS[node], signal.SIGCONT)


class Exchange(http.server.BaseHTTPRequestHandler):
    """A request at the proxy. The next of the `faults` for its method answers it, or the node."""

    def handle_request(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(self)
        faults = self.server.faults.get(self.command, iter(()))
        with contextlib.suppress(OSError):
            next(faults, forward)(self)

    do_GET = do_PUT = do_POST = do_DELETE = handle_request

    @contextlib.contextmanager
    def ask_node(self):
        node = http.client.HTTPConnection(URLS[0].removeprefix("http://"), timeout=PATIENCE)
        with contextlib.closing(node):
            node.request(self.command, self.path, self.body, dict(self.headers))
            yield node.getresponse()

    def begin(self, status, headers):
        self.send_response(status)
        for name, value in headers.items():
            if name not in ("Transfer-Encoding", "Content-Length"):
                self.send_header(name, value)
        self.end_headers()

    def log_message(self, *args):
        pass


@contextlib.contextmanager
def running_proxy():
    """Runs a proxy for the first node. `faults` maps a method to an iterator over faults."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Exchange) as server:
        server.url = f"http://127.0.0.1:{server.server_port}"
        server.faults = {}
        server.requests = []
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def forward(exchange):
    with exchange.ask_node() as response:
        exchange.begin(response.status, response.headers)
        while part := response.read1():
            exchange.wfile.write(part)


def lose_response(exchange):
    with exchange.ask_node() as response:
        response.read()


def answer(status, headers=None, body=b"a fault"):
    """Returns a fault that answers without asking the node."""

    def fault(exchange):
        exchange.begin(status, headers or {})
        exchange.wfile.write(body)

    return fault


def break_after(marker, ending=b""):
    """Returns a fault that ends the node's response behind `marker`, with `ending`."""

    def fault(exchange):
        with exchange.ask_node() as response:
            exchange.begin(response.status, response.headers)
            body = b""
            while marker not in body:
                body += response.read1()
            exchange.wfile.write(body[: body.index(marker)] + marker + ending)

    return fault


NOT_DONE = answer(503, {"Kvraft-Outcome": "not-done"})
