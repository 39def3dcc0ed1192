"""The part of a reusable lock that the blocking and asyncio clients share: matching each exit to its entry.

A thread, task or context does not identify a `with` block. Generators interleave blocks on one thread, and frameworks
enter and leave them on different threads. `with`, `async with` and the exit stacks all look up the exit method just
before they call the entry method, so each lookup returns its own function, which the thread's next entry binds.

A direct call, as in `lock.__enter__()`, has no such lookup. Its block is unpaired. By contract, a direct exit ends the
caller's own unpaired block. If the caller has none, it could mean any of them.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
import weakref
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any, Callable, Generic, TypeVar

from ._base import BaseTicket, Handle
from ._internals import FrameId, current_job, is_called_by_with, is_degraded, stack, task_frames
from ._runtime import log, running_loop
from ._statements import Statement
from ._terms import Terms

K = TypeVar("K", bound=BaseTicket)

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_METHODS = {"__enter__", "__exit__", "__aenter__", "__aexit__"}

# The blocks entered in the current context. Thread pools such as AnyIO's give each job its own context.
_entered: ContextVar[tuple[weakref.ref[Block[Any]], ...]] = ContextVar("ticketing_blocks", default=())


def _frames(flags: int) -> list[FrameId]:
    loop = running_loop()
    return task_frames(flags, asyncio.current_task(loop) if loop else None)


def _is_cooperative() -> bool:
    """Returns whether the caller is a task or greenlet. Blocking its thread would stop a holder on that thread."""
    greenlet = sys.modules.get("greenlet")
    if running_loop() or (greenlet and greenlet.getcurrent().parent is not None):
        return True
    return bool(_frames(inspect.CO_COROUTINE))


class Block(Generic[K]):
    """One entry into a lock, until its exit."""

    def __init__(self, lock: BaseLock[K], ticket: K, owner: object, frame: FrameId | None) -> None:
        self.lock = lock
        self.ticket = ticket
        self.owner = owner
        self.frame = frame
        self.job = current_job()
        self.generators = set(_frames(_GENERATOR))
        self.lookup: Callable[[], Lookup | None] = lambda: None
        self.kept: list[Block[K]] = []  # see `BaseLock._defer`


class Lookup:
    """One lookup of an exit method."""

    def __init__(self) -> None:
        self.block: Block[Any] | None = None
        self.is_called = False
        self.statement: Statement | None = None


class _LatestLookup(threading.local):
    """Each thread's latest lookup, until an entry takes it."""

    reference: weakref.ref[Lookup] | None = None

    def take(self) -> Lookup | None:
        lookup = self.reference() if self.reference else None
        self.reference = None
        return lookup if lookup and not lookup.is_called else None


_latest = _LatestLookup()


class ExitMethod:
    """A descriptor for `__exit__` and `__aexit__` that calls the lock's `_exit` with the ticket of the right block."""

    def __get__(self, lock: object, _: object = None) -> Callable[..., Any]:
        lookup = Lookup()
        _latest.reference = weakref.ref(lookup)
        method = partial(self._call, lookup) if lock is None else partial(self._call, lookup, lock)
        lookup.statement = weakref.ref(method) if is_called_by_with() else None
        return method

    @staticmethod
    def _call(lookup: Lookup, lock: Any, *arguments: object, **named: object) -> Any:
        lookup.is_called = True
        return lock._exit(lock._take_ticket(lookup), *arguments, **named)


class BaseLock(Handle, Generic[K]):
    """Remembers the ticket of each block that is inside the lock.

    There can be several if the limit is above 1, or if a lease expires before its holder leaves the block.
    """

    _UNPICKLABLE = "create the lock in the process that uses it"

    def __init__(self, terms: Terms, current_owner: Callable[[], object], has_finished: Callable[[Any], bool]) -> None:
        self._terms = terms
        self._current_owner = current_owner
        self._has_finished = has_finished
        self._blocks: dict[Block[K], None] = {}  # oldest first
        self._has_warned = False

    if not TYPE_CHECKING:

        def __getattribute__(self, name: str) -> Any:
            """Keeps direct calls unpaired. `with` and the exit stacks search the class, and so bypass this method."""
            attribute = object.__getattribute__(self, name)
            if name in _METHODS:
                _latest.reference = None
            return attribute

    @property
    def ticket(self) -> K:
        """The ticket of the caller's block. A decorated function reads its fencing token here."""
        blocks = list(self._blocks.copy())
        own = self._of_caller(blocks) or self._enclosing(blocks)
        if not own:
            raise RuntimeError(
                f"this thread or task does not hold the lock {self._terms.key.decode()!r}; "
                "use the ticket from `with ... as ticket`"
            )
        return own[-1].ticket

    def _of_caller(self, blocks: list[Block[K]]) -> list[Block[K]]:
        return self._in_same_generator(blocks) or self._in_same_job(blocks)

    def _enclosing(self, blocks: list[Block[K]]) -> list[Block[K]]:
        """Returns the blocks whose `with` statement is on the caller's stack, even if the context has changed."""
        frames = stack()
        return [block for block in self._of_same_owner(blocks) if block.lookup() and block.frame in frames]

    def _of_same_owner(self, blocks: list[Block[K]]) -> list[Block[K]]:
        caller = self._current_owner()
        return [block for block in blocks if block.owner == caller]

    def _in_same_job(self, blocks: list[Block[K]]) -> list[Block[K]]:
        entered = [block() for block in _entered.get()]
        return [block for block in self._of_same_owner(blocks) if block in entered and block.job == current_job()]

    @staticmethod
    def _in_same_generator(blocks: list[Block[K]]) -> list[Block[K]]:
        for generator in _frames(_GENERATOR):
            if found := [block for block in blocks if generator in block.generators]:
                return found
        return []

    def _begin(self) -> Lookup | None:
        """Rejects reentry, and returns the lookup of the exit method that belongs to this entry."""
        lookup = _latest.take()
        blocks = [block for block in self._blocks.copy() if block.ticket.remaining()]
        own = [block for block in self._of_same_owner(blocks) if not block.ticket._hold.cannot_end()]
        if own and (self._in_same_job(own) or _is_cooperative()):
            raise RuntimeError(
                f"this thread or task already holds {self._terms.key.decode()!r}; locks are not reentrant"
            )
        return lookup

    def _add(self, ticket: K, lookup: Lookup | None, frame: FrameId | None) -> K:
        block = Block(self, ticket, self._current_owner(), frame)
        if lookup:
            exit_method = weakref.ref(lookup)
            lookup.block = block
            block.lookup = exit_method
            # The owner's end alone proves nothing, because a block may pass to another thread with its exit method.
            owner = block.owner
            has_finished = self._has_finished
            is_stranded = ticket._hold.is_abandoned or (lambda: False)
            ticket._hold.is_abandoned = lambda: is_stranded() or (not exit_method() and has_finished(owner))
        _entered.set((*(other for other in _entered.get() if other()), weakref.ref(block)))
        self._blocks[block] = None
        return ticket

    def _take_ticket(self, lookup: Lookup) -> K | None:
        """Ends a block, and returns its ticket if that is safe to release."""
        block = lookup.block
        if block and block.lock is self:
            lookup.block = None
            return block.ticket if self._remove(block) else None
        while candidates := self._candidates():
            first, *others = candidates
            if not self._remove(first):
                continue
            # The oldest block of an exclusive lock is the safe choice: if there is a newer one, it has lost the lock.
            if self._terms.limit == 1 or not others:
                return first.ticket
            self._defer(first, others)
            break
        return None

    def _defer(self, block: Block[K], others: list[Block[K]]) -> None:
        """Releases the ticket of `block` once `others` have exited too, because any of them may still be using it."""
        # Python 3.15 clears a reference that has no callback only after the finalizers have run.
        lock = weakref.ref(self, lambda _: None)
        ticket = block.ticket

        def drop() -> None:
            if lock() is not None:  # otherwise the others were garbage-collected with the lock, and have not exited
                ticket.drop()

        weakref.finalize(block, drop).atexit = False
        for other in others:
            other.kept.append(block)
        if not self._has_warned:
            self._has_warned = True
            log.warning(
                "a direct call of the exit method of the lock %r could mean several blocks, so their holds are kept "
                "until all of them have left; enter the lock with `with` or an exit stack",
                self._terms.key.decode(),
            )

    def _candidates(self) -> list[Block[K]]:
        """Returns the blocks that an unpaired exit may mean."""
        blocks = list(self._blocks.copy())
        unpaired = [block for block in blocks if not block.lookup()]
        own = self._of_caller(unpaired)
        if own and not is_degraded():
            return own
        local = [block for block in unpaired if not block.ticket._engine.driver.is_inherited]
        if self._terms.limit > 1:
            local.sort(key=lambda block: block not in own)  # the others keep their `lock.ticket`
        return local or own or self._in_same_job(blocks)[::-1]  # the last is an early exit from inside a `with` block

    def _remove(self, block: Block[K]) -> bool:
        return self._blocks.pop(block, False) is None

    def __bool__(self) -> bool:
        raise TypeError("client.lock() does not acquire the lock; use it in a `with` statement or as a decorator")
