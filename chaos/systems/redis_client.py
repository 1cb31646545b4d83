"""A chaos client for Redis. Before each call it asks the Sentinel of its node for the master."""
import json
import os
import socket
import sys

TIMEOUT = int(os.environ["CHAOS_TIMEOUT_MS"]) / 1000
SENTINEL = (os.environ["CHAOS_ADDRESS"], 26379)
CAS = """if (redis.call('get', KEYS[1]) or '') ~= ARGV[1] then return 0 end
         redis.call('set', KEYS[1], ARGV[2]) return 1"""
connections = {}


class Refused(OSError):
    """The server has answered with an error, such as READONLY."""


def receive(stream):
    line = stream.readline().decode()
    if not line.endswith("\n"):
        raise OSError("the connection has ended")
    kind, rest = line[0], line[1:-2]
    if kind == "-":
        raise Refused(rest)
    if kind == "*":
        return [receive(stream) for _ in range(int(rest))]
    if kind == "$" and rest != "-1":
        value = stream.read(int(rest) + 2)
        if len(value) < int(rest) + 2:
            raise OSError("the connection has ended")
        return value[:-2].decode()
    return None if kind == "$" else rest


def call(address, *words):
    if address not in connections:
        connection = socket.create_connection(address, TIMEOUT)
        connections[address] = connection, connection.makefile("rb")
    connection, stream = connections[address]
    parts = "".join(f"${len(word.encode())}\r\n{word}\r\n" for word in words)
    connection.sendall(f"*{len(words)}\r\n{parts}".encode())
    return receive(stream)


def perform(op, key, value=None, expect=None, **_):
    master = tuple(call(SENTINEL, "sentinel", "get-master-addr-by-name", "main"))
    if op == "get":
        return call(master, "get", key)
    if op == "cas":
        return call(master, "eval", CAS, "1", key, expect or "", value) == "1"
    call(master, {"put": "set", "append": "append"}[op], key, value)
    return None


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"outcome": "ok", "result": perform(**request)}
    except OSError as error:
        print(request, repr(error), file=sys.stderr)
        connections.clear()  # a late answer must not be taken for that of the next call
        # A write that was sent may still take effect.
        harmless = request["op"] == "get" or isinstance(error, (Refused, ConnectionRefusedError))
        reply = {"outcome": "fail" if harmless else "unknown"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
