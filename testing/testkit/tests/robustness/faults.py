"""The faults. Each one returns once it has had an effect and has been undone, and raises `Failure` otherwise."""

import collections
import contextlib
import email.utils
import functools
import http
import os
import secrets
import signal
import subprocess
import threading
import time
from pathlib import Path

from hosts import GATEWAY, Failure, Violation, eventually, sh
from recorder import SECOND
from service import CLIENT_PORT, HTTP_PORT, replace_file
from timeline import ROTATION

from clients import KEYS, LEASES

# A standalone server must be ready this many seconds after its start, which covers its quarantine.
QUARANTINE = max(LEASES) + 10
BENCH_VIOLATION = 81
# Some slow links last this many seconds, because a leader on one can grant a lock now and then, and still fail later.
LASTING_SLOW_LINK = 30
LOCKS = collections.defaultdict(threading.Lock)


class Injection:
    """One fault, with its own random choices."""

    def __init__(self, run, rng, seconds):
        self.run = run
        self.service = run.service
        self.rng = rng
        self.seconds = seconds

    def node(self):
        """Returns the leader, or as often a random node."""
        other = self.rng.choice(self.service.nodes)
        return (self.service.leader() if self.rng.random() < 0.5 else None) or other

    def worker(self):
        return self.rng.choice(self.run.workers)

    @contextlib.contextmanager
    def active(self, name, *victims):
        self.run.note(name)
        fault = self.run.timeline.begin(name, victims)
        yield fault
        fault.ended = self.run.recorder.now()

    def last(self, effect, has_effect):
        """Waits for the fault's effect, which another fault may delay, and then lets it last for its time."""
        eventually(effect, has_effect)
        began = self.run.recorder.now()
        time.sleep(self.seconds)
        self.outlast_outage(began)

    def outlast_outage(self, began):
        """Waits until a quorum grants again or is overdue, so that the fault's end cannot hide an outage."""
        recorder = self.run.recorder
        while (
            recorder.last_granted < began
            and recorder.now() < began + (self.run.timeline.allowed_gap(recorder.last_granted) + 2) * SECOND
            and self.run.timeline.has_quorum_now(self.service.nodes)
        ):
            time.sleep(0.1)

    @contextlib.contextmanager
    def holding(self, *workers):
        """Reserves workers for a fault, which then strikes them during work on a contended key, if one came free."""
        with contextlib.ExitStack() as stack:
            for worker in workers:
                stack.enter_context(LOCKS[worker])
            self.occupy(workers)
            yield

    def occupy(self, workers):
        lease = LEASES[0]
        calls = []
        for worker, key in zip(workers, self.rng.sample(KEYS, len(workers)), strict=True):
            style = self.rng.choice(("plain", "indirect"))
            plan = {"keys": [key], "wait": lease, "lease": lease, "work": 3 * lease, "style": style}
            calls.append(worker.send(plan)[0])
        eventually("the workers' calls", lambda: all("work" in call or "result" in call for call in calls))

    def restart(self, node):
        node.start()
        if self.service.is_standalone:
            eventually("the end of the quarantine", node.is_ready, QUARANTINE + self.run.longest_fault, Violation)

    def kill(self):
        node = self.node()
        with LOCKS[node], self.active(f"kill {node.name}", node):
            node.stop(signal.SIGKILL)
            if self.rng.random() < 0.5:
                self.last("the exit", lambda: node.process.poll() is not None)
            self.restart(node)

    def kill_all(self):
        nodes = self.service.nodes
        with contextlib.ExitStack() as stack:
            stack.enter_context(LOCKS["membership"])
            for node in nodes:
                stack.enter_context(LOCKS[node])
            stack.enter_context(self.active("kill all nodes", *nodes))
            for node in nodes:
                node.may_exit = True
                node.process.kill()
            for node in self.rng.sample(nodes, len(nodes)):
                node.stop(signal.SIGKILL)
                node.start()

    def freeze(self):
        node = self.node()
        with LOCKS[node], self.active(f"freeze {node.name}", node):
            node.process.send_signal(signal.SIGSTOP)
            self.last("the freeze", lambda: is_stopped(node.process.pid))
            node.process.send_signal(signal.SIGCONT)

    def cut(self, name, victim, directions):
        """Drops the packets of each (sender's address, receiver)."""
        with self.active(name, victim), contextlib.ExitStack() as stack:
            rule = secrets.token_hex(4)
            counters = [stack.enter_context(to.host.dropping(rule, "-s", sender)) for sender, to in directions]
            self.last("a dropped packet", lambda: any(dropped() for dropped in counters))

    def partition(self):
        """Cuts a node off from some or all of its peers, and perhaps from the clients."""
        node = self.node()
        peers = [peer for peer in self.service.nodes if peer is not node]
        scope = self.rng.choice(("its peers", "one peer", "everyone")) if peers else "everyone"
        if scope == "one peer":
            peers = [self.rng.choice(peers)]
        directions = [(node.host.address, peer) for peer in peers] + [(peer.host.address, node) for peer in peers]
        if scope == "everyone":
            directions.append((f"{GATEWAY}/24", node))
        self.cut(f"partition {node.name} from {scope}", node, directions)

    def one_way_partition(self):
        node = self.node()
        others = [it for it in self.service.nodes if it is not node] or self.run.workers
        if self.rng.random() < 0.5:
            self.cut(f"{node.name} cannot send", node, [(node.host.address, other) for other in others])
        else:
            self.cut(f"{node.name} cannot receive", node, [(other.host.address, node) for other in others])

    def slow_link(self):
        node = self.node()
        kilobits = self.rng.choice((32, 64, 128, 512))
        loss = ["-m", "statistic", "--mode", "random", "--probability", self.rng.choice(("0.005", "0.02", "0.1"))]
        if not self.service.is_standalone:
            self.seconds = self.rng.choice((self.seconds, LASTING_SLOW_LINK))
        with (
            LOCKS[node, "link"],
            self.active(f"{node.name} gets {kilobits} kbit/s and loses {loss[-1]} of its packets", node) as fault,
            node.host.throttled(kilobits) as has_delayed,
            node.host.dropping("loss", *loss) as dropped,
        ):
            fault.is_slow_link = True
            self.last("a delayed or lost packet", lambda: has_delayed() or dropped())
            # Grants can continue until the link's queue has filled, so the outage may have begun late.
            self.outlast_outage(self.run.recorder.now())

    def slow_disk(self):
        node = self.node()
        millis = self.rng.choice((50, 400, 3000, 60_000))
        marker = Path(f"{node.sync_delay}.used")
        with LOCKS[node, "disk"], self.active(f"each sync of {node.name} takes {millis} ms", node):
            marker.unlink(missing_ok=True)
            replace_file(node.sync_delay, f"{millis} /state")
            self.last("a delayed sync", marker.exists)
            node.sync_delay.unlink()

    def full_disk(self):
        """Fills the disk. A node then exits, and a standalone server is sometimes killed before there is space."""
        node = self.node()
        with LOCKS[node], self.active(f"the disk of {node.name} is full", node):
            node.may_exit = True
            errors = node.count("No space left")
            filler = node.state / "filler"
            with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
                while file.write(bytes(1 << 20)):
                    pass
            self.last("a failed write", lambda: node.count("No space left") > errors)
            is_killed = self.rng.random() < 0.7 or not self.service.is_standalone
            if is_killed:
                node.stop(signal.SIGKILL, has_full_disk=True)
            filler.unlink()
            if is_killed:
                self.restart(node)
            node.may_exit = False

    def burst(self):
        servers = ",".join(f"{node.host.address}:{CLIENT_PORT}" for node in self.service.nodes)
        command = ["nice", "-n", "15", self.service.program, "bench", "--server", servers, "--quiet", "--wire=extended"]
        command += [f"--duration={self.seconds:.0f}", "--connections=8", "--window=64", f"--lease={LEASES[0]}"]

        def has_loaded():
            output = subprocess.run(command, env=self.service.client_environment(), capture_output=True, check=False)
            if output.returncode == BENCH_VIOLATION:
                self.run.violate(f"the burst saw a violation: {output.stderr.decode()}")
            elif output.returncode:
                raise Failure(output.stderr.decode().strip())
            return True

        with LOCKS["burst"], self.active("a burst of acquires"):
            eventually("a grant in the burst", has_loaded)

    def clock_step(self):
        """Steps the wall clock forward, and then back. An earlier time would invalidate the certificates."""
        node = self.node()
        step = self.rng.choice((300, 86_400, 30 * 86_400))

        def offset():
            date = email.utils.parsedate_to_datetime(node.request("/livez").headers["Date"])
            return date.timestamp() - time.time()

        with LOCKS[node, "clock"], self.active(f"the wall clock of {node.name} is {step} s ahead"):
            replace_file(node.clock_offset, f"+{step}")
            self.last("the step", lambda: offset() > step / 2)
            replace_file(node.clock_offset, "+0")

    def transfer(self):
        def has_transferred():
            old = self.service.leader()
            if old:
                old.ask("/api/cluster", {"change": {"transfer": {"to": None}}}, timeout=15)
            return old and self.service.leader() not in (old, None)

        with self.active("transfer the leadership"):
            eventually("a transfer", has_transferred, failure=Violation)

    def replace(self):
        """Follows the manual's runbook for a node that has lost its disk."""
        node = self.node()
        # Until the replacement is complete, the loss of another node's disk would be the loss of a quorum.
        with LOCKS["membership"], LOCKS[node], self.active(f"replace {node.name}", node):
            node.stop(signal.SIGKILL)
            sh("umount", node.state)
            old = node.id
            with self.service.files_lock:
                sh(self.service.program, "cluster", "issue", "--dir", self.service.files, "--replace", old)
            node.id = max(it.id for it in self.service.nodes) + 1
            node.prepare()
            node.start()
            eventually(
                f"the replacement of {node.name}", lambda: self.advance_replacement(node, old), failure=Violation
            )

    def advance_replacement(self, node, old):
        leader = self.service.leader()
        if not leader:
            return False
        admin = ["--admin", f"{leader.host.address}:5226", "--tls-ca", self.service.ca]
        admin += ["--admin-token-file", self.service.files / "client/admin.token"]
        members = leader.ask("/api/cluster", timeout=15)["members"]
        is_voter = {member["id"]: member["is_voter"] for member in members}
        if old in is_voter:
            sh(self.service.program, "cluster", "replace", "--yes", old, node.id, *admin)
        elif node.id not in is_voter:
            sh(self.service.program, "cluster", "add", "--yes", node.id, f"{node.host.address}:5227", *admin)
        elif not is_voter[node.id]:
            sh(self.service.program, "cluster", "promote", "--yes", node.id, *admin)
        return is_voter.get(node.id) and old not in is_voter

    def rotate_credentials(self):
        """Follows the manual's rotation of the secret, and renews the certificates."""
        service = self.service

        def reload_all():
            for node in service.nodes:
                with LOCKS[node]:
                    node.reload()

        with LOCKS["membership"], LOCKS["burst"], self.active(ROTATION):
            old = service.secret
            certificate = eventually("a certificate", service.nodes[0].certificate)
            service.secret = secrets.token_hex(16)
            service.accept(old, service.secret)
            with service.files_lock, contextlib.ExitStack() as stack:
                for node in service.nodes:
                    stack.enter_context(LOCKS[node])
                sh(service.program, "cluster", "renew", "--dir", service.files)
            reload_all()
            replace_file(service.secret_file, service.secret)
            service.accept(service.secret)
            reload_all()

            def is_refused():
                response = service.nodes[0].request("/v1/watch", {"key": "a"}, port=HTTP_PORT, token=old)
                return response.status == http.HTTPStatus.UNAUTHORIZED

            eventually("the refusal of the old secret", is_refused, failure=Violation)
            eventually("a new certificate", lambda: service.nodes[0].certificate() != certificate, failure=Violation)

    def graceful_restart(self, node=None):
        """Restarts a node with the binary under test, which upgrades one that ran the last release."""
        node = node or self.node()
        verb = "restart" if node.program == self.service.program else "upgrade"
        with LOCKS[node], self.active(f"{verb} {node.name}", node):
            node.stop(signal.SIGTERM)
            node.program = self.service.program
            self.restart(node)

    def break_hold(self):
        """Breaks a hold that has lasted for a while, as an operator would."""

        def has_broken():
            node = self.rng.choice(self.service.nodes)
            holds = [it for it in node.ask("/api/locks?order=key")["locks"] if it["key"] in KEYS]
            if not (old := [hold for hold in holds if hold["held_seconds"] > 0.5]):
                return False
            hold = self.rng.choice(old)
            attempt = {"token": hold["token"], "began": self.run.recorder.now(), "ended": None}
            try:
                node.ask(f"/api/locks/{hold['key']}/break", {"token": hold["token"]})
                attempt["ended"] = self.run.recorder.now()
            finally:
                self.run.recorder.record("break", **attempt)
            return True

        with self.active("break a hold"):
            eventually("a hold to break", has_broken)

    def kill_client(self):
        worker = self.worker()
        with self.holding(worker), self.active(f"kill {worker.name}", worker):
            if worker.kill() != -signal.SIGKILL:
                raise Failure(f"{worker.name} had exited before it was killed")
            worker.start()

    def kill_run(self):
        """Kills only the `ticketing run` processes, whose monitors must then stop the work."""
        worker = next(it for it in self.run.workers if it.name == "cli")

        def killed():
            calls = list(self.run.recorder.calls.values())
            return sum(call["client"] == worker.number and call.get("result") == "killed" for call in calls)

        def has_killed(before):
            for child in worker.children():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(child, signal.SIGKILL)
            return killed() > before

        with self.holding(worker), self.active("kill each `ticketing run`", worker):
            eventually("a killed call", functools.partial(has_killed, killed()))

    def freeze_client(self):
        worker = self.worker()
        with self.holding(worker), self.active(f"freeze {worker.name}", worker):
            worker.host.signal_all(signal.SIGSTOP)
            self.last("the freeze", lambda: is_stopped(worker.process.pid))
            worker.host.signal_all(signal.SIGCONT)
            # Let it record the pause before another fault can kill it.
            time.sleep(1)

    def starve_client(self):
        """Lets the client run only for moments, as a CPU quota does."""
        worker = self.worker()
        with self.holding(worker), self.active(f"starve {worker.name}", worker):
            pauses = self.run.recorder.pauses[worker.number]
            end = time.monotonic() + self.seconds
            while time.monotonic() < end:
                worker.host.signal_all(signal.SIGSTOP)
                time.sleep(self.rng.uniform(0.1, 1.5))
                worker.host.signal_all(signal.SIGCONT)
                time.sleep(self.rng.uniform(0.002, 0.03))
            time.sleep(1)
            eventually("a recorded pause", lambda: self.run.recorder.pauses[worker.number] > pauses)

    def isolate_clients(self):
        """Cuts off several clients for longer than a lease, and blocks the logs of some."""
        workers = sorted(self.rng.sample(self.run.workers, 3), key=lambda worker: worker.number)
        is_log_blocked = self.rng.random() < 0.5
        name = f"isolate {', '.join(it.name for it in workers)}{', with blocked logs' if is_log_blocked else ''}"
        with contextlib.ExitStack() as stack:
            stack.enter_context(self.holding(*workers))
            stack.enter_context(self.active(name, *workers))
            counters = [stack.enter_context(worker.host.dropping("isolation")) for worker in workers]
            for worker in workers if is_log_blocked else []:
                stack.enter_context(worker.blocked_log())
            self.seconds = max(self.seconds, max(LEASES))
            self.last("a dropped packet", lambda: all(dropped() for dropped in counters))


def is_stopped(process):
    return Path(f"/proc/{process}/stat").read_text().rpartition(") ")[2].startswith("T")


OF_CLUSTERS = (Injection.transfer, Injection.replace, Injection.kill_all)
OF_ALL = (
    Injection.kill,
    Injection.freeze,
    Injection.partition,
    Injection.one_way_partition,
    Injection.slow_link,
    Injection.slow_disk,
    Injection.full_disk,
    Injection.burst,
    Injection.clock_step,
    Injection.rotate_credentials,
    Injection.graceful_restart,
    Injection.break_hold,
    Injection.kill_client,
    Injection.kill_run,
    Injection.freeze_client,
    Injection.starve_client,
    Injection.isolate_clients,
)
