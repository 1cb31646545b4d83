"""Compares the cost of a put with that of a bare request of urllib3.

It writes the key `benchmark` at the first of KVRAFT_URLS, which must need no credentials. The kinds
of requests take turns in short rounds, so that other load on the machine hits them alike.
"""

import os
import statistics
import time
from collections.abc import Callable
from typing import NamedTuple

import urllib3

import kvraft

ROUNDS = 200
REQUESTS_PER_ROUND = 25
VALUE = b"v" * 100


class Cost(NamedTuple):
    """The seconds that one request takes."""

    latency: float
    processor: float


def measure(request: Callable[[], object]) -> Cost:
    """Returns the median latency of a round, and its mean processor time in this process."""
    latencies = []
    processor_start = time.process_time()
    for _ in range(REQUESTS_PER_ROUND):
        start = time.perf_counter()
        request()
        latencies.append(time.perf_counter() - start)
    processor = (time.process_time() - processor_start) / REQUESTS_PER_ROUND
    return Cost(statistics.median(latencies), processor)


def main() -> None:
    url = os.environ.get("KVRAFT_URLS", "http://127.0.0.1:7317").split(",")[0]
    client = kvraft.Client([url])
    pool = urllib3.connection_from_url(url, timeout=60)

    def bare() -> None:
        if pool.urlopen("PUT", "/kv/benchmark", VALUE).status != 204:
            raise SystemExit(f"{url} has refused a put")

    def put() -> None:
        client.put("benchmark", VALUE)

    costs: dict[Callable[[], None], list[Cost]] = {bare: [], put: []}
    for number in range(ROUNDS):
        for request in (bare, put) if number % 2 else (put, bare):
            costs[request].append(measure(request))

    print(f"{'':10} {'bare':>9} {'put':>9}  ratio (medians of {ROUNDS} rounds)")
    for field in Cost._fields:
        of_bare = [getattr(cost, field) for cost in costs[bare]]
        of_put = [getattr(cost, field) for cost in costs[put]]
        ratio = statistics.median(ours / base for ours, base in zip(of_put, of_bare, strict=True))
        micros = [statistics.median(seconds) * 1e6 for seconds in (of_bare, of_put)]
        print(f"{field:10} {micros[0]:6.0f} µs {micros[1]:6.0f} µs  {ratio:.2f}")


if __name__ == "__main__":
    main()
