"""Drives a library through its conformance shim (conformance/HTTP.md), against a real deployment."""

from __future__ import annotations

import collections
import itertools
import json
import queue
import subprocess
import threading
from typing import IO, Any

from deployment import TIMEOUT, Deployment


class Shim:
    def __init__(self, site: Deployment, command: list[str], log: IO[str] | None = None, **settings: object) -> None:
        self.process = site.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, bufsize=1)
        )
        self.writing = threading.Lock()
        self.ids = itertools.count(1)
        self.responses: dict[int, queue.Queue[Any]] = collections.defaultdict(queue.Queue)
        reader = threading.Thread(target=self.read)
        reader.start()
        site.callback(reader.join)
        site.callback(self.process.kill)
        self.expect(self.start("open", **settings), "opened")

    def read(self) -> None:
        assert self.process.stdout
        for response in map(json.loads, self.process.stdout):
            self.responses[response["id"]].put(response)

    def start(self, operation: str, inbox: queue.Queue[Any] | None = None, **fields: object) -> int:
        """Sends a command and returns its id. Commands may share an `inbox` for their responses."""
        number = next(self.ids)
        self.responses[number] = inbox or queue.Queue()
        with self.writing:
            print(json.dumps({"do": operation, "id": number, **fields}), file=self.process.stdin)
        return number

    def expect(self, number: int, result: str) -> Any:
        """Returns a command's next response, which must have this result."""
        response = self.responses[number].get(timeout=TIMEOUT)
        assert response["result"] == result, f"expected {result}, but got {response}"
        return response

    def start_acquire(self, **fields: object) -> int:
        return self.start("acquire", **{"wait_ms": 0, "lease_ms": 30_000, "min_work_budget_ms": 0, **fields})

    def acquire(self, result: str = "ticket", **fields: object) -> Any:
        return self.expect(self.start_acquire(**fields), result)

    def release(self, ticket: Any) -> None:
        self.expect(self.start("release", of=ticket["id"]), "released")
