"""Name resolution that outlasts a silent or failing resolver (CC-4)."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Any

from ._runtime import ForkGuard, Mailbox, original, start_thread

LOOKUP_TIMEOUT = 1.0  # rises by this much each time it is missed
MAX_LOOKUP_TIMEOUT = 5.0  # leaves half of the handshake timeout for the known addresses
MAX_LOOKUPS = 2  # in the background, so that stuck ones do not accumulate

Addresses = dict[tuple[Any, ...], int]  # the family of each socket address


class Name:
    """A host and port, with the addresses of its latest successful lookup. Any thread may use it."""

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._known: Addresses = {}
        self._timeout = LOOKUP_TIMEOUT
        self._lookups: set[Mailbox[None]] = set()

    def resolve(self) -> Addresses:
        """Looks the name up, and returns the known addresses instead if that fails or is slow."""
        if not self._known:
            self._look_up()
        elif len(self._lookups) < MAX_LOOKUPS:
            self._refresh()
        return self._known

    def reset_timeout(self) -> None:
        self._timeout = LOOKUP_TIMEOUT

    def _refresh(self) -> None:
        def look_up() -> None:
            try:
                with suppress(OSError):
                    self._look_up()
            finally:
                self._lookups.discard(ended)
                ended.put(None)

        timeout = self._timeout
        ended: Mailbox[None] = Mailbox(is_cooperative=False)
        self._lookups.add(ended)
        try:
            start_thread(look_up)
        except RuntimeError:  # no more threads
            look_up()
        if not ended.wait(timeout):
            self._timeout = min(timeout + LOOKUP_TIMEOUT, MAX_LOOKUP_TIMEOUT)

    def _look_up(self) -> None:
        """Replaces the known addresses, even if no caller waits any longer."""
        with ForkGuard():
            found = original(socket, "getaddrinfo")(self._host, self._port, type=socket.SOCK_STREAM)
        if not found:
            raise OSError("hostname resolved to no addresses")
        self._known = {each[-1]: each[0] for each in found}
        self.reset_timeout()
