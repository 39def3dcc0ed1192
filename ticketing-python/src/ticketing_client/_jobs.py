"""Warns when a failed job leaves a lock renewing."""

from __future__ import annotations

import asyncio
import threading
import weakref
from typing import Any

from ._holds import Hold, Holds
from ._internals import current_job
from ._runtime import log, now

# The holds of the clients that each task, greenlet or future has used. One callback per job serves all of them.
_used: weakref.WeakKeyDictionary[Any, set[Holds]] = weakref.WeakKeyDictionary()


class _Thread(threading.local):
    """Spares most acquires the search for their thread's job."""

    def __init__(self) -> None:
        self.is_main = threading.get_ident() == threading.main_thread().ident
        self.job: weakref.ref[Any] | None = None  # until `_job_ended`, which its thread calls


_thread = _Thread()


def watch_owner(hold: Hold, holds: Holds) -> None:
    """Logs a warning if the acquiring job fails or is cancelled while `hold` renews outside a `with` block."""
    if not hold.is_renewing:
        return
    if isinstance(hold.owner, weakref.ref):
        hold.job = hold.owner
    elif not _thread.is_main:
        hold.job = _thread.job or current_job()
        _thread.job = hold.job
    job = hold.job() if hold.job else None
    if job is None:
        return
    used = _used.get(job)
    if used is None:
        used = set()
        _used[job] = used
        if isinstance(job, asyncio.Future):
            if not job.get_loop().is_closed():
                job.get_loop().call_soon_threadsafe(job.add_done_callback, _job_ended)
        elif subscribe := getattr(job, "add_done_callback", None) or getattr(job, "link", None):
            subscribe(_job_ended)
    used.add(holds)


def _has_failed(job: Any) -> bool:
    if isinstance(job, asyncio.Task):
        # `exception()` would suppress asyncio's own report of an exception that is never retrieved.
        return job.cancelled() or bool(job.get_stack(limit=1))
    if hasattr(job, "successful"):  # a killed greenlet counts as successful, with GreenletExit as its value
        return not job.successful() or isinstance(job.value, BaseException)
    return job.exception() is not None


def _job_ended(job: Any) -> None:
    _thread.job = None
    used = _used.pop(job, None)
    if not (used and _has_failed(job)):
        return
    for hold in {hold for holds in used for hold in holds.snapshot()}:
        if hold.job and hold.job() is job and not hold.is_entered and hold.remaining(now()):
            log.warning(
                "the task that acquired %r (token %d) failed or was cancelled, and the lock is still being renewed; "
                "release the ticket, or use it in a `with` block",
                hold.key.decode(),
                hold.token,
            )
