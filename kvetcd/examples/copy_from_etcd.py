#!/usr/bin/env python3
"""Copies all keys and leases from etcd to an empty kvraft cluster, through kvetcd.

Stop the writers first. Leases keep their ids, and their time begins again. Keys are written in the
order of their creation, so each lock and election keeps its holder. All data is held in memory.
"""
import argparse
import http.client
import itertools
import json
import ssl
import sys
import time
import urllib.parse
from base64 import b64decode, b64encode

ALL = {"key": "AA==", "range_end": "AA=="}


class Store:
    def __init__(self, args, side):
        self.url, ca, cert, key, user = (args[side + end] for end in ("", "_ca", "_cert", "_key", "_user"))
        self.headers = {"Content-Type": "application/json"}
        url = urllib.parse.urlsplit(self.url)
        if url.scheme == "https":
            context = ssl.create_default_context(cafile=ca)
            if cert:
                context.load_cert_chain(cert, key)
            self.http = http.client.HTTPSConnection(url.netloc, timeout=120, context=context)
        elif url.scheme == "http":
            self.http = http.client.HTTPConnection(url.netloc, timeout=120)
        else:
            sys.exit(f"{self.url}: write a URL such as http://127.0.0.1:2379")
        if user:
            name, _, password = user.partition(":")
            self.headers["Authorization"] = self.call("auth/authenticate", name=name, password=password)["token"]

    def call(self, path, **request):
        try:
            self.http.request("POST", "/v3/" + path, json.dumps(request).encode(), self.headers)
            response = self.http.getresponse()
            text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            sys.exit(f"{self.url}: {path}: {error}")
        if response.status != 200:
            sys.exit(f"{self.url}: {path}: {text}")
        return json.loads(text)

    def revision(self):
        return int(self.call("kv/range", key=ALL["key"])["header"]["revision"])

    def records(self, revision):
        page, rest = {"more": True}, dict(ALL)
        while page.get("more"):
            page = self.call("kv/range", **rest, revision=revision, limit=250)
            for record in page.get("kvs", []):
                rest["key"] = b64encode(b64decode(record["key"]) + b"\0").decode()
                yield record

    def leases(self):
        return [lease["ID"] for lease in self.call("lease/leases").get("leases", [])]


def batches(puts):
    """Each fits into a transaction."""
    batch, size = [], 0
    for put in puts:
        length = len(put["key"]) + len(put["value"])
        if batch and (len(batch) == 128 or size + length > 1 << 20):
            yield batch
            batch, size = [], 0
        batch.append({"request_put": put})
        size += length
    yield batch


def copy(source, target):
    last = source.revision()
    if target.revision() <= last:
        sys.exit(f"the revision of {target.url} is not above {last}: begin with `kvnode restore`")
    if target.call("kv/range", **ALL, count_only=True).get("count") or target.leases():
        sys.exit(f"{target.url} has keys or leases: begin again with `kvnode restore`")
    times = {id: int(source.call("lease/timetolive", ID=id).get("grantedTTL", 0)) for id in source.leases()}
    times = {id: seconds for id, seconds in times.items() if seconds}
    records = [one for one in source.records(last) if "lease" not in one or one["lease"] in times]

    due = {}

    def renew(all_of_them=False):
        now = time.monotonic()
        for id in [id for id in due if all_of_them or due[id] < now]:
            due[id] = time.monotonic() + times[id] / 3
            if "TTL" not in target.call("lease/keepalive", ID=id).get("result", {}):
                sys.exit(f"lease {id} has ended during the copy: begin again with `kvnode restore`")

    for id, seconds in times.items():
        due[id] = time.monotonic() + seconds / 3
        target.call("lease/grant", ID=id, TTL=seconds)
        renew()
    records.sort(key=lambda one: int(one["create_revision"]))
    for _, together in itertools.groupby(records, lambda one: one["create_revision"]):
        puts = ({"key": one["key"], "value": one.get("value", ""), "lease": one.get("lease")} for one in together)
        for batch in batches(puts):
            target.call("kv/txn", success=batch)
            renew()
    renew(all_of_them=True)
    print(f"copied {len(records)} keys and {len(times)} leases of revision {last}")
    if source.revision() != last:
        print(f"warning: {source.url} has changed since, by a write or an expiry", file=sys.stderr)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    for side, program in (("source", "etcd"), ("target", "kvetcd")):
        parser.add_argument(side, help=f"the URL of {program}")
        parser.add_argument(f"--{side}-user", metavar="NAME:PASSWORD")
        for file in ("ca", "cert", "key"):
            parser.add_argument(f"--{side}-{file}", metavar="FILE")
    try:
        args = vars(parser.parse_args())
        copy(Store(args, "source"), Store(args, "target"))
    except OSError as error:
        sys.exit(f"cannot use a certificate or key: {error}")
