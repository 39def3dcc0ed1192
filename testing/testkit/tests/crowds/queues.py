"""The cells in which a library's waiters overfill one queue, and then take the lock in turn."""

import itertools
import queue
import re
import threading
import time
from pathlib import Path
from typing import NamedTuple

import libraries
from cgroups import memory_cgroup, peak_mib, within
from deployment import ADMIN, ADMIN_HEADERS, HOST, HTTP, PROXY, SECRET, Deployment
from shim import Shim

# The nodes, the MiB of each, and their options. `failover200` loses its leader while the key is held.
HOSTS = {
    "standalone64": (1, 64, []),
    "standalone200": (1, 2048, ["--http-max-connections=200"]),
    "cluster200": (3, 2048, ["--http-max-connections=200"]),
    "failover200": (3, 2048, ["--http-max-connections=200"]),
}
ROUTES = ("direct", "nginx", "haproxy")
LIBRARIES = {"go": libraries.install_go, "java": libraries.install_java, "node": libraries.install_node}
# The holders and the waiters share this many clients. Many more processes would starve the proxy of CPU.
CLIENTS = 2
QUEUES = (
    "queue-standalone64-http-haproxy-go-2560",
    "queue-standalone64-https-nginx-go-2000",
    "queue-standalone200-http-direct-go-1200",
    "queue-standalone200-http-nginx-java-400",
    "queue-standalone200-https-haproxy-node-400",
    "queue-failover200-http-nginx-go-1200",
)
KEY = "report"
HOLDERS = 300
# The seconds in which the waiters arrive, for which the key then stays held, and for which they then take turns.
ARRIVAL, BLOCKED, TURNS = 8, 37, 45
MIN_GRANTS_PER_SECOND = 10
MAX_PAUSE = 2


class Queue(NamedTuple):
    host: str
    transport: str
    route: str
    library: str
    size: int

    @classmethod
    def parse(cls, name):
        _, host, transport, route, library, size = name.split("-")
        if host not in HOSTS or transport not in ("http", "https") or route not in ROUTES or library not in LIBRARIES:
            raise ValueError(name)
        return cls(host, transport, route, library, int(size))

    def __str__(self):
        return "-".join(map(str, ("queue", *self)))


class Site(Deployment):
    """Each node runs in its own cgroup."""

    proxy_connections = 9000

    def __init__(self, program, cell):
        super().__init__(tls=cell.transport == "https")
        self.program = str(program)
        self.size, self.mib, options = HOSTS[cell.host]
        self.options += options
        self.groups = []
        # Otherwise the cgroup that happens to read the code first pays for it.
        Path(program).read_bytes()

    def spawn(self, name, command, **variables):
        if command[0] == self.program:
            self.groups.append(self.enter_context(memory_cgroup(f"ticketing-queue-{HOST}-{name}", self.mib)))
            command = within(self.groups[-1]) + command
        return super().spawn(name, command, **variables)

    def proxy_config(self, *arguments):
        config = super().proxy_config(*arguments)
        return config if self.is_cluster else re.sub(rf".*:({HTTP + 2}|{HTTP + 3})\b.*\n", "", config)

    def open_route(self, route):
        """Starts the proxy, if there is one, and returns the settings of a client."""
        if route != "direct":
            start = self.start_nginx if route == "nginx" else self.start_haproxy
            start(tuned=True)
            return {"addresses": [f"http://{HOST}:{PROXY}"]}
        scheme = "https" if self.tls else "http"
        addresses = [f"{scheme}://{HOST}:{HTTP + node}" for node in self.nodes]
        return {"addresses": addresses} | ({"ca_file": str(self.dir / "ca.pem")} if self.tls else {})

    def refusals(self, node):
        connection = self.connect(ADMIN + node)
        self.callback(connection.close)
        connection.request("GET", "/metrics", headers=ADMIN_HEADERS)
        page = connection.getresponse().read()
        return int(re.search(rb'ticketing_http_responses_total{code="unavailable"} (\d+)', page)[1])


class Waiters:
    """Each waiter queues again after its turn, so the queue stays overfull.

    Waiters share threads, because thousands of threads that contend for Python's lock take every core for seconds.
    """

    def __init__(self, clients):
        self.grants = []
        self.failures = []
        self.busy = 0
        self.inboxes = {client: queue.Queue() for client in clients}
        self.retries = queue.Queue()
        threading.Thread(target=self.retry, daemon=True).start()
        for client in clients:
            threading.Thread(target=self.take_turns, args=(client,), daemon=True).start()

    def add(self, client):
        client.start_acquire(inbox=self.inboxes[client], key=KEY, wait_ms=3_600_000)

    def take_turns(self, client):
        inbox = self.inboxes[client]
        while True:
            response = inbox.get()
            if response["result"] == "ticket":
                self.grants.append(time.monotonic())
                client.start("release", inbox, of=response["id"])
            elif response["result"] == "released":
                self.add(client)
            elif response["result"] == "busy":
                # A server that is short of memory refuses new waiters.
                self.busy += 1
                self.retries.put((time.monotonic() + 1, client))
            else:
                self.failures.append(response)

    def retry(self):
        while True:
            due, client = self.retries.get()
            time.sleep(max(0, due - time.monotonic()))
            self.add(client)


def measure_queue(cell, program):
    """Returns a cell's figures and its faults. The waiters' threads last until the process exits."""
    with Site(program, cell) as site:
        install = LIBRARIES[cell.library]
        command = install(site.dir / "library", libraries.CLIENTS).shim
        site.start(site.size)
        settings = site.open_route(cell.route)
        log = site.enter_context((site.dir / "clients.log").open("w"))
        shims = [Shim(site, command, log, secret=SECRET, **settings) for _ in range(CLIENTS)]
        for shim in shims:
            # Keep the waiters' threads from writing to a shim that has been killed.
            site.callback(shim.writing.acquire)
        clients = itertools.cycle(shims)
        holders = [
            (client, client.acquire(key=f"own{index}", wait_ms=30_000, lease_ms=15_000))
            for index, client in zip(range(HOLDERS), clients)
        ]
        blocker = next(clients)
        blocking = blocker.acquire(key=KEY, wait_ms=30_000)
        waiters = Waiters(shims)
        for client in itertools.islice(clients, cell.size):
            waiters.add(client)
            time.sleep(ARRIVAL / cell.size)
        time.sleep(BLOCKED / 2)
        if cell.host == "failover200":
            site.stop(site.leader())
        time.sleep(BLOCKED / 2)
        earlier_refusals = sum(map(site.refusals, site.nodes))
        blocker.release(blocking)
        start = time.monotonic()
        time.sleep(TURNS)
        grants = sorted(waiters.grants)
        end = time.monotonic()
        assert all(node.poll() is None for node in site.nodes.values()), "a server died"
        assert all(shim.process.poll() is None for shim in shims), "a client died"

        rate = len(grants) / (end - start)
        pause = max(later - earlier for earlier, later in itertools.pairwise([start, *grants, end]))
        refusals = sum(map(site.refusals, site.nodes)) - earlier_refusals
        # The only further response to an acquire reports a loss.
        lost = sum(not client.responses[ticket["id"]].empty() for client, ticket in holders)
        faults = {
            f"{lost} holders lost their locks": lost,
            f"{len(waiters.failures)} waiters failed: {waiters.failures[:1]}": waiters.failures,
            "the queue was too slow": rate < MIN_GRANTS_PER_SECOND,
            "the lock idled": pause >= MAX_PAUSE,
            "the queue was not overfull": not refusals and not waiters.busy,
        }
        details = [f"peak {max(map(peak_mib, site.groups)):3} MiB", f"refused {refusals}", f"busy {waiters.busy}"]
        details += [f"{rate:.0f} grants/s", f"longest pause {pause:.2f} s"]
        return details, [fault for fault, has_occurred in faults.items() if has_occurred]
