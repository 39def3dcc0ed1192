"""Derives from the faults what the service still owes its clients."""

import dataclasses
import itertools
import threading

from recorder import SECOND

from clients import LONG_LEASE, LONG_WAIT

# While a quorum is healthy, some client gets a grant within this many seconds, and every healthy client within the
# second figure.
ANY_GRANT = 10
EVERY_GRANT = 30
# Replaces the first figure for a gap that a slow link overlaps. Followers observe a new leader for 10 s or more, and
# a leader that they do not replace resigns only after 12 s.
ANY_GRANT_WITH_SLOW_LINK = 20
# Without faults, a call ends and its lock is free this many seconds after they are due.
PROMPTLY = 3
# Once all faults have ended, the service has this long to recover before it owes order and every renewal.
SETTLING = 5 * SECOND
# A client learns of a new secret from a refusal, which a slow or broken link can delay.
ROTATION_RETRIES = 30 * SECOND
ROTATION = "rotate the secret and the certificates"


@dataclasses.dataclass
class Fault:
    name: str
    began: int
    # The nodes and workers that are unhealthy meanwhile.
    victims: tuple
    ended: int = 0
    is_slow_link: bool = False


def victims(faults):
    return {victim for fault in faults for victim in fault.victims}


def has_quorum(nodes, faults):
    return len(set(nodes) - victims(faults)) > len(nodes) // 2


class Timeline:
    def __init__(self, recorder):
        self.recorder = recorder
        self.faults = []
        self.gateways = []
        self.lock = threading.Lock()

    def begin(self, name, victims, began=None):
        fault = Fault(name, began or self.recorder.now(), tuple(victims))
        with self.lock:
            self.faults.append(fault)
        return fault

    def has_quorum_now(self, nodes):
        return has_quorum(nodes, [fault for fault in self.faults if not fault.ended])

    def allowed_gap(self, began):
        """Returns the seconds that a current gap between grants may last."""
        is_slow = any(fault.is_slow_link and (not fault.ended or fault.ended > began) for fault in self.faults)
        return ANY_GRANT_WITH_SLOW_LINK if is_slow else ANY_GRANT

    def set_gateway(self, worker, node):
        self.gateways.append((self.recorder.now(), worker, node))

    def is_rotating(self, began, ended):
        """Returns whether a request in this time may have had a secret that was just revoked."""
        rotations = [fault for fault in self.faults if fault.name == ROTATION]
        return any(fault.began < ended and began < (fault.ended or ended) + ROTATION_RETRIES for fault in rotations)

    def periods(self, start, end, holds):
        """Returns the longest periods for which `holds` is true of the time and the active faults."""
        edges = {start, end, *(at for fault in self.faults for at in (fault.began, fault.ended) if start < at < end)}
        found = []
        for began, ended in itertools.pairwise(sorted(edges)):
            active = [fault for fault in self.faults if fault.began <= began < (fault.ended or end)]
            if not holds(began, active):
                continue
            if found and found[-1][1] == began:
                found[-1][1] = ended
            else:
                found.append([began, ended])
        return found

    def record(self, start, end, nodes, workers):
        def is_served(worker, at, active):
            gateway = [node for since, owner, node in self.gateways if owner is worker and since <= at][-1]
            return has_quorum(nodes, active) and not {worker, gateway} & victims(active)

        def promise(holds, client=None, delay=0, **terms):
            for began, ended in self.periods(start, end, holds):
                if began + delay < ended:
                    self.recorder.record("promise", client=client, began=began + delay, ended=ended, **terms)

        for fault in self.faults:
            # After an interrupt, a fault can begin after the end of the run.
            ended = max(fault.began, fault.ended or end)
            self.recorder.record("fault", name=fault.name, began=fault.began, ended=ended)
            if fault.is_slow_link:
                self.recorder.record(
                    "slow_link", began=fault.began, ended=ended, grants_within=ANY_GRANT_WITH_SLOW_LINK
                )
        promise(lambda at, active: any(is_served(it, at, active) for it in workers), of="grants", within=ANY_GRANT)
        for worker in workers:

            def serves(at, active, worker=worker):
                return is_served(worker, at, active)

            promise(serves, worker.number, of="grants", within=EVERY_GRANT)
            promise(serves, worker.number, of="renewal", min_lease=LONG_LEASE)
            promise(serves, worker.number, of="free_keys", min_wait=LONG_WAIT)
        promise(lambda _, active: not victims(active), delay=SETTLING, of="renewal", min_lease=0)
        promise(lambda _, active: not victims(active), delay=SETTLING, of="release", within=PROMPTLY)
        promise(lambda _, active: not active, delay=SETTLING, of="order")
        promise(lambda _, active: not active, delay=SETTLING, of="free_keys", min_wait=0)
        promise(lambda _, active: not active, delay=SETTLING, of="answers", within=PROMPTLY)
