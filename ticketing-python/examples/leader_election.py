"""Elects one leader among any number of copies of this program: `python3 leader_election.py NAME`.

It reads the server addresses and the secret from `TICKETING_SERVERS` and `TICKETING_SECRET_FILE`.
"""

from __future__ import annotations

import signal
import sys
import time

from ticketing_client import Busy, Client, Indeterminate, LockLost, Timeout


def campaign(client: Client, name: str) -> None:
    """Waits to be elected, and leads until the lock is lost."""
    try:
        with client.acquire("leader", min_work_budget=1, wait=3600, lease=10, auto_renew=True, label=name) as ticket:
            print(f"{name} is the leader with token {ticket.token}", flush=True)
            # A real leader loops `while not ticket.wait_lost(interval)` and sends the token with every write.
            ticket.wait_lost()
    except LockLost as error:
        print(f"{name} lost leadership: {error}", flush=True)
    except (Timeout, Busy, Indeterminate) as error:
        print(f"{name} was not elected: {error}", flush=True)
        time.sleep(1)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(f"usage: {sys.argv[0]} NAME")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # resign, so that a successor need not wait for the lease
    with Client.from_env() as client:
        while True:
            campaign(client, sys.argv[1])


if __name__ == "__main__":
    main()
