"""Watches a direct connection on an event loop."""

from __future__ import annotations

import asyncio
import weakref
from typing import Callable

from ._direct import TIMEOUT, Connection

# By the identities of the loop and the connection. A loop owns its readers, so closing it frees their connections.
_readers: weakref.WeakValueDictionary[tuple[int, int], Reader] = weakref.WeakValueDictionary()


class Reader:
    """Keeps a connection registered with a loop while requests follow each other, because registering is slow.

    It keeps the descriptor open meanwhile. Once it is removed, any reply is left to the I/O thread.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, connection: Connection) -> None:
        self._loop = loop
        self._connection = connection
        self._callback: Callable[[], None] | None = None
        self._was_used = False
        loop.call_later(TIMEOUT, self._expire)
        loop.add_reader(connection.descriptor, self._handle_ready)

    @classmethod
    def call(cls, loop: asyncio.AbstractEventLoop, connection: Connection, callback: Callable[[], None]) -> bool:
        """Calls `callback` once when the connection is readable, and no earlier one. Returns whether the loop can."""
        key = id(loop), id(connection)
        reader = _readers.get(key)
        if reader is None:
            try:
                reader = cls(loop, connection)
            except NotImplementedError:  # a proactor loop has no `add_reader`
                return False
            _readers[key] = reader
        reader._callback = callback
        reader._was_used = True
        return True

    def _handle_ready(self) -> None:
        callback = self._callback
        self._callback = None
        if callback:
            callback()
        else:
            self._remove()

    def _expire(self) -> None:
        if self._was_used:
            self._was_used = False
            self._loop.call_later(TIMEOUT, self._expire)
        else:
            self._remove()

    def _remove(self) -> None:
        key = id(self._loop), id(self._connection)
        if _readers.get(key) is self:
            del _readers[key]
            self._loop.remove_reader(self._connection.descriptor)
