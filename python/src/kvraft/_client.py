"""The client, with one method for each kind of request."""

import math
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Self
from urllib.parse import quote

from ._documents import Claim, Listing, Record
from ._encoding import (
    Data,
    check_seconds,
    duration,
    integer,
    moment,
    path_of,
    to_bytes,
    to_field,
    with_query,
)
from ._errors import Refused
from ._leases import Lease, Lock, hold_lease, hold_lock, lease_id
from ._nodes import File, Nodes
from ._transport import PAUSE_MAX, Reply, Transport
from ._txn import Check, Step, TxnResult, run_txn
from ._watch import Watch

# The longest key at which a page ends. Escaped, it fits with its prefix into nginx's 8 KiB of URL.
AFTER_LEN_MAX = 1024


class Client:
    """A client of one cluster, which threads may share.

    A method raises Refused if its request was not done, and Unknown if its write may have been.
    """

    def __init__(
        self,
        urls: str | Iterable[str] | None = None,
        token: str | None = None,
        timeout: float = 60,
        *,
        attempt_timeout: float = 3,
        ca: File | None = None,
        cert: File | None = None,
        key: File | None = None,
        token_without_tls: bool = False,
    ) -> None:
        """Checks the settings. The first request connects.

        Args:
            urls: The nodes or proxies, as a list or separated by commas. The default is
                `KVRAFT_URLS`, or else http://127.0.0.1:7317.
            token: The token of a user. The default is `KVRAFT_TOKEN`.
            timeout: The seconds for which a request is repeated.
            attempt_timeout: The seconds of silence after which the next node is asked.
            ca: The PEM file of the CA. The default is `SSL_CERT_FILE` and the system's CAs.
            cert: The PEM file of a client certificate.
            key: The PEM file of its private key, unless that is in `cert`.
            token_without_tls: Whether to send the token unencrypted to another machine.
        """
        check_seconds("timeout", timeout)
        check_seconds("attempt_timeout", attempt_timeout)
        if not 0 < attempt_timeout < math.inf:
            raise ValueError("attempt_timeout must be more than 0, and finite")
        nodes = Nodes(urls, token, ca=ca, cert=cert, key=key, token_without_tls=token_without_tls)
        self._transport = Transport(nodes, timeout, attempt_timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the idle connections."""
        self._transport.nodes.close()

    # Reads of keys

    def get(self, key: Data, *, at: int | str | None = None, stale: bool = False) -> Record | None:
        """Returns a key with its value, or None if it does not exist.

        `at` reads the past, at a position, an age such as "10m", or a time with its offset. With
        `stale`, a node answers from its own copy, even without a leader.
        """
        target = with_query(path_of("/kv/", "key", key), {"at": moment(at), "stale": stale})
        reply = self._transport.send("GET", target, accept=[404])
        if at is None and not stale:
            self._transport.remember(reply)
        if reply.status == 404:
            return None
        record = Record(to_field("key", to_bytes("key", key)))
        record.update(to_field("value", reply.response.data), version=reply.version)
        if lease_id := reply.response.headers.get("Kvraft-Lease"):
            record["lease_id"] = lease_id
        if remaining_ms := reply.response.headers.get("Kvraft-Ttl-Ms"):
            record["remaining_ms"] = int(remaining_ms)
        return record

    def scan(
        self,
        prefix: Data = "",
        *,
        after: Data | None = None,
        limit: int | None = None,
        cut: int | None = None,
        at: int | str | None = None,
        stale: bool = False,
    ) -> Listing:
        """Returns the keys that begin with `prefix`, all from one position.

        The list begins behind the key `after`, and has at most `limit` keys, with at most `cut`
        bytes of each value. `at` and `stale` work as in `get`.
        """
        query = {
            "prefix": to_bytes("prefix", prefix),
            "after": None if after is None else to_bytes("key", after),
            "limit": limit,
            "cut": cut,
            "at": moment(at),
            "stale": stale,
        }
        reply = self._transport.send("GET", with_query("/kv/", query))
        return Listing(map(Record, reply.lines()), reply.position)

    def pages(
        self,
        prefix: Data = "",
        *,
        size: int = 1000,
        cut: int | None = None,
        at: int | str | None = None,
    ) -> Iterator[Listing]:
        """Yields the result of `scan` in lists of `size` keys, and reads each when it is needed.

        All pages are from the position of the first, which is yielded even if it is empty. Raises
        PositionGone if the history drops that position before the last page is read.
        """
        if size < 1:
            raise ValueError(f"size must be at least 1, not {size}")
        after = None
        limit = size
        while True:
            page = self.scan(prefix, after=after, limit=limit, cut=cut, at=at)
            at = page.position
            is_last = len(page) < limit
            if not is_last and len(page[-1].key) > AFTER_LEN_MAX:
                limit *= 2  # The next request could not name this key, so end the page elsewhere.
                continue
            last_key = page[-1].key if page else None
            if page or after is None:
                yield page
            if is_last:
                return
            after = last_key
            limit = size

    def position(self) -> int:
        """Returns the present position of the log."""
        return self._transport.position()

    # Writes of keys

    def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: float | None = None,
        lease: Lease | str | None = None,
        if_version: int | None = None,
        if_absent: bool = False,
    ) -> int:
        """Stores a value, and returns the new version of the key.

        The key expires after `ttl` seconds, or with `lease`. Raises ConditionFailed unless the key
        has the version `if_version`, or if it exists in spite of `if_absent`.
        """
        query = {
            "ttl": None if ttl is None else duration("ttl", ttl),
            "lease": None if lease is None else lease_id(lease),
        }
        body = to_bytes("value", value)
        return self._write_key("PUT", key, query, body, if_version, if_absent).version

    def append(self, key: Data, value: Data, *, if_version: int | None = None) -> int:
        """Adds `value` to the end of a key's value, and returns the new version."""
        body = to_bytes("value", value)
        return self._write_key("POST", key, {"append": True}, body, if_version).version

    def incr(self, key: Data, amount: int = 1, *, if_version: int | None = None) -> int:
        """Adds `amount` to a number, and returns the sum. A missing key counts as 0."""
        reply = self._write_key("POST", key, {"incr": integer("amount", amount)}, None, if_version)
        return int(reply.response.data)

    def delete(self, key: Data, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed."""
        return self._write_key("DELETE", key, {}, None, if_version).status != 404

    def delete_prefix(self, prefix: Data) -> int:
        """Deletes all keys that begin with `prefix`, which cannot be empty, and counts them."""
        target = with_query("/kv/", {"prefix": to_bytes("prefix", prefix)})
        return int(self._transport.send("DELETE", target, once=True).json()["deleted"])

    def txn(
        self,
        checks: Iterable[Check | Lock] = (),
        writes: Iterable[Step] = (),
        otherwise: Iterable[Step] = (),
    ) -> TxnResult:
        """Runs the steps in `writes` if all checks hold, and else those in `otherwise`.

        Raises LockLost, and writes nothing, if one of the checks is a lock that has been lost.
        """
        return run_txn(self._transport, checks, writes, otherwise)

    def _write_key(
        self,
        method: str,
        key: Data,
        query: Mapping[str, object],
        body: bytes | None,
        if_version: int | None,
        if_absent: bool = False,
    ) -> Reply:
        headers = {"If-None-Match": "*"} if if_absent else {}
        if if_version is not None:
            headers["If-Match"] = f'"{integer("if_version", if_version)}"'
        target = with_query(path_of("/kv/", "key", key), query)
        accept = [404] if method == "DELETE" else []
        return self._transport.send(method, target, body, headers, once=True, accept=accept)

    # Changes

    def watch(
        self,
        prefix: Data | None = None,
        *,
        key: Data | None = None,
        since: int | None = None,
        timeout: float = math.inf,
    ) -> Watch:
        """Returns an iterator over the changes of the keys with `prefix`, or of one `key`.

        It begins after the position `since`, or now, and ends after `timeout` seconds. It raises
        PositionGone if the history no longer has the next change.
        """
        check_seconds("timeout", timeout)
        given = {"prefix": prefix, "key": key}
        keys = {name: to_bytes(name, data) for name, data in given.items() if data is not None}
        return Watch(self._transport, keys, self.position() if since is None else since, timeout)

    def await_change(self, prefix: Data, since: int, seconds: float) -> None:
        """Waits up to `seconds` until a key with `prefix` has changed after the position `since`.

        It also returns if it cannot watch, so that the caller reads the keys again in any case.
        """
        try:
            with self.watch(prefix, since=since, timeout=seconds) as changes:
                next(changes, None)
        except Refused:
            time.sleep(min(seconds, PAUSE_MAX))  # The caller's loop must not flood the nodes.

    # Leases and locks

    def lease(self, ttl: float = 15) -> AbstractContextManager[Lease]:
        """Grants a lease, renews it during a `with` block, and then revokes it with its keys.

        The end of the block raises LeaseLost if the lease has not lasted.
        """
        return hold_lease(self._transport, ttl)

    def lock(
        self, name: Data, ttl: float = 15, wait: bool | float = True, *, shared: bool = False
    ) -> AbstractContextManager[Lock]:
        """Holds a lock during a `with` block. If this client dies, it expires after `ttl` seconds.

        Raises NotHeld if the lock is not free within `wait` seconds. True means for ever, and False
        at once. The end of the block raises LockLost if the lock has not lasted.
        """
        return hold_lock(self._transport, name, ttl, wait, shared=shared)

    def semaphore(
        self, name: Data, slots: int, ttl: float = 15, wait: bool | float = True
    ) -> AbstractContextManager[Lock]:
        """Like `lock`, but for up to `slots` holders. All clients must give the same number."""
        return hold_lock(self._transport, name, ttl, wait, slots=slots)

    def election(
        self, name: Data, value: Data, ttl: float = 15, wait: bool | float = True
    ) -> AbstractContextManager[Lock]:
        """Like `lock`, with a short `value` such as an address, which `leader` tells others."""
        return hold_lock(self._transport, name, ttl, wait, value=value)

    def leader(self, name: Data) -> Claim | None:
        """Returns the holder of a lock with its value, or None if nobody holds it."""
        return next((claim for claim in self.claims(name) if claim.held), None)

    def claims(self, name: Data) -> list[Claim]:
        """Returns the holders and waiters of a lock, in the order of their arrival."""
        target = with_query("/locks", {"name": to_bytes("name", name)})
        return [Claim(line) for line in self._transport.send("GET", target).lines()]

    # Other requests of the API

    def read(self, path: str, /, **query: object) -> bytes:
        """Sends a GET with the parameters in `query`, and returns the body of the response."""
        target = with_query(raw_path(path), query)
        return self._transport.send("GET", target, has_position=False).response.data

    def write(self, method: str, path: str, /, body: Data | None = None, **query: object) -> bytes:
        """Sends any write so that it takes effect once, and returns the body of the response."""
        target = with_query(raw_path(path), query)
        data = None if body is None else to_bytes("body", body)
        return self._transport.send(method, target, data, once=True).response.data


def raw_path(path: str) -> str:
    if not path.startswith("/"):
        raise ValueError(f"{path!r} is not a path such as /history")
    return quote(path)
