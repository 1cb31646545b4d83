"""A client for kvraft's HTTP API. Its manual is docs/guide/python.md.

    kv = kvraft.Client(["http://127.0.0.1:7317"])
    kv.put("greeting", "hello")
    with kv.lock("report") as lock:
        kv.txn([lock], [{"op": "incr", "key": "reports"}])

It chooses a node, repeats requests safely, and renews leases. The nodes decide everything else,
such as limits, roles and the order of a lock's queue.
"""

from ._client import Client
from ._documents import Claim, Event, Listing, Record, value_of
from ._errors import (
    ConditionFailed,
    Error,
    LeaseLost,
    LockLost,
    NotHeld,
    PositionGone,
    Refused,
    Unavailable,
    Unknown,
)
from ._leases import Lease, Lock
from ._txn import Check, Step, TxnResult
from ._watch import Watch

__version__ = "0.5.0"

__all__ = [
    "Check",
    "Claim",
    "Client",
    "ConditionFailed",
    "Error",
    "Event",
    "Lease",
    "LeaseLost",
    "Listing",
    "Lock",
    "LockLost",
    "NotHeld",
    "PositionGone",
    "Record",
    "Refused",
    "Step",
    "TxnResult",
    "Unavailable",
    "Unknown",
    "Watch",
    "value_of",
]
