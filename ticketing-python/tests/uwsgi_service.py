"""A WSGI application with a module-level client. `BEFORE_FORK` selects what the master does with it."""

import asyncio
import os

from support import TERMS

from ticketing_client import AsyncClient, Client


async def use_asyncio():
    global async_client
    async_client = AsyncClient.from_env()
    async with async_client.acquire("startup", **TERMS):
        pass


client = Client.from_env()
kept = {
    "nothing": lambda: None,
    "release": lambda: client.acquire("startup", **TERMS).release(),
    "drop": lambda: client.acquire("startup", **TERMS).drop(),
    "renew": lambda: client.acquire("master", auto_renew=True, **{**TERMS, "lease": 30}),
    "asyncio": lambda: asyncio.run(use_asyncio()),
}[os.environ["BEFORE_FORK"]]()


def application(_, start_response):
    with client.acquire("k", **TERMS):
        start_response("200 OK", [])
    return [str(os.getpid()).encode()]
