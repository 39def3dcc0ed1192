"""The workers, each on its own host, and the calls that they make.

A worker reads one plan per line, and runs its plans concurrently. Times are in milliseconds, and 0 means none:

    ID lock|job|once|watch KEY,KEY LIMIT WAIT LEASE WORK CANCEL_AFTER NUMBER plain|fails|indirect

`once` is an at-most-once job. `indirect` work runs in a future or a descendant, where the client supports that.
The id is also the label. Each line of output starts with the nanoseconds of CLOCK_MONOTONIC:

    TIME ID work TOKEN SLOT
    TIME ID write
    TIME ID done succeeded|failed|stopped
    TIME ID state TOKEN:SLOT:LIMIT:LABEL ...
    TIME ID ended RESULT [MESSAGE]
    TIME $WORKER paused SINCE
"""

import contextlib
import itertools
import os
import random
import signal
import subprocess
import threading
from pathlib import Path

from hosts import GATEWAY, Host
from proxies import PORTS
from recorder import SECOND
from service import CLIENT_PORT, HTTP_PORT

HTTP_CLIENTS = ("go", "java", "nodejs")
KEYS = ("a", "b", "c", "pool", "catalog")
SHARED = 65_535
LEASES = (4, 6, 8)
# The lease of the holds that must survive every fault that leaves a quorum.
LONG_LEASE = 60
# The wait of the acquires that must outlast every such fault.
LONG_WAIT = 30
JOB_PERIOD = 2 * SECOND


def contend(rng, _):
    keys, limit = rng.choice(
        [
            ([rng.choice("abc")], 1),
            ([rng.choice("abc")], 1),
            (rng.sample(KEYS, 2), 1),
            (["pool"], rng.choice((2, 3, 3, 5))),
            (["catalog"], rng.choice((1, SHARED, SHARED, SHARED))),
        ]
    )
    return {"keys": keys, "limit": limit, **vary(rng)}


def run_job(rng, now):
    kind = rng.choice(("job", "once"))
    number = max(1, now // JOB_PERIOD + rng.choice((0, 1, 1, 1)))
    return {"kind": kind, "keys": [kind], "number": number, **vary(rng)}


def vary(rng):
    lease = rng.choice(LEASES)
    work = rng.uniform(0, 0.15)
    cancel_after = 0
    chance = rng.random()
    if chance < 0.06:
        work = lease * rng.uniform(0.5, 1.5)
    elif chance < 0.12:
        # The cancellation usually finds the work running.
        work = 1.5
        cancel_after = rng.uniform(0.2, 1)
    elif chance < 0.27:
        cancel_after = rng.choice((0.01, 0.2, 2, 5)) * rng.random()
    return {
        "wait": rng.choice((0, 1, 5, 20)),
        "lease": lease,
        "work": work,
        "cancel_after": cancel_after,
        "style": rng.choice(("plain", "plain", "plain", "fails", "indirect", "indirect")),
    }


def watch(rng, _):
    return {"kind": "watch", "keys": [rng.choice(KEYS)], "cancel_after": rng.uniform(0.5, 4)}


def probe(_, now):
    """Takes a key that nobody else wants, so that only the service can delay it."""
    return {"keys": [f"probe/{now}"], "wait": 2, "rest": 0.5}


def persist(_, now):
    """Takes a free key with a wait that outlasts a failover."""
    return {"keys": [f"patient/{now}"], "wait": LONG_WAIT, "rest": 0.5}


def interrupt(rng, now):
    """Cancels work on a free key, where no queue can delay its start."""
    plan = {"keys": [f"interrupted/{now}"], "wait": 2, "work": 8, "rest": 1}
    return plan | {"cancel_after": rng.uniform(1, 3), "style": rng.choice(("plain", "indirect"))}


def keep(rng, now):
    return {"keys": [f"kept/{now}"], "wait": 5, "lease": LONG_LEASE, "work": rng.uniform(20, 90)}


DEFAULTS = {"kind": "lock", "limit": 1, "wait": 0, "lease": LEASES[0], "work": 0, "cancel_after": 0, "number": 0}


class Worker:
    def __init__(self, number, name, command, run):
        self.number = number
        self.name = name
        self.command = command
        self.run = run
        self.host = Host(100 + number)
        self.process = None
        self.may_exit = False
        self.is_up = threading.Event()
        self.input_lock = threading.Lock()
        # Held while the worker's log is blocked.
        self.log_lock = threading.Lock()
        routes = ["nodes", "one node", *(("haproxy", "nginx") if name in HTTP_CLIENTS else ("haproxy-tcp",))]
        first = (number + run.seed) % len(routes)
        self.routes = itertools.cycle(routes[first:] + routes[:first])
        self.route = None
        # The only node that the worker can reach, if there is one.
        self.gateway = None

    def environment(self):
        service = self.run.service
        env = {**service.client_environment(), "WORKER": str(self.number), "PYTHONPATH": str(self.run.python_path)}
        hosts = [node.host.address for node in ([self.gateway] if self.gateway else service.nodes)]
        if self.route in PORTS:
            env["TICKETING_SERVERS"] = f"{GATEWAY}:{PORTS[self.route]}"
            env["TICKETING_URL"] = f"http://{GATEWAY}:{PORTS[self.route]}"
            if self.name in HTTP_CLIENTS:
                del env["TICKETING_TLS_CA"]
        else:
            env["TICKETING_SERVERS"] = ",".join(f"{host}:{CLIENT_PORT}" for host in hosts)
            env["TICKETING_URL"] = ",".join(f"https://{host}:{HTTP_PORT}" for host in hosts)
        return env

    def start(self):
        """Starts the worker on its next route."""
        nodes = self.run.service.nodes
        self.route = next(self.routes)
        self.gateway = nodes[self.number % len(nodes)] if self.route == "one node" else None
        self.run.note(
            f"client {self.number} is {self.name}, through {self.gateway.name if self.gateway else self.route}"
        )
        self.run.routes.add(self.route)
        self.run.timeline.set_gateway(self, self.gateway)
        with self.run.recorder.pipe.open("w") as output:
            streams = {"stdin": subprocess.PIPE, "stdout": output, "stderr": subprocess.PIPE}
            # Real clients do not compete with the nodes for a CPU.
            command = ["nice", "-n", "10", *self.host.prefix, *self.command]
            self.process = subprocess.Popen(command, env=self.environment(), **streams)
        self.run.spawn(self.copy_log, self.process.stderr)
        self.may_exit = False
        self.is_up.set()

    def kill(self):
        with self.input_lock:
            self.may_exit = True
            self.is_up.clear()
        self.host.signal_all(signal.SIGKILL)
        code = self.process.wait()
        self.run.recorder.end_calls_of(self.number, "killed")
        return code

    def children(self):
        tasks = Path(f"/proc/{self.process.pid}/task").glob("*/children")
        return [int(child) for path in tasks for child in path.read_text().split()]

    def copy_log(self, source):
        with source, (self.run.directory / f"{self.name}.log").open("ab", buffering=0) as log:
            while text := source.read1():
                with self.log_lock:
                    log.write(text.replace(b"\0", b""))

    @contextlib.contextmanager
    def blocked_log(self):
        """Fills the worker's stderr, and reads nothing from it."""
        with self.log_lock:
            pipe = os.open(f"/proc/{self.process.pid}/fd/2", os.O_WRONLY | os.O_NONBLOCK)
            try:
                for size in (4096, 4096, 1):
                    with contextlib.suppress(BlockingIOError):
                        while os.write(pipe, bytes(size)):
                            pass
                    # The reader takes one more chunk before it blocks.
                    self.run.stopping.wait(0.05)
                yield
            finally:
                os.close(pipe)

    def call(self, plan):
        """Sends a plan, and returns the call's record once it has ended."""
        record, finished = self.send(plan)
        finished.wait()
        return record

    def send(self, plan):
        """Returns the record of a new call, and an event that is set at its end."""
        plan = DEFAULTS | {"style": "plain"} | plan
        job = {"number": plan["number"], "at_most_once": plan["kind"] == "once"} if plan["number"] else None
        facts = {name: plan[name] for name in ("kind", "keys", "limit", "wait", "lease")}
        # A blocking call cannot be cancelled, and a worker reads 0 ms as no cancellation.
        is_cancellable = plan["cancel_after"] >= 0.001 and self.name != "python"
        times = [int(1000 * plan[name]) for name in ("wait", "lease", "work", "cancel_after")]
        with self.when_up():
            if is_cancellable:
                facts["cancelled"] = self.run.recorder.now() + int(plan["cancel_after"] * SECOND)
            number, finished = self.run.recorder.begin(client=self.number, job=job, **facts)
            words = [number, plan["kind"], ",".join(plan["keys"]), plan["limit"], *times, plan["number"], plan["style"]]
            # The run notices an exit, and then ends the call.
            with contextlib.suppress(BrokenPipeError):
                os.write(self.process.stdin.fileno(), " ".join(map(str, words)).encode() + b"\n")
        return self.run.recorder.calls[number], finished

    @contextlib.contextmanager
    def when_up(self):
        """Waits for the worker to run, and delays its next kill."""
        while self.is_up.wait():
            with self.input_lock:
                if self.is_up.is_set():
                    yield
                    return

    def start_lanes(self):
        """Starts the threads that each keep one call of a kind in progress."""
        lanes = [contend, contend, contend, run_job, watch, probe, persist, interrupt]
        # After a crash, a standalone server waits for the longest lease.
        if not self.run.service.is_standalone:
            self.run.spawn(self.repeat, keep, random.Random(f"{self.run.seed} {self.name} keep"))
        seeded = [(lane, random.Random(f"{self.run.seed} {self.name} {at}")) for at, lane in enumerate(lanes)]
        return [self.run.spawn(self.repeat, *it) for it in seeded]

    def repeat(self, lane, rng):
        while not self.run.stopping.is_set():
            plan = lane(rng, self.run.recorder.now())
            self.call(plan)
            rest = plan.get("rest", rng.uniform(0, 0.6))
            # Each call of the CLI starts several processes.
            self.run.stopping.wait(3 * rest if self.name == "cli" else rest)
