"""Notices that a `with` statement has ended although its exit method never ran.

Python delays a signal's handler during an operator that runs in C. After a block's last statement, the handler then
raises at the start of the exit method, before any of its code. Only the statement references the bound exit method,
so the statement has ended once that method is gone.

An exit stack or a wrapper may discard the method while the work goes on, so only a statement's own lookup counts.
"""

from __future__ import annotations

import weakref
from types import MethodType
from typing import Any, Callable

from ._internals import is_called_by_with

# A weak reference to the exit method that a `with` statement has looked up.
Statement = Callable[[], object]


class WatchedExit:
    """A descriptor for an exit method. It stores a statement's lookup in the instance's `_statement`."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function = function

    def __get__(self, instance: Any, _: object = None) -> Callable[..., Any]:
        if instance is None:
            return self._function
        method = MethodType(self._function, instance)
        instance._statement = weakref.ref(method) if is_called_by_with() else None
        return method
