"""Hosts with their own network namespaces, on a bridge that only this run can reach."""

import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path

# The address of the run itself, and of the proxies.
GATEWAY = "10.0.0.254"
# A namespace inherits the machine's congestion control, and BBR hides some faults of a lossy or saturated link.
USE_CUBIC = ["ip", "route", "change", "10.0.0.0/24", "congctl", "cubic", "dev"]
PATIENCE = 120


class Failure(Exception):
    """The run could not do what it planned."""


class Violation(Failure):
    """The product did not do what it promises, and the run cannot continue."""


def sh(*command):
    result = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)
    if result.returncode:
        raise Failure(f"{' '.join(map(str, command))} exited with {result.returncode}: {result.stderr.strip()}")
    return result.stdout


def eventually(what, condition, patience=PATIENCE, failure=Failure):
    """Returns the first true result of `condition`, which may fail meanwhile."""
    deadline = time.monotonic() + patience
    cause = ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except (OSError, Failure) as error:
            cause = f" ({error})"
        time.sleep(0.2)
    raise failure(f"waited {patience} s for {what}{cause}")


def create_network():
    sh("mount", "-t", "tmpfs", "tmpfs", "/run")
    sh("ip", "link", "set", "lo", "up")
    sh("ip", "link", "add", "bridge0", "type", "bridge")
    sh("ip", "address", "add", f"{GATEWAY}/24", "dev", "bridge0")
    sh("ip", "link", "set", "bridge0", "up")
    sh(*USE_CUBIC, "bridge0")


class Host:
    def __init__(self, number):
        self.name = f"host{number}"
        self.address = f"10.0.0.{number}"
        self.prefix = ["nsenter", f"--net=/run/netns/{self.name}"]
        sh("ip", "netns", "add", self.name)
        sh("ip", "link", "add", self.name, "type", "veth", "peer", "name", "eth0", "netns", self.name)
        sh("ip", "link", "set", self.name, "master", "bridge0", "up")
        self.sh("ip", "address", "add", f"{self.address}/24", "dev", "eth0")
        self.sh("ip", "link", "set", "eth0", "up")
        self.sh(*USE_CUBIC, "eth0")
        self.sh("ip", "link", "set", "lo", "up")

    def sh(self, *command):
        return sh(*self.prefix, *command)

    def processes(self):
        namespace = Path("/run/netns", self.name).stat().st_ino
        found = []
        for path in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if (path / "ns/net").stat().st_ino == namespace:
                    found.append(int(path.name))
        return found

    def signal_all(self, number):
        """Signals every process, including those that start meanwhile."""
        signalled = set()
        while processes := set(self.processes()) - signalled:
            signalled |= processes
            for process in processes:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, number)
            if number == signal.SIGCONT:
                return

    @contextlib.contextmanager
    def dropping(self, name, *match):
        """Drops the incoming packets that match. Yields a function that counts them."""

        def dropped():
            rules = self.sh("iptables", "-w", "-nvxL", "INPUT").splitlines()
            return sum(int(rule.split()[0]) for rule in rules if f"/* {name} */" in rule)

        rule = ["INPUT", "-i", "eth0", *match, "-m", "comment", "--comment", name, "-j", "DROP"]
        self.sh("iptables", "-w", "-A", *rule)
        try:
            yield dropped
        finally:
            self.sh("iptables", "-w", "-D", *rule)

    @contextlib.contextmanager
    def throttled(self, kilobits):
        """Limits both directions, with a queue of up to 400 ms. Yields a function that counts the delays."""
        limit = ["root", "tbf", "rate", f"{kilobits}kbit", "burst", "2k", "latency", "400ms"]
        sh("tc", "qdisc", "add", "dev", self.name, *limit)
        self.sh("tc", "qdisc", "add", "dev", "eth0", *limit)
        try:
            yield lambda: "overlimits 0 " not in sh("tc", "-s", "qdisc", "show", "dev", self.name)
        finally:
            sh("tc", "qdisc", "delete", "dev", self.name, "root")
            self.sh("tc", "qdisc", "delete", "dev", "eth0", "root")
