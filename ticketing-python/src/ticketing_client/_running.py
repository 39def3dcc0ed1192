"""The standard library's handles of processes, threads and pool calls, and whether each is still running."""

from __future__ import annotations

import sys
import threading
from typing import Any, Callable

from ._internals import has_pending_calls
from ._runtime import derives_from

_CHECKS: dict[tuple[str, str], Callable[[Any], bool]] = {
    ("subprocess", "Popen"): lambda process: process.poll() is None,
    ("asyncio.subprocess", "Process"): lambda process: process.returncode is None,
    ("threading", "Thread"): lambda thread: thread.is_alive() and thread is not threading.current_thread(),
    # `is_alive` raises for a process that is closed, or is not a child.
    ("multiprocessing.process", "BaseProcess"): lambda process: (
        process in sys.modules["multiprocessing"].active_children()
    ),
    ("multiprocessing.pool", "AsyncResult"): lambda result: not result.ready(),
    ("multiprocessing.pool", "IMapIterator"): has_pending_calls,
}


def running_check(kind: type) -> Callable[[Any], bool] | None:
    """Returns the test of whether an instance of `kind` is still running, if `kind` is such a handle."""
    return next((check for (module, name), check in _CHECKS.items() if derives_from(kind, module, name)), None)
