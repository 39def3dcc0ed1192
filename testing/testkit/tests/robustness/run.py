"""One run: the service, the workers and rounds of overlapping faults."""

import collections
import contextlib
import functools
import os
import random
import signal
import threading
import time
import traceback

from faults import LOCKS, OF_ALL, OF_CLUSTERS, Injection
from hosts import PATIENCE, Failure, Violation, create_network
from machine import Machine
from proxies import start_proxies
from recorder import SECOND, Recorder
from service import Service
from timeline import Timeline

from clients import KEYS, Worker


class Run:
    longest_fault = 12

    def __init__(self, options, programs):
        self.seed = options.seed
        self.seconds = options.seconds
        self.directory = options.out
        self.python_path = programs.python_path
        self.rng = random.Random(options.seed)
        self.stopping = threading.Event()
        self.drained = threading.Event()
        self.failures = []
        self.faults = collections.Counter()
        self.routes = set()
        self.recorder = Recorder(self.directory)
        self.timeline = Timeline(self.recorder)
        # Other work on this machine must not starve the nodes, which would be a fault that the history lacks.
        os.nice(-15)
        create_network()
        self.service = Service(
            self.directory, options.nodes, programs.server, programs.first_server, programs.slow_fsync
        )
        commands = enumerate(programs.workers.items(), 1)
        self.workers = [Worker(number, name, command, self) for number, (name, command) in commands]
        self.machine = Machine(self)

    def note(self, text):
        print(f"{self.recorder.now() / SECOND:7.1f} s  {time.strftime('%T', time.gmtime())}  {text}", flush=True)

    def spawn(self, task, *arguments):
        """Runs a task on its own thread. Its failure ends the run."""

        def guarded():
            try:
                task(*arguments)
            except Violation as error:
                self.violate(str(error))
                self.fail(str(error))
            except Failure as error:
                self.fail(str(error))
            except Exception:
                self.fail(traceback.format_exc())

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def fail(self, why):
        self.note(f"FAILED: {why}")
        self.failures.append(why)
        self.stopping.set()

    def execute(self):
        signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=self.fail, args=["interrupted"]).start())
        self.spawn(self.recorder.read, self.fail)
        self.service.start()
        start_proxies(self.service)
        for worker in self.workers:
            worker.start()
        start = self.recorder.now()
        lanes = [lane for worker in self.workers for lane in worker.start_lanes()]
        self.spawn(self.supervise)
        self.spawn(self.list_checkpoints)
        self.spawn(self.machine.watch)
        self.spawn(self.inject_faults, time.monotonic() + self.seconds).join()
        self.stopping.set()
        end = self.recorder.now()
        if not self.failures:
            draining = self.spawn(self.drain, lanes)
            draining.join(2 * PATIENCE)
            if draining.is_alive():
                self.violate("the last acquire never returned")
        self.drained.set()
        for worker in self.workers:
            worker.kill()
        self.report_panics()
        self.timeline.record(start, end, self.service.nodes, self.workers)
        self.recorder.close(self.timeline.is_rotating)
        if not self.failures:
            self.failures = self.machine.complaints(end - start) + self.idle_workers()
            if not self.faults:
                self.failures.append("no fault was completed; increase --seconds")

    def inject_faults(self, deadline):
        """Deals faults from a shuffled deck, so that each kind comes up equally often."""
        kinds = [*OF_ALL, *(() if self.service.is_standalone else OF_CLUSTERS)]
        upgrades = [node for node in self.service.nodes if node.program != self.service.program]
        deck = []
        while not self.stopping.wait(self.rng.choice((1, 2, 4, 16))) and (upgrades or time.monotonic() < deadline):
            if not deck:
                deck = self.rng.sample(kinds, len(kinds))
            hand = [deck.pop() for _ in range(min(len(deck), self.rng.choice((1, 2, 3, 4))))]
            if upgrades:
                hand.append(functools.partial(Injection.graceful_restart, node=upgrades.pop()))
            threads = [self.spawn(self.inject, kind, random.Random(self.rng.random())) for kind in hand]
            for thread in threads:
                while thread.is_alive() and not self.failures:
                    thread.join(1)
            self.spawn(self.service.await_ready).join(0 if self.failures else None)

    def inject(self, kind, rng):
        time.sleep(rng.uniform(0, 4))
        kind(Injection(self, rng, rng.uniform(2, self.longest_fault)))
        self.faults[getattr(kind, "__name__", "upgrade")] += 1

    def supervise(self):
        """Reports unplanned exits. A worker is restarted, so that the run can find more."""
        while not self.drained.wait(0.5):
            for part in (*self.service.nodes, *self.workers):
                process = part.process
                if process.poll() is None or part.may_exit or process is not part.process:
                    continue
                self.violate(f"{part.name} exited with {process.returncode}; see {part.name}.log")
                if part not in self.workers:
                    raise Failure(f"{part.name} is gone")
                with LOCKS[part]:
                    part.kill()
                    part.start()

    def report_panics(self):
        """Searches the logs, because a process can outlive a panic of one of its tasks."""
        for log in sorted(self.directory.glob("*.log")):
            if b" panicked at " in log.read_bytes():
                self.violate(f"{log.stem} panicked; see {log.name}")

    def violate(self, what):
        """Records a failure of the product that no call shows."""
        self.note(f"VIOLATION: {what}")
        number, _ = self.recorder.begin(client=0, kind="lock", keys=["-"], wait=0, lease=0)
        self.recorder.end(number, self.recorder.now(), "error", what)

    def list_checkpoints(self):
        rng = random.Random(self.seed)
        while not self.stopping.wait(0.3):
            began = self.recorder.now()
            with contextlib.suppress(OSError, Failure):
                listed = rng.choice(self.service.nodes).ask("/api/checkpoints", timeout=1)["checkpoints"]
                numbers = {"job": 0, "once": 0} | {entry["key"]: entry["number"] for entry in listed}
                for key, number in numbers.items():
                    self.recorder.record("listing", key=key, number=number, began=began, ended=self.recorder.now())

    def drain(self, lanes):
        """Waits for the last calls, and checks that they have left no lock behind."""
        deadline = time.monotonic() + PATIENCE
        for lane in lanes:
            lane.join(max(0, deadline - time.monotonic()))
        if any(lane.is_alive() for lane in lanes):
            self.violate(f"calls were still running {PATIENCE} s after the last fault")
        elif self.workers[0].call({"keys": list(KEYS), "wait": 30})["result"] != "ok":
            self.violate("a lock stayed held after all calls had ended")

    def idle_workers(self):
        """Returns a message for each kind of call that a worker never completed. A watch must show a change."""
        calls = self.recorder.calls.values()
        done = {(call["client"], call["kind"]) for call in calls if call.get("result") in ("ok", "already_done")}
        done |= {(call["client"], "watch") for call in calls if self.recorder.states[call["id"]] > 1}
        missing = [
            (it, kind) for it in self.workers for kind in ("lock", "job", "watch") if (it.number, kind) not in done
        ]
        messages = [f"{worker.name} completed no {kind}" for worker, kind in missing]
        if any(call.get("result") == "unsupported" for call in calls):
            messages.append("the CLI rejected the arguments of some calls; see cli.log")
        return messages

    def summary(self):
        calls = [call for call in self.recorder.calls.values() if call["kind"] not in ("marker", "watch")]
        results = collections.Counter(call.get("result", "open") for call in calls)
        counts = {name: self.recorder.counts[name] for name in ("view", "listing", "write", "rejected_write", "pause")}
        parts = {"faults": self.faults, "calls": results, "records": counts}
        lines = [f"{name}: " + ", ".join(f"{it} {part[it]}" for it in sorted(part)) for name, part in parts.items()]
        return "\n".join([*lines, f"routes: {', '.join(sorted(self.routes))}", self.machine.summary()])
