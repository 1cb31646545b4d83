"""kubernetes-load.py HOST:PORT...: gives kube-apiserver the load of a large cluster.

run.sh supplies an empty store, a working directory, and two faults as commands of bash in PAUSE and
KILL. CACHE=0 turns the watch cache off. NODES, PODS and CHURN_S change the size.
"""
import base64
import collections
import concurrent.futures
import http.client
import json
import os
import re
import ssl
import subprocess
import sys
import threading
import time
import urllib.request

ENDPOINTS = [f"http://{endpoint}" for endpoint in sys.argv[1:]]
CACHE = os.getenv("CACHE") != "0"
NODES = int(os.getenv("NODES", 1000))
PODS = int(os.getenv("PODS", 15000))
CHURN_S = int(os.getenv("CHURN_S", 60))
PAGE = 500
WATCHED = "pods", "events", "secrets", "services", "namespaces", "serviceaccounts", "nodes"
BASE = "/api/v1/namespaces/default"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
TOKEN = os.urandom(16).hex()
ERRORS = OSError, http.client.HTTPException

outcomes = []  # a few words about each thing that has happened
written, seen = set(), set()  # versions of pods
lease_versions = {}
local = threading.local()


def soon(attempt, seconds=150):
    """Repeats a call until it raises no error."""
    end = time.monotonic() + seconds
    while True:
        try:
            return attempt()
        except ERRORS:
            if time.monotonic() > end:
                raise
            time.sleep(0.2)


def spawn(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def field(data, *path):
    """A nested field of a protobuf message. Replies in JSON would take most of the CPU time."""
    data, at = memoryview(data), 0

    def number():
        nonlocal at
        value = shift = 0
        while True:
            value, shift, at = value | (data[at] & 127) << shift, shift + 7, at + 1
            if data[at - 1] < 128:
                return value

    while at < len(data):
        tag, value = number(), number()
        if tag & 7 == 2:
            value, at = data[at:at + value], at + value
        if tag >> 3 == path[0]:
            return field(value, *path[1:]) if path[1:] else value
    return b""


# Fields of the metadata of an object, and of a list.
VERSION, LIST_VERSION, CONTINUE = 6, 2, 3


def metadata(reply, number):
    """A reply is four magic bytes and an envelope, whose field 2 is the object."""
    return str(field(reply[4:], 2, 1, number), "ascii")


def connect(timeout):
    tls = ssl.create_default_context(cafile="server.crt")
    return http.client.HTTPSConnection("127.0.0.1", 6443, context=tls, timeout=timeout)


def send(connection, method, path, body=None):
    headers = {
        "Authorization": f"Bearer {TOKEN}",
        "Content-Type": "application/" + ("merge-patch+json" if method == "PATCH" else "json"),
        "Accept": "application/vnd.kubernetes.protobuf",
    }
    connection.request(method, path, body and json.dumps(body).encode(), headers)
    response = connection.getresponse()
    if response.status >= 300:
        raise OSError(f"status {response.status}")
    return response


def call(*request):
    """Each thread keeps its connection until a call fails."""
    connection = vars(local).pop("connection", None) or connect(70)
    reply = send(connection, *request).read()
    local.connection = connection
    return reply


def start_server():
    command = [
        os.path.join(os.path.dirname(__file__), "apiserver.sh"), ".",
        f"--etcd-servers={','.join(ENDPOINTS)}", f"--watch-cache={CACHE}", "--event-ttl=30s",
        "--disable-admission-plugins=ServiceAccount",
    ]
    server = subprocess.Popen(command, env={**os.environ, "TOKEN": TOKEN})
    for path in "/readyz", BASE, "/api/v1/pods?limit=1&resourceVersion=0&labelSelector=none":
        soon(lambda: call("GET", path))
    return server


def caches_built():
    metrics = soon(lambda: call("GET", "/metrics")).decode()
    counts = re.findall(r"(?m)^apiserver_watch_cache_initializations_total\S* (\d+)", metrics)
    return sum(map(int, counts))


def store(method, **request):
    url, body = f"{ENDPOINTS[0]}/v3/kv/{method}", json.dumps(request).encode()
    return soon(lambda: json.load(urllib.request.urlopen(url, body, 60)))


def encode(data):
    return base64.b64encode(data).decode()


def pod(n, variables):
    env = [{"name": f"SETTING_{i}", "value": os.urandom(100).hex()} for i in range(variables)]
    spec = {"nodeName": "node-00000", "containers": [{"name": "app", "image": "app", "env": env}]}
    return {"metadata": {"name": f"pod-{n:05}"}, "spec": spec}


def node():
    images = [{"names": [f"example.com/app-{n}@sha256:{os.urandom(32).hex()}"]} for n in range(40)]
    return {"metadata": {"name": "node-00000"}, "status": {"images": images}}


def lease(name, version=""):
    now = f"{time.strftime('%FT%T')}.{time.time_ns() // 1000 % 10**6:06}Z"
    spec = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now}
    return {"metadata": {"name": name, "resourceVersion": version}, "spec": spec}


def config_map(n):
    return {"metadata": {"name": f"map-{n}"}, "data": {"value": os.urandom(1 << 19).hex()}}


def fill():
    """Creates a few objects, and copies them within the store: the server would need minutes."""
    kinds = [
        (f"{BASE}/pods", b"pods/default", [pod(0, 12), pod(1, 19), pod(2, 26)], PODS),
        ("/api/v1/nodes", b"minions", [node()], NODES),
        (LEASES, b"leases/default", [lease("node-00000")], NODES),
        (f"{BASE}/configmaps", b"configmaps/default", [config_map(n) for n in range(10)], 10),
    ]
    server = start_server()
    for path, _, models, _ in kinds:
        for model in models:
            call("POST", path, model)
    server.kill()
    server.wait()
    for _, folder, models, total in kinds:
        for first, model in enumerate(models):
            prefix, old = b"/registry/%s/" % folder, model["metadata"]["name"].encode()
            value = base64.b64decode(store("range", key=encode(prefix + old))["kvs"][0]["value"])
            names = [b"%s%05d" % (old[:-5], n) for n in range(first, total, len(models))[1:]]
            for at in range(0, len(names), 100):
                puts = [
                    {"key": encode(prefix + name), "value": encode(value.replace(old, name))}
                    for name in names[at:at + 100]
                ]
                store("txn", success=[{"request_put": put} for put in puts])


def renew_lease(n):
    name = f"node-{n % NODES:05}"
    path = f"{LEASES}/{name}"
    version = lease_versions.pop(name, None) or metadata(call("GET", path), VERSION)
    lease_versions[name] = metadata(call("PUT", path, lease(name, version)), VERSION)


def update_pod(n):
    path = f"{BASE}/pods/pod-{n * 7919 % PODS:05}/status"
    written.add(metadata(call("PATCH", path, {"status": {"message": f"change {n}"}}), VERSION))


def create_event(n):
    event = {"involvedObject": {"namespace": "default"}, "message": "x" * 200}
    call("POST", f"{BASE}/events", {"metadata": {"name": f"event-{n}"}, **event})


def replace_map(n):
    call("PUT", f"{BASE}/configmaps/map-{n % 10}", config_map(n % 10))


WRITES_PER_S = {renew_lease: NODES / 10, update_pod: 40, create_event: 20, replace_map: 2}


def noted(work, *arguments):
    """Notes the outcome of a call."""
    try:
        result = work(*arguments)
    except ERRORS as error:
        outcomes.append(f"{work.__name__} failed: {error}")
        raise
    outcomes.append(work.__name__)
    return result


def read_page(token):
    return metadata(call("GET", f"/api/v1/pods?limit={PAGE}&continue={token}"), CONTINUE)


def list_pods(seconds):
    """Spreads the pages over this time."""
    token = ""
    while token := soon(lambda: noted(read_page, token), 30):
        time.sleep(seconds * PAGE / PODS)


def fault(name):
    subprocess.run(["bash", "-ec", os.environ[name]], check=True)


def watch(resource, version):
    """Resumes after each error, unless its version is gone."""
    path = f"/api/v1/{resource}?watch=1&allowWatchBookmarks=1&resourceVersion="
    while True:
        try:
            stream = send(connect(None), "GET", path + version)
            while size := stream.read(4):
                event = stream.read(int.from_bytes(size, "big"))
                kind, item = str(field(event, 1), "ascii"), field(event, 2, 1)
                if kind == "ERROR":
                    raise OSError(f"status {field(item[4:], 2, 6)}")
                version = metadata(item, VERSION)
                outcomes.append(f"watch of {resource}: {kind}")
                if (resource, kind) == ("pods", "MODIFIED"):
                    seen.add(version)
        except ERRORS as error:
            outcomes.append(f"watch of {resource} failed: {error}")
            if str(error) == "status 410":
                return
        time.sleep(0.5)


def churn():
    """If the machine is too slow for the rates, this takes longer than CHURN_S."""
    for resource in WATCHED:
        spawn(watch, resource, metadata(call("GET", f"/api/v1/{resource}?limit=1"), LIST_VERSION))
    # Each step has its share of the time, a function, and its argument.
    plan = [(0.01, list_pods, 0.9 * CHURN_S), (0.1, list_pods, 0), (0.6, list_pods, 0)]
    plan += [(0.3, fault, "PAUSE"), (0.85, fault, "KILL")]
    for write, rate in WRITES_PER_S.items():
        plan += [(n / rate / CHURN_S, write, n) for n in range(int(rate * CHURN_S))]
    began, room, others = time.monotonic(), threading.Semaphore(48), []
    with concurrent.futures.ThreadPoolExecutor(32) as writers:
        for at, work, argument in sorted(plan, key=lambda step: step[0]):
            time.sleep(max(0, began + at * CHURN_S - time.monotonic()))
            if work in WRITES_PER_S:
                room.acquire()
                writers.submit(noted, work, argument).add_done_callback(lambda _: room.release())
            else:
                others.append(spawn(noted, work, argument))
    for thread in others:
        thread.join()
    end = time.monotonic() + 30
    while written - seen and time.monotonic() < end:
        time.sleep(0.1)


def main():
    fill()
    start_server()
    built = caches_built()
    churn()
    counts = collections.Counter(outcomes)
    counts["events of pods missed"] = len(written - seen)
    counts["caches rebuilt"] = caches_built() - built
    for what, count in sorted(counts.items()):
        print(f"{count:7} {what}")
    checks = {
        "the leader was paused and killed": counts["fault"] == 2,
        "most writes of each kind succeed": all(
            counts[write.__name__] > rate * CHURN_S / 2 for write, rate in WRITES_PER_S.items()
        ),
        "slow and quick lists reach their end": counts["list_pods"] == 3,
        "a watch sees every change of a pod": written and not counts["events of pods missed"],
        "no young version gets 410 Gone": not any("status 410" in what for what in counts),
    }
    if CACHE:
        checks["no cache is rebuilt"] = built > 0 and not counts["caches rebuilt"]
    for name, holds in checks.items():
        print(f"{'ok' if holds else 'FAILED':7} {name}")
    return 0 if all(checks.values()) else 1


sys.exit(main())
