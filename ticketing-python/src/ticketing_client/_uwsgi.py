"""Detects a uWSGI master, which forks without holding the GIL and, by default, without Python's fork hooks."""

from __future__ import annotations

import os
import sys

UNSAFE_FORK = (
    "a lock is in use in the uWSGI master, so a worker that it forks later may hang; "
    "start uWSGI with --py-call-uwsgi-fork-hooks or --lazy-apps"
)


def is_uwsgi_master() -> bool:
    """Returns whether uWSGI may still fork this process."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):
        return False
    return uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())


def may_fork_unsafely() -> bool:
    """Returns whether this master has loaded the application, and now forks at any time without hooks."""
    uwsgi = sys.modules["uwsgi"]
    if "py-call-uwsgi-fork-hooks" in uwsgi.opt or uwsgi.masterpid() != os.getpid():
        return False
    return any(worker["pid"] for worker in uwsgi.workers())
