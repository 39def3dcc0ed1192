"""Elects one leader among any number of copies of this program: `python3 leader_election.py ADDRESS`.

ADDRESS is where this copy serves its own clients. The leader publishes it as the lock's label, and the followers learn
it by watching the key.

The program reads the server addresses and the secret from `TICKETING_SERVERS` and `TICKETING_SECRET_FILE`.
"""

from __future__ import annotations

import signal
import sys
import threading
import time

from ticketing_client import Busy, Client, ClientCapacity, Indeterminate, InsufficientLease, LockLost, Ticket, Timeout


def report(line: str) -> None:
    """Prints a line in one write, because two threads share stdout."""
    print(f"{line}\n", end="", flush=True)


def follow(client: Client, address: str) -> None:
    """Reports each change of leader until the client closes. A real follower forwards its requests to the label."""
    for state in client.watch("leader", on_stale=lambda cause: report(f"{address} cannot tell who leads: {cause}")):
        if not state:
            report(f"{address} sees no leader")
        elif (leader := state.holders[0]).label != address:
            report(f"{address} follows {leader.label}")


def campaign(client: Client, address: str) -> None:
    """Waits to be elected, and leads until the lock is lost or about to expire."""

    def lead(ticket: Ticket, stop: threading.Event) -> None:
        report(f"{address} is the leader with token {ticket.token}")
        # A real leader loops `while not stop.wait(interval)` and sends the token with every write.
        stop.wait()

    try:
        # A leader that is cut off from the servers is told to stop 2 s before a successor can be elected.
        client.with_lock("leader", lead, wait=3600, lease=10, grace=2, label=address)
    except LockLost as error:
        report(f"{address} lost leadership: {error}")
    except (Timeout, Busy, ClientCapacity, Indeterminate, InsufficientLease) as error:  # Busy includes StorageFailed
        if isinstance(error, InsufficientLease) and error.token is None:
            raise  # the options are at fault, not a late grant
        report(f"{address} was not elected: {error}")
        time.sleep(1)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(f"usage: {sys.argv[0]} ADDRESS")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # resign, so that a successor need not wait for the lease
    with Client.from_env() as client:
        threading.Thread(target=follow, args=(client, sys.argv[1]), daemon=True).start()
        while True:
            campaign(client, sys.argv[1])


if __name__ == "__main__":
    main()
