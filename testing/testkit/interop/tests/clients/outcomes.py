"""The Python package `ticketing` 0.3.0 against the server at an address: `outcomes.py ADDRESS SECRET WRONG_SECRET [CA]`."""

import asyncio
import multiprocessing
import sys
import threading
import time

from saro_ticketing import TicketBroker, TicketError

LEASE = 250
PATIENCE = 60
FOR_EVER = 0

address, secret, wrong, *authority = sys.argv[1:]
tls = authority[0] if authority else None


def expect_timeout(error):
    assert error.kind == "timeout", error


def work(alone):
    broker = TicketBroker([address], token=secret, tls=tls)
    for _ in range(5):
        held = broker.acquire_sync("forked", FOR_EVER, LEASE)
        assert alone.acquire(block=False), "two are at work"
        time.sleep(0.02)
        alone.release()
        assert held.release_sync()


def forked():
    """Processes that were forked behind the import have the same owners."""
    fork = multiprocessing.get_context("fork")
    alone = fork.Lock()
    workers = [fork.Process(target=work, args=(alone,), daemon=True) for _ in range(3)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join(PATIENCE)
        assert worker.exitcode == 0, worker


def blocking():
    broker = TicketBroker([address], token=secret, tls=tls)
    assert broker.wait_ready_sync(PATIENCE)
    held = broker.acquire_sync("sync", PATIENCE, LEASE)
    try:
        broker.acquire_sync("sync", 1, LEASE)
        raise AssertionError("granted twice")
    except TicketError as error:
        expect_timeout(error)

    tokens = []
    waiting = threading.Thread(target=lambda: tokens.append(broker.acquire_sync("sync", FOR_EVER, LEASE)))
    waiting.start()
    assert held.release_sync()
    waiting.join(PATIENCE)
    with tokens[0] as ticket:
        assert ticket.token > held.token
    brief = broker.acquire_sync("sync", PATIENCE, 1)
    assert broker.acquire_sync("sync", PATIENCE, LEASE).release_sync()
    assert not brief.release_sync()


async def awaiting():
    broker = TicketBroker([address], token=secret, tls=tls)
    assert await broker.wait_ready(PATIENCE)
    held = await broker.acquire("async", PATIENCE, LEASE)
    try:
        await broker.acquire("async", 1, LEASE)
        raise AssertionError("granted twice")
    except TicketError as error:
        expect_timeout(error)
    waiting = asyncio.create_task(broker.acquire("async", FOR_EVER, LEASE))
    assert await held.release()
    async with await asyncio.wait_for(waiting, PATIENCE) as ticket:
        assert ticket.token > held.token
    # What was given up is given back by `close`, in the background.
    (await broker.acquire("async", PATIENCE, LEASE)).close()
    assert await (await broker.acquire("async", PATIENCE, LEASE)).release()

    try:
        await TicketBroker([address], token=wrong, tls=tls).acquire("async", 1, LEASE)
        raise AssertionError("a wrong secret is taken")
    except TicketError as error:
        expect_timeout(error)


forked()
blocking()
asyncio.run(awaiting())
