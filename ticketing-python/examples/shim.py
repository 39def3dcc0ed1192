"""Conformance shim for this package: reads commands from stdin and writes responses to stdout.

    ticketing-conformance client -- python3 ticketing-python/examples/shim.py

To test your own client, keep `Shim` and replace `AsyncClient`. Exit with code 89 for a feature that your client
does not support; the suite then reports the case as not run.
"""

from __future__ import annotations

import asyncio
import json
import os
import re
import ssl
import sys
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent.parent / "src"))

from ticketing_client import (
    AcquireError,
    AsyncClient,
    AsyncTicket,
    InvalidKey,
    Released,
    Timeout,
    UnsupportedDuration,
)

TERMS = {
    "wait_ms": "wait",
    "lease_ms": "lease",
    "response_grace_ms": "response_grace",
    "min_work_budget_ms": "min_work_budget",
}


class Shim:
    """Runs the conformance suite's commands against a client."""

    def __init__(self) -> None:
        self.client: AsyncClient
        self.acquires: dict[int, asyncio.Task[None]] = {}
        self.tickets: dict[int, AsyncTicket] = {}
        self.tasks: set[asyncio.Task[None]] = set()

    def execute(self, command: dict[str, Any]) -> None:
        method = getattr(self, "do_" + command["do"], None)
        if method is None:
            os._exit(89)
        method(command)

    @staticmethod
    def answer(command: dict[str, Any], result: str, **details: object) -> None:
        print(json.dumps({"id": command["id"], "result": result, **details}), flush=True)

    def begin(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(coroutine)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    def do_open(self, command: dict[str, Any]) -> None:
        self.client = AsyncClient(
            *command["addresses"],
            secret=command.get("secret", ""),
            max_in_flight=command.get("max_in_flight", 1024),
            first_owner=int(command.get("first_owner", 1)),
            tls=ssl.create_default_context(cadata=command["ca"]) if "ca" in command else False,
        )
        self.answer(command, "opened")

    def do_acquire(self, command: dict[str, Any]) -> None:
        self.acquires[command["id"]] = self.begin(self.acquire(command))

    async def acquire(self, command: dict[str, Any]) -> None:
        terms = {name: command[given] / 1000 for given, name in TERMS.items() if given in command}
        try:
            ticket = await self.client.acquire(command["key"], unless_full=command.get("try", False), **terms)
        except AcquireError as error:
            details: dict[str, object] = {"certain": error.is_certain}
            if isinstance(error, UnsupportedDuration):
                details.update(field=error.field, max_ms=error.most * 1000)
            if isinstance(error, InvalidKey):
                details.update(rule=error.rule, bytes=error.length)
            name = re.sub("(?!^)([A-Z])", r"_\1", type(error).__name__).lower()
            self.answer(command, "timeout" if isinstance(error, Timeout) else name, **details)
            return
        self.tickets[command["id"]] = ticket
        remaining = int(ticket.remaining() * 1000)
        self.answer(command, "ticket", token=str(ticket.token), remaining_ms=remaining, certain=True)

    def do_release(self, command: dict[str, Any]) -> None:
        releasing = self.tickets.pop(command["of"]).release()

        def tell(done: asyncio.Future[Released]) -> None:
            outcome = done.result()
            # The shim protocol does not distinguish OVER from NOT_HELD.
            result = Released.NOT_HELD if outcome is Released.OVER else outcome
            self.answer(command, result.value, certain=outcome.is_certain)

        releasing.add_done_callback(tell)

    def do_drop(self, command: dict[str, Any]) -> None:
        self.tickets.pop(command["of"]).drop()
        self.answer(command, "dropped")

    def do_cancel(self, command: dict[str, Any]) -> None:
        self.acquires[command["of"]].cancel()
        self.answer(command, "cancelled")

    def do_close(self, command: dict[str, Any]) -> None:
        async def close() -> None:
            await self.client.close()
            self.answer(command, "closed")

        self.begin(close())


async def main() -> None:
    shim = Shim()
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        shim.execute(json.loads(line))
        # Yield so that tasks run up to their first await in command order.
        await asyncio.sleep(0)
    os._exit(0)  # the suite closed stdin


if __name__ == "__main__":
    asyncio.run(main())
