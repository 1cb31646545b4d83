"""A chaos client for etcd's JSON API: get, put and cas, all at the node CHAOS_ENDPOINT."""
import base64
import http.client
import json
import os
import sys

SERIALIZABLE = {"linearizable": False, "serializable": True}[os.getenv("READS", "linearizable")]
TIMEOUT = int(os.environ["CHAOS_TIMEOUT_MS"]) / 1000
node = http.client.HTTPConnection(os.environ["CHAOS_ENDPOINT"], timeout=TIMEOUT)


def post(method, **body):
    headers = {"Content-Type": "application/json"}
    node.request("POST", "/v3/kv/" + method, json.dumps(body).encode(), headers)
    response = node.getresponse()
    text = response.read()
    if response.status != 200:
        raise OSError(text)
    return json.loads(text)


def encode(text):
    return base64.b64encode(text.encode()).decode()


def perform(op, key, value="", expect=None, **_):
    key, value = encode(key), encode(value)
    if op == "get":
        found = post("range", key=key, serializable=SERIALIZABLE).get("kvs")
        return base64.b64decode(found[0].get("value", "")).decode() if found else None
    if op == "put":
        post("put", key=key, value=value)
        return None
    if op == "cas":
        check = {"key": key, "target": "VERSION", "version": "0"}
        if expect is not None:
            check = {"key": key, "target": "VALUE", "value": encode(expect)}
        put = {"request_put": {"key": key, "value": value}}
        return post("txn", compare=[check], success=[put]).get("succeeded", False)
    sys.exit(f"etcd has no {op}: use the workload register, insert or cas")


for line in sys.stdin:
    request = json.loads(line)
    try:
        reply = {"outcome": "ok", "result": perform(**request)}
    except (OSError, http.client.HTTPException) as error:
        print(request, repr(error), file=sys.stderr)
        node.close()  # a late answer must not be taken for that of the next call
        # A write that was sent may still take effect.
        harmless = request["op"] == "get" or isinstance(error, ConnectionRefusedError)
        reply = {"outcome": "fail" if harmless else "unknown"}
    print(json.dumps({"id": request["id"], **reply}), flush=True)
