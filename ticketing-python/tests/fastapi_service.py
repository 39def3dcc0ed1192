"""A FastAPI application whose generator dependency shares one lock between requests."""

import asyncio
import time
from collections import defaultdict
from typing import Annotated

from fastapi import Depends, FastAPI
from fastapi.responses import PlainTextResponse, StreamingResponse
from support import TERMS

from ticketing_client import Client, LockLost, Ticket

app = FastAPI()
client = Client.from_env()
lock = client.lock("k", **TERMS)
tickets, may_finish = {}, defaultdict(asyncio.Event)


def locked():
    with lock as ticket:
        yield ticket


@app.exception_handler(LockLost)
async def lost(_, error):
    return PlainTextResponse(str(error.token), 409)


@app.get("/work/{name}")
async def work(name: str, ticket: Annotated[Ticket, Depends(locked, scope="function")]):
    tickets[name] = ticket
    await may_finish[name].wait()
    return ticket.token


def export_lock():
    with client.acquire("export", min_work_budget=5, wait=20, max_hold=600) as ticket:
        yield ticket


@app.get("/export")
def export(ticket: Annotated[Ticket, Depends(export_lock)]):
    def rows():
        while ticket.remaining():
            yield "row\n"
            time.sleep(0.01)
        raise RuntimeError("the lock was lost")

    return StreamingResponse(rows())


@app.get("/token/{name}")
async def token(name: str):
    return tickets[name].token if name in tickets else 0


@app.get("/waiters")
async def waiters():
    return len(client._engine.broker._acquires)


@app.get("/expire/{name}")
async def expire(name: str):
    client.release("k", tickets[name].token)
    return 0


@app.get("/finish/{name}")
async def finish(name: str):
    may_finish[name].set()
    return 0
