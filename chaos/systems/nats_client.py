"""A chaos client for a bucket of NATS JetStream: get, put and cas, all at the node CHAOS_ADDRESS.
It speaks the text protocol itself, so that it needs no library."""
import base64
import json
import os
import socket
import sys
import time
import uuid

DIRECT = {"leader": False, "direct": True}[os.environ["READS"]]
TIMEOUT = int(os.getenv("CHAOS_TIMEOUT_MS", "5000")) / 1000
NO_MESSAGE, WRONG_SEQUENCE = 10037, 10071
connection = stream = inbox = None


class Refused(OSError):
    """The request had no effect."""


def call(subject, body="", header=""):
    """Publishes a message, and returns the header lines and the body of the reply."""
    global connection, stream, inbox
    if not connection:
        connection = socket.create_connection((os.environ["CHAOS_ADDRESS"], 4222), TIMEOUT)
        stream, inbox = connection.makefile("rb"), "_INBOX." + uuid.uuid4().hex
        options = json.dumps({"verbose": False, "headers": True, "no_responders": True})
        connection.sendall(f"CONNECT {options}\r\nSUB {inbox}.* 1\r\n".encode())
    # An old and a new leader may both reply, so each request has its own subject for that.
    reply_to, head = f"{inbox}.{uuid.uuid4().hex}", f"NATS/1.0\r\n{header}\r\n" if header else ""
    lengths = f"{len(head)} {len((head + body).encode())}"
    connection.sendall(f"HPUB {subject} {reply_to} {lengths}\r\n{head}{body}\r\n".encode())
    while (line := stream.readline()).endswith(b"\n"):
        kind, *words = line.decode().split()
        if kind == "PING":
            connection.sendall(b"PONG\r\n")
        elif kind in ("MSG", "HMSG"):
            head_len, length = int(words[-2]) if kind == "HMSG" else 0, int(words[-1])
            message = stream.read(length + 2)
            if words[0] == reply_to and len(message) == length + 2:
                if message.startswith(b"NATS/1.0 503"):
                    raise Refused("no server is responsible")
                return message[:head_len].decode().splitlines(), message[head_len:-2].decode()
    raise OSError("the connection has ended")


def call_json(*message):
    reply = json.loads(call(*message)[1])
    code = reply.get("error", {}).get("err_code")
    if "error" in reply and code != NO_MESSAGE:
        raise (Refused if code == WRONG_SEQUENCE else OSError)(reply["error"])
    return reply


def read(subject):
    """Returns the value and its sequence number."""
    query = json.dumps({"last_by_subj": subject})
    if not DIRECT:
        found = call_json("$JS.API.STREAM.MSG.GET.KV_chaos", query).get("message")
        return (base64.b64decode(found["data"]).decode(), found["seq"]) if found else (None, 0)
    (status, *fields), value = call("$JS.API.DIRECT.GET.KV_chaos", query)
    if status.startswith("NATS/1.0 404"):
        return None, 0
    if status != "NATS/1.0":
        raise Refused(status)
    return value, dict(field.split(": ", 1) for field in fields if field)["Nats-Sequence"]


def perform(op, key, value=None, expect=None, **_):
    subject = "$KV.chaos." + key
    if op == "get":
        return read(subject)[0]
    if op == "put":
        call_json(subject, value)
        return None
    if op == "cas":
        old, sequence = read(subject)
        if old == expect:
            call_json(subject, value, f"Nats-Expected-Last-Subject-Sequence: {sequence}\r\n")
        return old == expect
    sys.exit(f"NATS has no {op}: use the workload register, insert or cas")


while sys.argv[1:] == ["create-bucket"]:
    bucket = {"name": "KV_chaos", "subjects": ["$KV.chaos.>"], "max_msgs_per_subject": 1,
              "num_replicas": min(5, os.environ["CHAOS_NODES"].count("=")), "discard": "new",
              "allow_direct": DIRECT}
    try:
        call_json("$JS.API.STREAM.CREATE.KV_chaos", json.dumps(bucket))
        sys.exit()
    except OSError as error:  # the leader may not know all servers yet
        print(repr(error), file=sys.stderr)
        connection = None
        time.sleep(0.5)

for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"outcome": "ok", "result": perform(**request)}
    except OSError as error:
        print(request, repr(error), file=sys.stderr)
        if not isinstance(error, Refused):
            connection = None
        # A write that was sent may still take effect.
        harmless = request["op"] == "get" or isinstance(error, (Refused, ConnectionRefusedError))
        reply = {"outcome": "fail" if harmless else "unknown"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
