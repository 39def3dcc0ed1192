"""What the Python workers share. `../clients.py` describes their input and output."""

import os
import sys
import threading
import time
from types import SimpleNamespace

STEP = 0.05
HEARTBEAT = 0.02
MIN_PAUSE_NANOS = 80_000_000


def emit(subject, text):
    os.write(1, f"{time.monotonic_ns()} {subject} {text}\n".encode())


def record_pauses():
    def beat():
        last = time.monotonic_ns()
        while True:
            time.sleep(HEARTBEAT)
            now = time.monotonic_ns()
            if now - last > MIN_PAUSE_NANOS:
                emit(os.environ["WORKER"], f"paused {last}")
            last = now

    threading.Thread(target=beat, daemon=True).start()


def plans():
    for line in sys.stdin:
        name, kind, keys, limit, wait, lease, work, cancel, number, style = line.split()
        yield SimpleNamespace(
            id=name,
            kind=kind,
            keys=keys.split(","),
            limit=int(limit),
            wait=int(wait) / 1000,
            lease=int(lease) // 1000,
            work=int(work) / 1000,
            cancel_after=int(cancel) / 1000 or None,
            number=int(number),
            style=style,
        )


def steps(name, token, slot, seconds):
    """Writes to the resource, and yields the time to sleep before the next write."""
    emit(name, f"work {token} {slot}")
    end = time.monotonic() + seconds
    while True:
        emit(name, "write")
        yield max(0, min(STEP, end - time.monotonic()))
        if time.monotonic() >= end:
            return


def emit_state(name, holders):
    emit(name, "state" + "".join(f" {it.token}:{it.slot}:{it.limit}:{it.label}" for it in holders))
