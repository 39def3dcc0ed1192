"""What users do with the CLI, Python, HTTP and plain connections, and a count of what goes wrong for them."""

import asyncio
import base64
import contextlib
import fcntl
import hashlib
import http.client
import importlib
import itertools
import json
import os
import queue
import socket
import struct
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from deployment import HOST, eventually
from servers import HTTP, TIMEOUT, port

# Shorter than the default, so that a hold that is not renewed ends within a scenario.
LEASE = 15
# A try-lock may take this long.
TRY_SECONDS = 5
# A call overruns if it exceeds its wait by this much, which includes the response grace of 1 s.
SLACK = 2.5
LOSS_CODES = (79, 80)
REPLY_HEADERS = {b"A": 16, b"B": 8, b"T": 8}


class Users(contextlib.ExitStack):
    def __init__(self, servers):
        super().__init__()
        self.servers = servers
        self.library = importlib.import_module("ticketing_client")
        assert self.library.__file__.startswith(str(servers.subject)), f"imported {self.library.__file__}"
        self.counts = Counter()
        self.examples = {}
        self.mutex = threading.Lock()
        self.numbers = itertools.count()

    def count(self, kind, example, times=1):
        if times:
            with self.mutex:
                self.counts[kind] += times
                self.examples.setdefault(kind, str(example)[:300])

    def new_key(self):
        return f"order:{next(self.numbers):010}"

    @contextlib.contextmanager
    def call(self, wait):
        """Counts an overrun of `wait`, and the errors of the Python client."""
        start = time.monotonic()
        try:
            yield
        except self.library.LockLost as error:
            self.count("lost", repr(error))
        except self.library.TicketingError as error:
            self.count("refused", repr(error))
        seconds = time.monotonic() - start
        if seconds > wait + SLACK:
            self.count("overrun", f"{seconds:.1f} s with a wait of {wait} s")

    def spawn(self, *arguments):
        name = f"cli{next(self.numbers)}"
        process = self.servers.spawn(name, [self.servers.program, *arguments], **self.servers.client_variables)
        process.output = self.servers.dir / f"{name}.out"
        return process

    def finish(self, process, code=0):
        """Returns the output of a process that should exit with `code`."""
        process.wait(2 * TIMEOUT)
        lines = process.output.with_suffix(".log").read_text().splitlines()
        if process.returncode != code:
            self.count("exit", f"{process.returncode} instead of {code}: {' '.join(lines)}")
        if process.args[1] == "run":
            self.count("stderr", " ".join(lines), len(lines))
        return process.output.read_text()

    def cli(self, *arguments, code=0):
        return self.finish(self.spawn(*arguments), code)

    def new_job(self):
        self.cli("run", "--once=1", self.new_key(), "--", "true")

    def store_jobs(self, count):
        checkpoints = [{"key": f"job:{index}", "number": 1, "time": 1} for index in range(count)]
        (self.servers.dir / "jobs.json").write_text(json.dumps({"checkpoints": checkpoints}))
        self.cli("checkpoints", "import", "jobs.json")

    @contextlib.contextmanager
    def running_jobs(self, count):
        """Jobs that renew their locks during the block, and then record their success."""
        jobs = []
        with (self.servers.dir / "work").open("w") as work:
            fcntl.flock(work, fcntl.LOCK_EX)
            command = ["sh", "-c", "echo started; exec flock --shared work true"]
            while len(jobs) < count:
                jobs.append(self.spawn("run", "--once=1", f"--lease={LEASE}", self.new_key(), "--", *command))
                if len(jobs) % 10 == 0 or len(jobs) == count:
                    eventually(lambda: all(job.output.read_text() or job.poll() is not None for job in jobs[-10:]))
            yield
        for job in jobs:
            self.finish(job)
            if job.returncode in LOSS_CODES:
                self.count("lost", f"a job exited with {job.returncode}")

    def python(self):
        """Returns a connected client."""
        os.environ.update(self.servers.client_variables)
        client = self.enter_context(self.library.Client.from_env())
        client.acquire(self.new_key(), min_work_budget=0, wait=TIMEOUT).release()
        return client

    @contextlib.contextmanager
    def python_holds(self, count):
        """Holds that one client renews during the block."""
        client = self.python()
        tickets = []

        def acquire():
            with self.call(10):
                tickets.append(client.acquire(self.new_key(), min_work_budget=1, wait=10, lease=LEASE, auto_renew=True))

        repeat(acquire, count, per_second=100)
        yield
        for ticket in tickets:
            if ticket.loss:
                self.count("lost", ticket.loss)
            ticket.drop()

    def http_pool(self, size):
        """Returns a function that acquires over open connections, because debug builds are slow at TLS handshakes."""
        leader = self.servers.leader()
        idle = queue.SimpleQueue()
        for _ in range(size):
            connection = self.enter_context(contextlib.closing(self.servers.connect_http(leader)))
            # The server closes a connection that sends no first request.
            connection.request("GET", "/readyz")
            connection.getresponse().read()
            idle.put(connection)

        def acquire(wait=0):
            connection = idle.get(timeout=TIMEOUT)
            self.http_acquire(connection, wait)
            idle.put(connection)

        return acquire

    def post(self, connection, operation, **body):
        headers = {"Authorization": f"Bearer {self.servers.secret}"} if self.servers.secret else {}
        try:
            connection.request("POST", f"/v1/{operation}", json.dumps(body).encode(), headers)
            return json.load(connection.getresponse())
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            return {"error": repr(error)}

    def http_acquire(self, connection, wait):
        """Returns the fields that identify a new hold, or None."""
        hold = {"key": self.new_key(), "request_id": str(uuid.uuid4())}
        with self.call(max(wait, TRY_SECONDS)):
            response = self.post(connection, "acquire", wait=wait, **hold)
        if "token" not in response:
            self.count("refused", response)
            return None
        return {**hold, "token": response["token"]}

    def http_work(self, seconds):
        """Connects, acquires, works, renews and releases."""
        with contextlib.closing(self.servers.connect_http(1)) as connection:
            hold = self.http_acquire(connection, wait=10)
            if not hold:
                return
            time.sleep(seconds)
            renewal = self.post(connection, "renew", **hold)
            release = self.post(connection, "release", key=hold["key"], token=hold["token"])
        if release.get("released") is False:
            self.count("lost", renewal)
        elif "valid_for" not in renewal or "released" not in release:
            self.count("refused", [renewal, release])

    def http_burst(self, count):
        """Opens all connections, and then sends one acquire of the same key on each.

        Any response will do, because the waiters of such a burst need not all fit.
        """

        async def acquire(reader, writer):
            body = json.dumps({"key": "report", "wait": 3, "request_id": str(uuid.uuid4())})
            request = f"POST /v1/acquire HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: {len(body)}\r\n\r\n{body}"
            with contextlib.closing(writer):
                writer.write(request.encode())
                try:
                    await reader.readuntil(b"\r\n\r\n")
                except (OSError, EOFError) as error:
                    self.count("refused", f"no response: {error!r}")

        async def burst():
            streams = await asyncio.gather(*(asyncio.open_connection(HOST, port(1, HTTP)) for _ in range(count)))
            await asyncio.gather(*itertools.starmap(acquire, streams))

        asyncio.run(burst())

    def connect(self, node):
        """Returns an authenticated stream of the base protocol, or None."""
        try:
            connection = self.enter_context(socket.create_connection((HOST, port(node)), TIMEOUT))
            if self.servers.tls:
                connection = self.enter_context(self.servers.tls.wrap_socket(connection, server_hostname=HOST))
            stream = connection.makefile("rwb")
            greeting = stream.readline()
            if not greeting.startswith(b"sha256 "):
                raise ConnectionError(f"the greeting was {greeting}")
            digest = hashlib.sha256(self.servers.secret.encode() + greeting.split()[1]).digest()
            stream.write(base64.urlsafe_b64encode(digest).rstrip(b"=") + b"\n")
            stream.flush()
        except OSError as error:
            self.count("refused", f"a connection: {error!r}")
            return None
        return stream

    def take_locks(self, stream, count):
        """Takes locks that outlast the scenario."""
        for owner in range(1, count + 1):
            stream.write(b"A" + struct.pack(">BBQ", TIMEOUT, 250, owner) + self.new_key().encode() + b"\n")
        granted = 0
        with contextlib.suppress(OSError):
            stream.flush()
            for _ in range(count):
                # A cluster also sends notices that name its leader.
                while (op := stream.read(1)) == b"L":
                    stream.readline()
                stream.read(REPLY_HEADERS.get(op, 0))
                stream.readline()
                granted += op == b"A"
        self.count("refused", "a lock on a free key", count - granted)


@contextlib.contextmanager
def calling(action, count, per_second):
    """Starts calls at a fixed rate during the block, however long each takes, and then waits for them all."""

    def pace():
        start = time.monotonic()
        calls = []
        for index in range(count):
            time.sleep(max(0, start + index / per_second - time.monotonic()))
            calls.append(pool.submit(action))
        return calls

    with ThreadPoolExecutor(count + 1) as pool:
        pacer = pool.submit(pace)
        yield
        for call in pacer.result():
            call.result()


def repeat(action, count, per_second):
    with calling(action, count, per_second):
        pass
