"""A client for Ticketing, a lock service with leases and fencing tokens.

    with Client("127.0.0.1:5225") as client:
        with client.acquire("nightly-report", min_work_budget=10, wait=20, lease=60) as ticket:
            write_report(ticket.token)

`AsyncClient` provides the same API for asyncio.
"""

from ._asyncio import Acquiring, AsyncClient, AsyncTicket
from ._client import Client, Ticket
from ._results import (
    AcquireError,
    Auth,
    Busy,
    ClientCapacity,
    Closed,
    ConfigError,
    Indeterminate,
    InsufficientLease,
    InvalidKey,
    LockLost,
    OwnersExhausted,
    Protocol,
    Rejected,
    Released,
    TicketingError,
    Timeout,
    UnsupportedDuration,
)

__all__ = [
    "AcquireError",
    "Acquiring",
    "AsyncClient",
    "AsyncTicket",
    "Auth",
    "Busy",
    "Client",
    "ClientCapacity",
    "Closed",
    "ConfigError",
    "Indeterminate",
    "InsufficientLease",
    "InvalidKey",
    "LockLost",
    "OwnersExhausted",
    "Protocol",
    "Rejected",
    "Released",
    "Ticket",
    "TicketingError",
    "Timeout",
    "UnsupportedDuration",
]
