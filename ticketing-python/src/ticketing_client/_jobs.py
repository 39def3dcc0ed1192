"""Warns when a failed job leaves a lock renewing."""

from __future__ import annotations

import asyncio
import weakref
from typing import Any

from ._holds import Hold
from ._internals import current_job
from ._runtime import log, now

# The renewing holds that each task, greenlet or future has acquired. One callback per job serves all of them.
_holds: weakref.WeakKeyDictionary[Any, weakref.WeakKeyDictionary[Hold, object]] = weakref.WeakKeyDictionary()


def watch_owner(hold: Hold) -> None:
    """Logs a warning if the acquiring job fails or is cancelled while `hold` renews outside a `with` block."""
    reference = hold.owner if isinstance(hold.owner, weakref.ref) else current_job()
    job = reference() if reference else None
    if job is None:
        return
    holds = _holds.get(job)
    if holds is None:
        holds = weakref.WeakKeyDictionary()
        _holds[job] = holds
        if isinstance(job, asyncio.Future):
            if not job.get_loop().is_closed():
                job.get_loop().call_soon_threadsafe(job.add_done_callback, _job_ended)
        elif subscribe := getattr(job, "add_done_callback", None) or getattr(job, "link", None):
            subscribe(_job_ended)
    holds[hold] = hold.owner


def _has_failed(job: Any) -> bool:
    if isinstance(job, asyncio.Task):
        # `exception()` would suppress asyncio's own report of an exception that is never retrieved.
        return job.cancelled() or bool(job.get_stack(limit=1))
    if hasattr(job, "successful"):  # a killed greenlet counts as successful, with GreenletExit as its value
        return not job.successful() or isinstance(job.value, BaseException)
    return job.exception() is not None


def _job_ended(job: Any) -> None:
    holds = _holds.pop(job, None)
    if not (holds and _has_failed(job)):
        return
    for hold, owner in list(holds.items()):
        if hold.owner == owner and not hold.is_entered and hold.remaining(now()):
            log.warning(
                "the task that acquired %r (token %d) failed or was cancelled, and the lock is still being renewed; "
                "release the ticket, or use it in a `with` block",
                hold.key.decode(),
                hold.token,
            )
