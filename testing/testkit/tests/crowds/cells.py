"""The cells of the sweep, and what each must serve."""

import itertools
from pathlib import Path
from typing import NamedTuple

# The memory of each server, in MiB.
HOSTS = {"mio16": 16, "standalone32": 32, "standalone64": 64, "leader128": 128, "follower128": 128}
# The hosts in the manual's table of sizes. The sweep omits the larger ones.
SIZED_HOSTS = {"mio16": 16} | {f"standalone{mib}": mib for mib in (32, 64, 128, 256, 512)}
TRANSPORTS = ("tcp", "http", "https")
CROWDS = ("wait", "try", "idle")
VOLLEYS = ("wait_volley", "try_volley")
HTTP_CROWDS = (*CROWDS, "bulky", *VOLLEYS)
# The last three take locks until the server refuses one: `full` and `exhausted` before the crowd, and `rising` while it
# is there. `exhausted` also fills the table of finished request ids with refused acquires.
FILLS = ("empty", "half", "full", "exhausted", "rising")
LARGEST = 9000
# Version 2 of cgroups is charged more for each socket.
HTTP_WAITERS_IN_64_MIB = 2000 if ":memory:" in Path("/proc/self/cgroup").read_text() else 1650


class Cell(NamedTuple):
    host: str
    transport: str
    crowd: str
    size: int
    fill: str

    @classmethod
    def parse(cls, name):
        host, transport, crowd, size, fill = name.split("-")
        crowds = CROWDS if transport == "tcp" else (*HTTP_CROWDS, "pulse")
        if host not in HOSTS or transport not in transports(host) or crowd not in crowds or fill not in FILLS:
            raise ValueError(name)
        return cls(host, transport, crowd, int(size), fill)

    def __str__(self):
        return "-".join(map(str, self))

    @property
    def mib(self):
        return (HOSTS | SIZED_HOSTS)[self.host]

    @property
    def is_cluster(self):
        return self.host in ("leader128", "follower128")

    @property
    def is_http(self):
        return self.transport != "tcp"

    @property
    def half_fill(self):
        return self.mib * (600 if self.is_cluster else 2500)

    @property
    def is_beyond_accept_queue_limit(self):
        """Whether the crowd can delay a TLS handshake for longer than the reconnecting holder's two attempts.

        A full server has up to 256 connections, and so closes up to 1,024 silent ones per second after 3.25 s.
        """
        return (self.transport, self.crowd, self.fill) == ("https", "idle", "full") and self.size > 1536

    @property
    def fits(self):
        """Whether the whole crowd must be served."""
        if self.fill != "empty" or self.crowd == "idle":
            return False
        if self.crowd == "bulky":
            return True
        if self.crowd in VOLLEYS:
            return self.size <= 4 * self.mib
        if (self.transport, self.crowd) == ("https", "wait"):
            return self.size <= 12 * self.mib
        if (self.host, self.transport) == ("standalone64", "http"):
            return self.size <= HTTP_WAITERS_IN_64_MIB
        return self.size <= sizes(self.host, self.transport)[0]


def transports(host):
    """`ticketing-mio` has no HTTP API, and a follower redirects TCP clients."""
    return {"mio16": ("tcp",), "follower128": ("http", "https")}.get(host, TRANSPORTS)


def sizes(host, transport):
    smallest = 24 * min((HOSTS | SIZED_HOSTS)[host], 64)
    if transport == "tcp":
        smallest = 960 if host == "mio16" else 2 * smallest
    return [min(LARGEST, smallest * factor) for factor in (1, 2, 4)]


def sweep():
    yield Cell("standalone64", "http", "wait", 2000, "empty")
    yield Cell("standalone32", "https", "wait", 768, "full")
    yield Cell("standalone32", "https", "idle", 1536, "full")
    for transport, fill in itertools.product(("http", "https"), ("empty", "half")):
        yield Cell("standalone32", transport, "bulky", LARGEST, fill)
    for transport, crowd, fill in itertools.product(("http", "https"), HTTP_CROWDS, ("full", "rising")):
        yield Cell("standalone32", transport, crowd, 3072, fill)
    for transport, crowd, size in itertools.product(("http", "https"), VOLLEYS, (128, 384, 1536)):
        yield Cell("standalone32", transport, crowd, size, "empty")
    for transport, crowd in itertools.product(("http", "https"), ("wait", "pulse", *VOLLEYS)):
        yield Cell("standalone32", transport, crowd, 240, "exhausted")
    for host in HOSTS:
        for transport in transports(host):
            for crowd, size, fill in itertools.product(CROWDS, sizes(host, transport), ("empty", "half")):
                yield Cell(host, transport, crowd, size, fill)
