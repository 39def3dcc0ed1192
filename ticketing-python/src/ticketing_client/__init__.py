"""A client for Ticketing, a lock service with leases and fencing tokens.

    with Client("127.0.0.1:5225") as client:
        client.with_lock("nightly-report", lambda ticket, stop: write_report(ticket.token, stop), wait=20)

`AsyncClient` provides the same API for asyncio.
"""

from ._asyncio import Acquiring, AsyncClient, AsyncLock, AsyncTicket, AsyncWatch
from ._client import Client, Lock, Ticket, Watch
from ._results import (
    AcquireError,
    Auth,
    Busy,
    ClientCapacity,
    Closed,
    ConfigError,
    Forbidden,
    Indeterminate,
    InsufficientLease,
    InvalidKey,
    InvalidKeyCount,
    InvalidLabel,
    InvalidLimit,
    LockLost,
    Loss,
    OwnersExhausted,
    Protocol,
    Rejected,
    Released,
    StorageFailed,
    TicketingError,
    Timeout,
    Unavailable,
    Unconfirmed,
    UnreleasedTicketWarning,
    Unsupported,
    UnsupportedDuration,
)
from ._state import Blocker, Holder, KeyState

__all__ = [
    "AcquireError",
    "Acquiring",
    "AsyncClient",
    "AsyncLock",
    "AsyncTicket",
    "AsyncWatch",
    "Auth",
    "Blocker",
    "Busy",
    "Client",
    "ClientCapacity",
    "Closed",
    "ConfigError",
    "Forbidden",
    "Holder",
    "Indeterminate",
    "InsufficientLease",
    "InvalidKey",
    "InvalidKeyCount",
    "InvalidLabel",
    "InvalidLimit",
    "KeyState",
    "Lock",
    "LockLost",
    "Loss",
    "OwnersExhausted",
    "Protocol",
    "Rejected",
    "Released",
    "StorageFailed",
    "Ticket",
    "TicketingError",
    "Timeout",
    "Unavailable",
    "Unconfirmed",
    "UnreleasedTicketWarning",
    "Unsupported",
    "UnsupportedDuration",
    "Watch",
]
