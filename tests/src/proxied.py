"""The clients of proxied.rs, and the relays that drop replies between nginx and the nodes.

It answers each line of its input once every client has made progress. At the end of the input it
stops the clients, and compares what they were told with the keys.
"""
import collections
import contextlib
import itertools
import os
import random
import select
import socket
import subprocess
import sys
import threading
import time
import traceback
import urllib.error
import urllib.request

import kvraft
from counter import next_number
from transfer import transfer

IP, KVCLI, *NODES = sys.argv[1:]
PROXY = os.environ["KVRAFT_URLS"]
ACCOUNTS = ["bank/a", "bank/b", "bank/c"]
kv = kvraft.Client(timeout=120)
stop = threading.Event()
progress = collections.Counter()
dropped = []
numbers = []
transfers = []
fenced_tokens = []
watched = []


def start(function, *args):
    thread = threading.Thread(target=function, args=args, daemon=True)
    thread.start()
    return thread


def fail(failure):
    traceback.print_exception(failure.exc_type, failure.exc_value, failure.exc_traceback)
    os._exit(1)


def relay(listener, node):
    """Drops every fifth reply, after the node has executed its request."""
    for number in itertools.count(1):
        start(carry, listener.accept()[0], node, number % 5 == 0)


def carry(near, node, drops):
    with near, contextlib.suppress(OSError), socket.create_connection(node.split(":")) as far:
        while True:
            source = select.select([near, far], [], [])[0][0]
            data = source.recv(65536)
            if not data:
                return
            if source is far and drops:
                return dropped.append(node)
            (near if source is far else far).sendall(data)


def count():
    numbers.append(next_number(kv, "counter"))


def move_money():
    source, target = random.sample(ACCOUNTS, 2)
    amount = random.randint(1, 60)
    if transfer(kv, source, target, amount):
        transfers.append((source, target, amount))
    balances = [int(account["value"]) for account in kv.scan("bank/")]
    assert sum(balances) == 300 and min(balances) >= 0, balances


def create_without_idempotency_key():
    url = f"{PROXY}/kv/new/{random.random()}"
    request = urllib.request.Request(url, b"", {"If-None-Match": "*"}, method="PUT")
    try:
        urllib.request.urlopen(request).close()
    except urllib.error.HTTPError as response:
        assert response.status != 412, "the proxy has repeated a write"
    time.sleep(0.01)


def lock_over_http():
    with kv.lock("job", ttl=600) as fence:
        os.mkdir("held")  # This fails if another client holds the lock.
        assert kv.txn([fence], [{"op": "incr", "key": "fenced"}])
        fenced_tokens.append(fence.token)
        os.rmdir("held")


def lock_with_kvcli():
    script = "mkdir held && sleep 0.02 && rmdir held"
    command = [KVCLI, "lock", "job", "--ttl=10m", "--", "sh", "-c", script]
    subprocess.run(command, stdin=subprocess.DEVNULL, check=True)


def follow(changes):
    for change in changes:
        watched.append(int(change.text))


def repeat(client):
    while not stop.is_set():
        client()
        progress[client.__name__] += 1


threading.excepthook = fail
for port, node in enumerate(NODES, 8081):
    start(relay, socket.create_server((IP, port)), node)
kv.txn([], [{"op": "put", "key": key, "value": "100"} for key in ACCOUNTS])
start(follow, kv.watch(key="counter"))
clients = [count, move_money, create_without_idempotency_key, lock_over_http, lock_with_kvcli]
threads = [start(repeat, client) for client in 2 * clients]
for _ in sys.stdin:
    goals = {client.__name__: progress[client.__name__] + 3 for client in clients}
    end = time.monotonic() + 150
    while any(progress[name] < goal for name, goal in goals.items()):
        assert time.monotonic() < end, f"some clients are stuck: {progress}, expected {goals}"
        time.sleep(0.01)
    print(flush=True)
stop.set()
for thread in threads:
    thread.join()

assert sorted(numbers) == list(range(1, int(kv.get("counter").text) + 1)), numbers
end = time.monotonic() + 150
while len(watched) < len(numbers) and time.monotonic() < end:
    time.sleep(0.01)
assert watched == sorted(numbers), watched
assert fenced_tokens == sorted(set(fenced_tokens)), fenced_tokens
assert int(kv.get("fenced").text) == len(fenced_tokens)
expected = dict.fromkeys(ACCOUNTS, 100)
for source, target, amount in transfers:
    expected[source] -= amount
    expected[target] += amount
assert {account["key"]: int(account["value"]) for account in kv.scan("bank/")} == expected
assert not kv.read("/locks"), "a retry has queued for the lock twice"
assert dropped and transfers
print(f"{len(dropped)} dropped replies, {dict(progress)}")
