"""Writes the history, and plays the resource that checks fencing tokens."""

import collections
import fcntl
import json
import os
import threading
import time

SECOND = 1_000_000_000


class Resource:
    """Rejects writes by the rules of the manual's "Fencing with several holders"."""

    def __init__(self):
        self.highest = collections.defaultdict(int)

    def write(self, key, token, slot, limit):
        barriers = ["any"] if limit == 1 else ["exclusive", slot]
        if any(token < self.highest[key, barrier] for barrier in barriers):
            return False
        for mark in ("any", "exclusive" if limit == 1 else slot):
            self.highest[key, mark] = max(token, self.highest[key, mark])
        return True


class Recorder:
    """Reads one pipe that all workers write to, which puts their writes in one order."""

    def __init__(self, directory):
        self.origin = time.monotonic_ns()
        self.file = (directory / "history.jsonl").open("w")
        self.pipe = directory / "output.pipe"
        self.lock = threading.RLock()
        self.resource = Resource()
        # By id. A call stays here after its end, because its work may report later.
        self.calls = {}
        self.finished = {}
        self.counts = collections.Counter()
        self.pauses = collections.Counter()
        # By watch.
        self.states = collections.Counter()
        # The start of the latest call that got a grant.
        self.last_granted = 0
        os.mkfifo(self.pipe)
        self.source = os.open(self.pipe, os.O_RDWR)
        fcntl.fcntl(self.source, fcntl.F_SETPIPE_SZ, 1 << 20)

    def now(self):
        return time.monotonic_ns() - self.origin

    def record(self, event, **fields):
        with self.lock:
            self.counts[event] += 1
            self.file.write(json.dumps({"event": event, **fields}) + "\n")

    def begin(self, **call):
        """Returns the id of a new call, and an event that is set at its end."""
        with self.lock:
            number = len(self.calls) + 1
            self.calls[number] = {"id": number, "began": self.now(), **call}
            self.finished[number] = threading.Event()
            return number, self.finished[number]

    def end(self, number, at, result, error=""):
        with self.lock:
            if finished := self.finished.pop(number, None):
                self.calls[number] |= {"ended": at, "result": result, "error": error}
                finished.set()

    def end_calls_of(self, client, result, error=""):
        """Ends the open calls of a worker that has exited, once its last lines have been read."""
        number, reached = self.begin(client=None, kind="marker")
        os.write(self.source, f"{time.monotonic_ns()} {number} ended ok\n".encode())
        reached.wait()
        with self.lock:
            for open_call in [it for it in self.finished if self.calls[it]["client"] == client]:
                self.end(open_call, self.now(), result, error)

    def read(self, fail):
        with os.fdopen(self.source, errors="replace") as lines:
            for line in lines:
                self.read_line(line, fail)

    def read_line(self, line, fail):
        try:
            at, subject, what, *rest = line.split()
            with self.lock:
                self.handle(int(at) - self.origin, int(subject), what, rest)
        except (LookupError, ValueError) as error:
            fail(f"a worker printed {line!r}: {error!r}")

    def handle(self, at, subject, what, rest):
        if what == "paused":
            self.pauses[subject] += 1
            self.record("pause", client=subject, began=int(rest[0]) - self.origin, ended=at)
            return
        call = self.calls[subject]
        if what == "work":
            self.last_granted = max(self.last_granted, call["began"])
            call["work"] = {
                "token": int(rest[0]),
                "slot": int(rest[1]),
                "from": at,
                "until": at,
                "has_succeeded": False,
            }
        elif what == "write":
            self.write(call, at)
        elif what == "done":
            call["work"] |= {"until": at, "has_succeeded": rest[0] == "succeeded"}
        elif what == "state":
            holders = [
                dict(zip(("token", "slot", "limit", "call"), map(int, it.split(":")), strict=True)) for it in rest
            ]
            self.states[subject] += 1
            view = {"watch": subject, "client": call["client"], "key": call["keys"][0], "holders": holders}
            self.record("view", **view, began=call["began"], ended=at)
        else:
            self.end(subject, at, rest[0], " ".join(rest[1:]))

    def write(self, call, at):
        work = call["work"]
        work["until"] = at
        self.counts["write"] += 1
        accepted = [self.resource.write(key, work["token"], work["slot"], call["limit"]) for key in call["keys"]]
        if not all(accepted):
            self.record("rejected_write", call=call["id"], at=at)

    def close(self, is_rotating):
        """Writes the calls. A watch appears as its views, unless it failed."""
        with self.lock:
            for call in self.calls.values():
                # A call can reach its deadline between a refusal and the attempt with the new secret.
                if call.get("result") == "unauthorized":
                    call["result"] = "refused" if is_rotating(call["began"], call["ended"]) else "error"
                    call["error"] = "the secret was refused"
                is_silent = call["kind"] in ("marker", "watch") and call.get("result") != "error"
                if call.get("result", "unsupported") != "unsupported" and not is_silent:
                    self.record("call", **{name: value for name, value in call.items() if name != "kind"})
            self.file.flush()
