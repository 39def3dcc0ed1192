"""The Python library's worker: `library.py blocking|asyncio`."""

import asyncio
import logging
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import ticketing_client as api
from common import emit, emit_state, plans, record_pauses, steps

ROLLBACK = 0.03
POOL = ThreadPoolExecutor(8)


class WorkFailed(Exception):
    pass


FAILURES = [
    (WorkFailed, "failed"),
    (asyncio.CancelledError, "cancelled"),
    (api.Unrecorded, "unrecorded"),
    (api.NotRun, "not_run"),
    (api.LockLost, "lost"),
    (api.Auth, "unauthorized"),
    (api.Indeterminate, "indeterminate"),
    (api.InsufficientLease, "late"),
    ((api.Timeout, api.Busy), "refused"),
]
STATUSES = {
    api.OnceStatus.RAN: "ok",
    api.OnceStatus.ALREADY_DONE: "already_done",
    api.OnceStatus.RUNNING_ELSEWHERE: "refused",
}


def start(client, plan, work):
    options = {"wait": plan.wait, "lease": plan.lease, "label": plan.id}
    if plan.kind == "lock":
        return client.with_lock(plan.keys, work, limit=plan.limit, **options)
    return client.once(plan.keys[0], plan.number, work, at_most_once=plan.kind == "once", **options)


def success(result):
    return STATUSES[result.status] if isinstance(result, api.OnceResult) else "ok"


def failure(error):
    return next((name for kind, name in FAILURES if isinstance(error, kind)), f"error {error!r}")


def finish(plan):
    emit(plan.id, "done failed" if plan.style == "fails" else "done succeeded")
    if plan.style == "fails":
        raise WorkFailed


def call_blocking(client, plan):
    """A blocking call cannot be cancelled, but a watch can be closed."""

    def work(ticket, stop):
        if any(stop.wait(pause) for pause in steps(plan.id, ticket.token, ticket.slot, plan.work)):
            emit(plan.id, "done stopped")
        else:
            finish(plan)

    def delegate(ticket, stop):
        return POOL.submit(work, ticket, stop)

    try:
        if plan.kind == "watch":
            watch = client.watch(plan.keys[0])
            threading.Timer(plan.cancel_after, watch.close).start()
            for state in watch:
                emit_state(plan.id, state.holders)
            result = "cancelled"
        else:
            result = success(start(client, plan, delegate if plan.style == "indirect" and plan.number else work))
    except Exception as error:
        result = failure(error)
    emit(plan.id, f"ended {result}")


async def call_asyncio(client, plan):
    problems = []

    async def work(ticket):
        try:
            for pause in steps(plan.id, ticket.token, ticket.slot, plan.work):
                await asyncio.sleep(pause)
        except asyncio.CancelledError:
            problems.append("error a rollback was cut short")
            await asyncio.sleep(ROLLBACK)
            problems.pop()
            emit(plan.id, "done stopped")
            raise
        finish(plan)

    async def watch():
        async for state in client.watch(plan.keys[0]):
            emit_state(plan.id, state.holders)

    task = asyncio.create_task(watch() if plan.kind == "watch" else start(client, plan, work))
    if plan.cancel_after:
        # As nested timeouts do.
        for delay in (plan.cancel_after, plan.cancel_after + ROLLBACK / 2):
            asyncio.get_running_loop().call_later(delay, task.cancel)
    try:
        result = success(await task)
    except (Exception, asyncio.CancelledError) as error:
        result = failure(error)
    emit(plan.id, f"ended {problems[0] if problems else result}")


async def serve_asyncio():
    async with api.AsyncClient.from_env() as client, asyncio.TaskGroup() as calls:
        source = plans()
        while plan := await asyncio.to_thread(next, source, None):
            calls.create_task(call_asyncio(client, plan))


def serve_blocking():
    with api.Client.from_env() as client:
        for plan in plans():
            threading.Thread(target=call_blocking, args=(client, plan), daemon=True).start()


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    record_pauses()
    if sys.argv[1] == "asyncio":
        asyncio.run(serve_asyncio())
    else:
        serve_blocking()
