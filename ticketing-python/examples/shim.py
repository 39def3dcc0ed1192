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
    "max_hold_ms": "max_hold",
}
OPTIONS = {"try": "unless_full", "label": "label", "auto_renew": "auto_renew", "limit": "limit", "shared": "shared"}


def result_name(error: AcquireError) -> str:
    if isinstance(error, Timeout):
        return "timeout"
    return re.sub("(?!^)([A-Z])", r"_\1", type(error).__name__).lower()


class Shim:
    """Runs the conformance suite's commands against a client."""

    def __init__(self) -> None:
        self.client: AsyncClient
        self.calls: dict[int, asyncio.Task[None]] = {}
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

    def do_require(self, command: dict[str, Any]) -> None:
        if command["feature"] not in ("extension", "sharing"):
            os._exit(89)
        self.answer(command, "supported")

    def do_acquire(self, command: dict[str, Any]) -> None:
        self.calls[command["id"]] = self.begin(self.acquire(command))

    async def acquire(self, command: dict[str, Any]) -> None:
        terms = {name: command[given] / 1000 for given, name in TERMS.items() if given in command}
        terms["auto_renew"] = False
        terms.update({name: command[given] for given, name in OPTIONS.items() if given in command})
        try:
            ticket = await self.client.acquire(command["keys" if "keys" in command else "key"], **terms)
        except AcquireError as error:
            details: dict[str, object] = {"certain": error.is_certain}
            if isinstance(error, UnsupportedDuration):
                details.update(field=error.field, max_ms=error.most * 1000)
            if isinstance(error, InvalidKey):
                details.update(rule=error.rule, bytes=error.length)
            self.answer(command, result_name(error), **details)
            return
        self.tickets[command["id"]] = ticket
        remaining = int(ticket.remaining() * 1000)
        self.answer(command, "ticket", token=str(ticket.token), slot=ticket.slot, remaining_ms=remaining, certain=True)
        if command.get("auto_renew"):
            ticket.on_lost(lambda loss: self.answer(command, "lost", reason=loss.value))

    def do_remaining(self, command: dict[str, Any]) -> None:
        self.answer(command, "remaining", remaining_ms=int(self.tickets[command["of"]].remaining() * 1000))

    def do_watch(self, command: dict[str, Any]) -> None:
        self.calls[command["id"]] = self.begin(self.watch(command))

    async def watch(self, command: dict[str, Any]) -> None:
        try:
            async with self.client.watch(command["key"]) as states:
                async for state in states:
                    holders = [
                        {"token": str(holder.token), "slot": holder.slot, "limit": holder.limit, "label": holder.label}
                        for holder in state.holders
                    ]
                    self.answer(command, "holders", holders=holders, waiting=state.waiting)
        except AcquireError as error:
            self.answer(command, result_name(error))

    def do_release(self, command: dict[str, Any]) -> None:
        releasing = self.tickets.pop(command["of"]).release()

        def tell(done: asyncio.Future[Released]) -> None:
            # A release that the server refuses raises an error.
            outcome = Released.UNCONFIRMED if done.exception() else done.result()
            # The shim protocol does not distinguish OVER from NOT_HELD.
            result = Released.NOT_HELD if outcome is Released.OVER else outcome
            self.answer(command, result.value, certain=outcome.is_certain)

        releasing.add_done_callback(tell)

    def do_drop(self, command: dict[str, Any]) -> None:
        self.tickets.pop(command["of"]).drop()
        self.answer(command, "dropped")

    def do_cancel(self, command: dict[str, Any]) -> None:
        self.calls[command["of"]].cancel()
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
