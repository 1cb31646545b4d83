"""Repeats a request at one node after the other, and decides between not done and unknown.

A write has the same idempotency key in all its attempts. It is *in doubt* from the first attempt
that may have run, until a response has a position, which only the outcome of the write has.
"""

import functools
import json
import math
import os
import random
import sys
import time
from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Any

import urllib3

from ._errors import ConditionFailed, PositionGone, Refused, Unavailable, Unknown
from ._nodes import NETWORK_ERRORS, NOT_SENT, Nodes, is_tls_mismatch, root_cause

POSITION = "Kvraft-Position"

# The seconds for which a position serves as `since`. A cluster refuses a write once it has
# forgotten a session that wrote after that position, which can take only seconds under full load.
POSITION_AGE_MAX = 1.0

# The seconds that the last attempt may take, even beyond the timeout. An attempt without time for
# its response would only make the outcome unknown.
LAST_ATTEMPT_MIN = 1.0

# The seconds between two rounds of attempts at all nodes. The longest is a node's `Retry-After`.
PAUSE_MIN = 0.05
PAUSE_MAX = 1.0

# The characters of a response that an error shows. A proxy may send a whole web page.
MESSAGE_LEN_MAX = 400


# Returns the seconds of a steady clock. On Linux it also counts while the machine sleeps, as the
# cluster's clock does for a lease.
if sys.platform == "linux":
    now = functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME)
else:
    now = time.monotonic


@dataclass(slots=True)
class Reply:
    """The response that has ended a request."""

    response: urllib3.BaseHTTPResponse
    node: int
    sent: float
    """A time before the request took effect."""
    position: int

    @property
    def status(self) -> int:
        return self.response.status

    @property
    def version(self) -> int:
        return version_in(self.response)

    def json(self) -> Any:
        return json.loads(self.response.data)

    def lines(self) -> list[Any]:
        return [json.loads(line) for line in self.response.data.splitlines()]


class Transport:
    """Sends requests until a node settles them. Threads may share it."""

    def __init__(self, nodes: Nodes, timeout: float, attempt_timeout: float) -> None:
        self.nodes = nodes
        self.timeout = timeout
        self.attempt_timeout = attempt_timeout
        # A position, and a time at which the log had not passed it. Threads replace both at once.
        self._recent = (0, -math.inf)

    def send(
        self,
        method: str,
        target: str,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        *,
        once: bool = False,
        accept: Container[int] = (),
        timeout: float = math.inf,
        attempt_timeout: float = math.inf,
        wait: float = 0,
        streams: bool = False,
        has_position: bool = True,
    ) -> Reply:
        """Returns the successful response to a request, or raises Refused or Unknown.

        With `once`, the request is a write that must not run twice. `accept` has the statuses that
        are results besides those of success. `timeout` and `attempt_timeout` can lower those of the
        client, and `wait` is the time for which a node may hold the request on purpose. With
        `streams`, the caller reads the body. Without `has_position`, the reply's position may be 0.
        """
        retries = Retries(
            self.nodes, min(timeout, self.timeout), min(attempt_timeout, self.attempt_timeout)
        )
        headers = dict(headers or ())
        if once:
            headers["Idempotency-Key"] = os.urandom(16).hex()
        since = ""
        while True:
            if not retries.in_doubt:
                # Nothing has run yet, so this attempt counts as the first.
                if once:
                    since = f"{'&' if '?' in target else '?'}since={self._since(retries)}"
                sent = now()
            try:
                response = self.nodes.request(
                    retries.node,
                    method,
                    target + since,
                    body,
                    headers,
                    timeout=retries.time_for_attempt() + wait,
                    streams=streams,
                )
                # The body of a failed stream is read here, where a network error is expected.
                is_done = response.status == 204 or (streams and response.status == 200)
                is_failure = not is_done and has_failed(response)
            except NETWORK_ERRORS as error:
                retries.in_doubt |= once and not isinstance(error, NOT_SENT)
                retries.after_error(root_cause(error))
                continue
            if is_failure:
                retries.in_doubt |= once and not is_not_done(response)
                retries.after_response(response)
                continue
            if position := response.headers.get(POSITION):
                reply = Reply(response, retries.node, sent, int(position))
                if once:
                    self.remember(reply)
                if response.status < 300 or response.status in accept:
                    return reply
            elif retries.in_doubt:
                raise Unknown(f"a retry got {response.status}: {message_of(response)}")
            elif response.status < 300:
                if not has_position:
                    return Reply(response, retries.node, sent, position=0)
                why = f"{self.nodes.urls[retries.node]} does not answer like a node of kvraft"
                raise Unknown(why) if once else Refused(response.status, why)
            raise refusal(response)

    def position(self, timeout: float = math.inf) -> int:
        """Asks for the present position of the log."""
        reply = self.send("GET", "/position", timeout=timeout)
        self.remember(reply)
        return reply.position

    def remember(self, reply: Reply) -> None:
        """Keeps the position of a write or a linearizable read, as `since` of the next writes."""
        self._recent = (reply.position, reply.sent)

    def _since(self, retries: "Retries") -> int:
        position, seen = self._recent
        if now() - seen > POSITION_AGE_MAX:
            position = self.position(retries.end - now())
            retries.node = self.nodes.current  # The read may have found that a node is down.
        return position


class Retries:
    """The attempts of one request: where the next one goes, how long it has, and when to stop."""

    def __init__(self, nodes: Nodes, timeout: float, attempt_timeout: float) -> None:
        self.node = nodes.current
        self.end = now() + timeout
        self.in_doubt = False
        self._nodes = nodes
        self._attempt_timeout = attempt_timeout
        self._count = 0
        self._timeout_count = 0
        self._pause = PAUSE_MIN
        self._status: int | None = None
        self._failures: dict[int, str] = {}
        self._tls_mismatches: set[int] = set()

    def time_for_attempt(self) -> float:
        return min(self._attempt_timeout, max(self.end - now(), LAST_ATTEMPT_MIN))

    def after_error(self, error: BaseException) -> None:
        """Prepares the next attempt after a network error, or raises the error of the request."""
        if is_tls_mismatch(error):
            self._tls_mismatches.add(self.node)
        if isinstance(error, TimeoutError):
            self._timeout_count += 1
            if self._timeout_count % len(self._nodes.urls) == 0:
                self._attempt_timeout *= 2  # The cluster or the network may just be slow.
        self._go_on(str(error) or type(error).__name__)

    def after_response(self, response: urllib3.BaseHTTPResponse) -> None:
        """Prepares the next attempt after a failed response, or raises the error of the request."""
        if "Kvraft-Retry" in response.headers and self.in_doubt:
            raise Unknown(message_of(response))
        self._status = response.status
        self._go_on(message_of(response))

    def _go_on(self, failure: str) -> None:
        urls = self._nodes.urls
        self._failures[self.node] = failure
        self.node = self._nodes.leave(self.node)
        self._count += 1
        if len(self._tls_mismatches) == len(urls) or self.end <= now():
            each = "".join(f"\n  {urls[node]}: {why}" for node, why in self._failures.items())
            if self.in_doubt:
                raise Unknown(
                    f"the write may have taken effect, but no node has confirmed it{each}"
                )
            raise Unavailable(self._status, f"not done: no node has served the request{each}")
        if self._count % len(urls) == 0:
            # Chance keeps the clients of a failed node from coming back all at once.
            time.sleep(max(0, min(self._pause * random.uniform(0.5, 1), self.end - now())))
            self._pause = min(2 * self._pause, PAUSE_MAX)


def has_failed(response: urllib3.BaseHTTPResponse) -> bool:
    """Reads a response, and returns whether another attempt may get a better one."""
    body = response.data
    if response.status >= 500 or response.status == 429:
        return True
    # A proxy may make a list that has broken off look complete, but its last line tells.
    ends_with_error = body.startswith(b'{"error":', body.rfind(b"\n", 0, -1) + 1)
    return ends_with_error and response.headers.get("Content-Type") == "application/x-ndjson"


def is_not_done(response: urllib3.BaseHTTPResponse) -> bool:
    """Returns whether a failed attempt has changed nothing. The 503 of a proxy does not say so."""
    return response.status == 429 or response.headers.get("Kvraft-Outcome") == "not-done"


def version_in(response: urllib3.BaseHTTPResponse) -> int:
    """Returns the version in an `ETag`, which a proxy may have marked as weak."""
    return int(response.headers["ETag"].strip('W/"'))


def refusal(response: urllib3.BaseHTTPResponse) -> Refused:
    """Returns the exception for a response that refuses a request for good."""
    message = message_of(response)
    if response.status == 412:
        failed = ConditionFailed(response.status, message)
        failed.version = version_in(response) if "ETag" in response.headers else None
        return failed
    if response.status == 410 and "Kvraft-Oldest" in response.headers:
        gone = PositionGone(response.status, message)
        gone.oldest = int(response.headers["Kvraft-Oldest"])
        return gone
    return Refused(response.status, message)


def message_of(response: urllib3.BaseHTTPResponse) -> str:
    """Returns the reason in a response as one printable line."""
    if response.status < 300:
        return "the list has broken off"
    text = response.data.decode(errors="replace")
    if POSITION in response.headers and response.headers.get("Content-Type") == "application/json":
        text = json.loads(text).get("message", text)
    text = " ".join(text[:MESSAGE_LEN_MAX].split())
    return "".join(filter(str.isprintable, text)) or f"status {response.status}"
