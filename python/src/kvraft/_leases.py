"""Leases and locks, which a thread renews for as long as a `with` block runs."""

import contextlib
import math
import threading
from collections.abc import Iterator

from ._encoding import Data, check_seconds, duration, path_of, to_bytes, with_query
from ._errors import Error, LeaseLost, LockLost, NotHeld
from ._transport import PAUSE_MAX, Reply, Transport, now

# The seconds for which one request waits for a lock. A node that hangs delays a client that long.
LOCK_POLL = 2.0

RENEWALS_PER_TTL = 3

ENDED = "it has expired or was revoked"


class Lease:
    """A lease that is being renewed. When it ends, the cluster deletes its keys."""

    _error: type[LeaseLost] = LeaseLost

    def __init__(self, transport: Transport, granted: Reply, ttl: float) -> None:
        self.id: str = granted.json()["lease_id"]
        self.ttl = ttl
        self._transport = transport
        self._renewed = granted.sent
        self._failure = ""  # why the last renewal has failed, as the end of a message
        self._why_lost = ""
        self._lost = threading.Event()

    def __repr__(self) -> str:
        return f"lease {self.id}"

    @property
    def lost(self) -> bool:
        """Whether it has ended or may have. Once this is true, it stays true."""
        if self._time_left() <= 0:
            self._lose(f"no renewal has succeeded for {self.ttl:g} s{self._failure}")
        return self._lost.is_set()

    def ensure_held(self) -> None:
        """Raises LeaseLost, or LockLost for a lock, if `lost` is true. It sends no request."""
        if self.lost:
            raise self._error(f"{self!r} is lost: {self._why_lost}")

    def sleep(self, seconds: float) -> None:
        """Sleeps like `time.sleep`, but raises like `ensure_held` as soon as `lost` is true."""
        check_seconds("seconds", seconds)
        end = now() + seconds
        self.ensure_held()
        while now() < end:
            self._lost.wait(min(end - now(), self._time_left()))
            self.ensure_held()

    def _time_left(self) -> float:
        return self._renewed + self.ttl - now()

    def _lose(self, why: str) -> None:
        self._why_lost = self._why_lost or why
        self._lost.set()

    def _renew(self) -> None:
        # A renewal may run twice, so it needs no idempotency key. Its attempts are short, so that
        # there is time for another node if one hangs.
        reply = self._transport.send(
            "POST",
            f"/leases/{self.id}",
            accept=[404],
            timeout=self.ttl,
            attempt_timeout=self.ttl / 5,
        )
        if reply.status == 404:
            self._lose(ENDED)
        else:
            self._renewed = max(self._renewed, reply.sent)

    def _keep_renewing(self) -> None:
        while not self._lost.wait(self._renewed + self.ttl / RENEWALS_PER_TTL - now()):
            try:
                self._renew()
                self._failure = ""
            except Error as error:
                self._failure = f": {error}"
                # The holder finds out from `lost` if no later renewal succeeds in time.
                self._lost.wait(min(self.ttl / 10, PAUSE_MAX))

    @contextlib.contextmanager
    def _kept(self, release_target: str) -> Iterator[None]:
        """Renews the lease during a block, and then sends a DELETE of `release_target`."""
        try:
            threading.Thread(
                target=self._keep_renewing, name=f"kvraft {self!r}", daemon=True
            ).start()
            yield
            self.ensure_held()
        finally:
            has_ended = False
            try:
                # Without a release the lease expires, so a failure is no reason to raise. And the
                # news of a loss must not wait for a cluster that is down.
                timeout = 0 if self.lost else self.ttl
                with contextlib.suppress(Error):
                    reply = self._transport.send(
                        "DELETE", release_target, once=True, accept=[404], timeout=timeout
                    )
                    has_ended = reply.status == 404
            finally:
                self._lose(ENDED if has_ended else "its `with` block has ended")
        if has_ended:
            self.ensure_held()


class Lock(Lease):
    """A lock that this client holds. As a check of a transaction, it fences the writes."""

    _error = LockLost

    def __init__(self, transport: Transport, claimed: Reply, ttl: float, name: Data) -> None:
        super().__init__(transport, claimed, ttl)
        self.name = name
        self.token: int = claimed.json()["token"]
        """The fencing token, which is higher for each later holder."""

    def __repr__(self) -> str:
        return f"lock {self.name!r}"

    def _renew(self) -> None:
        super()._renew()
        # Keys keep a lease alive after another client has released its lock.
        target = with_query(path_of("/locks/", "name", self.name), {"token": self.token})
        timeout = self.ttl / 5
        reply = self._transport.send("GET", target, accept=[404], timeout=timeout)
        if reply.status == 404:
            self._lose(ENDED)

    def _await_turn(self, path: str, end: float) -> None:
        while (time_left := end - now()) > 0:
            wait = min(time_left, LOCK_POLL)
            target = with_query(path, {"token": self.token, "wait": duration("wait", wait)})
            status = self._transport.send("GET", target, accept=[404], wait=wait).status
            if status == 200:
                return
            if status == 404:
                raise NotHeld(f"the place in the queue of {self!r} has expired or was revoked")
        raise NotHeld(f"{self!r} is not free")


def lease_id(lease: object) -> str | int:
    """Returns the id of a key's lease. A lock is refused, because the key would outlive it."""
    if isinstance(lease, str | int):
        return lease
    if isinstance(lease, Lease) and not isinstance(lease, Lock):
        return lease.id
    raise TypeError("lease must be an id, or the result of `with kv.lease() as lease`")


@contextlib.contextmanager
def hold_lease(transport: Transport, ttl: float) -> Iterator[Lease]:
    target = with_query("/leases", {"ttl": duration("ttl", ttl)})
    lease = Lease(transport, transport.send("POST", target, once=True), ttl)
    with lease._kept(f"/leases/{lease.id}"):
        yield lease


@contextlib.contextmanager
def hold_lock(
    transport: Transport,
    name: Data,
    ttl: float,
    wait: bool | float,
    *,
    shared: bool = False,
    slots: int | None = None,
    value: Data | None = None,
) -> Iterator[Lock]:
    check_seconds("wait", wait)
    end = math.inf if wait is True else now() + wait
    path = path_of("/locks/", "name", name)
    target = with_query(path, {"ttl": duration("ttl", ttl), "shared": shared, "slots": slots})
    body = None if value is None else to_bytes("value", value)
    claimed = transport.send("POST", target, body, once=True)
    lock = Lock(transport, claimed, ttl, name)
    with lock._kept(with_query(path, {"token": lock.token})):
        if claimed.status == 202:
            lock._await_turn(path, end)
        if lock._time_left() < ttl / 2:
            lock._renew()  # After many retries, the answer may be older than the TTL.
        if lock.lost:
            raise NotHeld(f"{lock!r} was lost before its use: {lock._why_lost}")
        yield lock
