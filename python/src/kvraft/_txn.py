"""Transactions, whose checks and steps have the fields of the API's JSON."""

import json
from collections.abc import Iterable, Mapping
from typing import Any, Literal, Required, TypedDict

from ._documents import Record
from ._encoding import Data, to_bytes, to_field
from ._errors import Error, Refused
from ._leases import ENDED, Lease, Lock, lease_id
from ._transport import Transport


class Check(TypedDict, total=False):
    """A key and one condition. For `locked_by`, the key is the name of a lock."""

    key: Required[Data]
    absent: Literal[True]
    exists: Literal[True]
    version: int
    value: Data
    unchanged_since: int
    locked_by: int


class Step(TypedDict, total=False):
    """A write or a read. `scan` has a prefix, `delete` a key or a prefix, and the others a key."""

    op: Required[Literal["put", "append", "incr", "delete", "get", "scan"]]
    key: Data
    prefix: Data
    value: Data
    amount: int
    limit: int
    ttl_ms: int
    lease: Lease | str


class TxnResult:
    """The result of a transaction. It is true if all checks held, and its writes were made."""

    def __init__(self, document: Mapping[str, Any]) -> None:
        self.committed: bool = document["committed"]
        self.position: int = document["position"]
        self.failed_check: int | None = document.get("failed_check")
        """The index of the check that did not hold. It is None with `otherwise`."""
        self._document = document

    def __bool__(self) -> bool:
        return self.committed

    def __repr__(self) -> str:
        return f"TxnResult({self._document})"

    @property
    def reads(self) -> list[list[Record]]:
        """The keys that each `get` or `scan` has found.

        Raises Error if a retry came so late that the history no longer had them.
        """
        if self._document.get("reads_gone"):
            raise Error("the transaction has run, but the history no longer has its reads")
        return [[Record(found) for found in read] for read in self._document.get("reads", [])]


def run_txn(
    transport: Transport,
    checks: Iterable[Check | Lock],
    writes: Iterable[Step],
    otherwise: Iterable[Step],
) -> TxnResult:
    checks = list(checks)
    document = {
        "checks": [to_json(fence(check) if isinstance(check, Lock) else check) for check in checks],
        "writes": [to_json(step) for step in writes],
        "else": [to_json(step) for step in otherwise],
    }
    if document["else"] and any(isinstance(check, Lock) for check in checks):
        raise ValueError(
            "a lock cannot fence the steps in otherwise, which would run if it is lost"
        )
    body = json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()
    headers = {"Content-Type": "application/json"}
    reply = transport.send("POST", "/txn", body, headers, once=True, accept=[409, 412])
    outcome = reply.json()
    if reply.status == 409:
        step = f"step {outcome['failed_write']}" if "failed_write" in outcome else "a step"
        raise Refused(reply.status, f"{step} is impossible: {outcome.get('error')}")
    result = TxnResult(outcome)
    failed = None if result.failed_check is None else checks[result.failed_check]
    if isinstance(failed, Lock):
        failed._lose(ENDED)
        failed.ensure_held()
    return result


def fence(lock: Lock) -> Check:
    """Returns the check that a lock is held. Raises LockLost if it is known to be lost."""
    lock.ensure_held()
    return {"key": lock.name, "locked_by": lock.token}


def to_json(item: Mapping[str, Any]) -> dict[str, Any]:
    """Returns a check or a step with its bytes and its lease in the form of JSON."""
    if not isinstance(item, Mapping):
        raise TypeError(f"checks and steps must be lists of dicts, but one is {item!r}")
    fields: dict[str, Any] = {}
    for name, value in item.items():
        if name in ("key", "prefix", "value"):
            fields |= to_field(name, to_bytes(name, value))
        else:
            fields[name] = lease_id(value) if isinstance(value, Lease) else value
    return fields
