"""Records when this machine, and not an injected fault, keeps the nodes from running."""

import contextlib
from pathlib import Path

from recorder import SECOND

# A node is unhealthy in an interval for which one of its threads waited this share of the time for a CPU.
STARVED = 0.7
# A run in which nodes are unhealthy for this share of the time has checked too little.
TOO_BUSY = 0.25


def cpu_waits(node):
    """Returns the nanoseconds for which each thread has been runnable without running."""
    waits = {}
    with contextlib.suppress(OSError):
        for path in Path(f"/proc/{node.process.pid}/task").glob("*/schedstat"):
            waits[path] = int(path.read_text().split()[1])
    return waits


class Machine:
    def __init__(self, run):
        self.run = run
        self.starved = 0

    def watch(self):
        nodes = self.run.service.nodes
        before = {}
        last = None
        began = self.run.recorder.now()
        while not self.run.stopping.wait(1):
            waits = {node: cpu_waits(node) for node in nodes}
            ended = self.run.recorder.now()
            length = ended - began
            starved = [node for node in nodes if longest_wait(before.get(node, {}), waits[node]) > STARVED * length]
            # The whole machine has paused.
            if length > 2 * SECOND:
                starved = nodes
            if starved:
                name = f"the machine starves {', '.join(node.name for node in starved)}"
                if not (last and last.name == name and last.ended == began):
                    self.run.note(name)
                    last = self.run.timeline.begin(name, starved, began)
                last.ended = ended
                self.starved += length
            before = waits
            began = ended

    def summary(self):
        return f"nodes lacked a CPU for {self.starved / SECOND:.0f} s"

    def complaints(self, duration):
        return [f"the machine is too busy: {self.summary()}"] if self.starved > TOO_BUSY * duration else []


def longest_wait(before, after):
    return max((after[thread] - before[thread] for thread in before.keys() & after.keys()), default=0)
