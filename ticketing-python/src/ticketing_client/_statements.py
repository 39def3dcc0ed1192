"""Notices that a `with` statement has ended although its exit method never ran.

Python delays a signal's handler during an operator that runs in C. After a block's last statement, the handler then
raises at the start of the exit method, before any of its code. Only the statement references the bound exit method,
so the statement has ended once that method is gone.

An exit stack or a wrapper may discard the method while the work goes on, so only a statement's own lookup counts.
"""

from __future__ import annotations

import weakref
from types import MethodType
from typing import Any, Callable, NamedTuple

from ._internals import LineId, calling_statement


class ExitLookup(NamedTuple):
    """One lookup of an exit method."""

    method: weakref.ref[Any]
    line: LineId | None  # `None` unless a statement made the lookup

    def statement_end(self, entry: LineId | None) -> Callable[[], bool] | None:
        """Returns a test for the end of the statement that enters on the line `entry`, if the lookup is its own."""
        method = self.method
        is_statement = entry is not None and entry == self.line and method() is not None
        return (lambda: method() is None) if is_statement else None


class WatchedExit:
    """A descriptor for an exit method. It stores each lookup on an instance in that instance's `_exit_lookup`."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __get__(self, instance: Any, _: object = None) -> Callable[..., Any]:
        if instance is None:
            return self._function
        method = MethodType(self._function, instance)
        instance._exit_lookup = ExitLookup(weakref.ref(method), calling_statement())
        return method
