"""Holds renewed locks with separate clients until stdin closes: `balancer.py COUNT`. See balancer.rs."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from ticketing_client import Client, Released


def wait_for(key: str) -> int:
    with Client.from_env() as client, client.acquire(key, min_work_budget=0, wait=200) as ticket:
        return ticket.token


def main() -> None:
    with ExitStack() as stack:
        clients = [stack.enter_context(Client.from_env()) for _ in range(int(sys.argv[1]))]
        tickets = [
            client.acquire(f"jobs/python-{number}", min_work_budget=0, wait=30, lease=15, auto_renew=True)
            for number, client in enumerate(clients)
        ]
        waiter = ThreadPoolExecutor().submit(wait_for, "jobs/python-0")
        print("holding", flush=True)
        sys.stdin.read()
        lost = [ticket.key for ticket in tickets if not ticket.remaining()]
        outcomes = {ticket.release() for ticket in tickets}
        if lost or not outcomes <= {Released.RELEASED, Released.OVER} or waiter.result() <= tickets[0].token:
            sys.exit(f"lost: {lost}; releases: {outcomes}")


if __name__ == "__main__":
    main()
