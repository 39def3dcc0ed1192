"""Every use of a private, undocumented or CPython-only interface.

Each one supports documented behaviour that no public interface can. If it stops working, its function either returns
`None` or `False` for the caller to report, or logs a warning and gives the answer that keeps locks held.
"""

from __future__ import annotations

import asyncio
import contextlib
import dis
import inspect
import logging
import sys
import threading
import traceback
import weakref
from collections.abc import Iterator, KeysView, ValuesView
from types import CodeType, FrameType
from typing import Any, Callable

# Identifies a frame without keeping it alive. A later call of the same function may get the same id.
FrameId = tuple[int, CodeType]

# The instructions with which a `with` statement looks up its methods. Each version of Python has some of them.
_WITH_OPCODES = {dis.opmap.get(name) for name in ("SETUP_WITH", "BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL")}

_warned: set[str] = set()


def _warn_once(interface: str, effect: str) -> None:
    if interface not in _warned:
        _warned.add(interface)
        logging.getLogger("ticketing_client").warning("cannot use %s in this Python, so %s", interface, effect)


def is_degraded() -> bool:
    """Returns whether an interface has failed, so that one generator or job may be mistaken for another."""
    return bool(_warned)


# Stack frames. They find the caller's block for `lock.ticket` and for a direct call of the exit method, and
# tell a `with` statement from other callers.


def _frame(depth: int) -> FrameType | None:
    try:
        return sys._getframe(depth + 1)
    except ValueError:  # the stack is not that deep
        return None
    except Exception:  # also from an audit hook
        _warn_once("stack frames", "lock.ticket works only in the context that entered the lock")
        return None


def calling_frame() -> FrameId | None:
    """Identifies the frame that called the caller, unless it is an exit stack's, which ends before the block does."""
    frame = _frame(2)
    if frame is None or frame.f_globals is vars(contextlib):
        return None
    return id(frame), frame.f_code


def is_called_by_with() -> bool:
    """Returns whether a `with` statement called the caller to look up a method.

    A statement that is not recognized counts as an exit stack, whose lock stays held if its exit is skipped. That needs
    no warning, and an unknown opcode could not be told from any other caller.
    """
    frame = _frame(2)
    if frame is None:
        return False
    try:
        code = frame.f_code.co_code
        offset = frame.f_lasti
        while code[offset] == dis.EXTENDED_ARG:  # before Python 3.11, `f_lasti` stays on an instruction's prefix
            offset += 2
    except (AttributeError, IndexError):  # compiled code, such as Nuitka's, has no bytecode
        return False
    return code[offset] in _WITH_OPCODES


def stack() -> set[FrameId]:
    """Identifies every frame of this thread or greenlet."""
    innermost = _frame(1)
    frames = traceback.walk_stack(innermost) if innermost else ()
    return {(id(frame), frame.f_code) for frame, _ in frames}


def task_frames(flags: int, task: asyncio.Task[Any] | None) -> list[FrameId]:
    """Identifies the frames whose code has one of `flags`, innermost first, without those that run the task's loop."""
    outermost = getattr(task.get_coro(), "cr_frame", None) if task else None
    found = []
    frame = _frame(1)
    while frame:
        if frame.f_code.co_flags & flags:
            found.append((id(frame), frame.f_code))
        frame = None if frame is outermost else frame.f_back
    return found


# Threads. `threading` does not list those that an embedding program, such as uWSGI, has started.


def has_thread_ended(thread: int) -> bool:
    try:
        return thread not in sys._current_frames()
    except Exception:  # also from an audit hook
        _warn_once("sys._current_frames", "the locks of finished threads stay held")
        return False


def forget_thread(thread: int) -> None:
    """Removes a thread that `threading` did not start. Logging adds it, and before Python 3.13 it would stay listed."""
    if sys.version_info < (3, 13):
        getattr(threading, "_active", {}).pop(thread, None)


def interrupt_threads(pending: object, threads: list[int]) -> bool:
    """Makes the main thread call `bool(pending)`, and raises `SystemExit` in `threads`. Returns whether it could.

    A signal would need a handler, which only the main thread can install.
    """
    try:
        from ctypes import c_ulong, py_object, pythonapi

        pythonapi.Py_AddPendingCall(pythonapi.PyObject_IsTrue, py_object(pending))
        for thread in threads:
            pythonapi.PyThreadState_SetAsyncExc(c_ulong(thread), py_object(SystemExit))
    except (ImportError, AttributeError):  # not CPython, or built without ctypes
        return False
    return True


def at_worker_exit(function: Callable[[], None]) -> None:
    """Calls `function` at the end of this `multiprocessing` worker, which does not run `atexit` handlers."""
    try:
        from multiprocessing.util import Finalize

        # A negative priority runs after the worker has joined its own children.
        Finalize(None, function, exitpriority=-1)
    except (ImportError, TypeError):
        _warn_once("multiprocessing.util.Finalize", "a worker's exit does not wait for its background releases")


def _iterator_module(value: object) -> str:
    if inspect.isgenerator(value):
        return str(value.gi_frame.f_globals.get("__name__")) if value.gi_frame else ""
    return str(type(value).__module__) if isinstance(value, Iterator) else ""


def pool_iterators(lazy: object) -> list[object]:
    """Returns the iterator behind the generator that `Pool.imap` returns if it has a `chunksize`."""
    if not (inspect.isgenerator(lazy) and _iterator_module(lazy) == "multiprocessing.pool"):
        return []
    return [value for value in inspect.getgeneratorlocals(lazy).values() if isinstance(value, Iterator)]


def has_pending_calls(iterator: Any) -> bool:
    """Returns whether the result of `Pool.imap` lacks some of its items. Its public methods would consume them."""
    try:
        return bool(iterator._index != iterator._length)
    except AttributeError:
        _warn_once("the state of Pool.imap", "its result always counts as running")
        return True


# `concurrent.futures`.


def current_job() -> weakref.ref[Any] | None:
    """Returns the future of the `ThreadPoolExecutor` job that is running."""
    module = sys.modules.get("concurrent.futures.thread")
    if not hasattr(module, "ThreadPoolExecutor"):  # the module is not imported, or not completely
        return None
    try:
        return _find_job(vars(module)["_WorkItem"].run.__code__)
    except (AttributeError, KeyError, TypeError):
        _warn_once("the work items of ThreadPoolExecutor", "all jobs on one of its threads count as one job")
        return None


def _find_job(code: CodeType) -> weakref.ref[Any] | None:
    frame = _frame(1)
    while frame and frame.f_code is not code:
        frame = frame.f_back
    if frame is None:
        return None
    variables = frame.f_locals
    item = variables["self"]
    if isinstance(variables, dict):  # before Python 3.13, a snapshot that would keep the job's error alive
        variables.clear()
    return weakref.ref(item.future) if item else None


def is_executor_iterator(value: object) -> bool:
    """Returns whether `value` is an iterator over futures, such as that of `Executor.map` or `as_completed`."""
    return _iterator_module(value).startswith(("concurrent.futures.", "asyncio.tasks"))


def executor_futures(iterator: object) -> list[object] | None:
    """Returns all futures of an executor's iterator, or `None` if they are unknown or have not all been submitted.

    After a failure, the iterator abandons the calls that are running.
    """
    variables = inspect.getgeneratorlocals(iterator) if inspect.isgenerator(iterator) else {}
    if "iterable" in variables:  # `ProcessPoolExecutor` flattens the results of its chunks
        return executor_futures(variables["iterable"])
    futures = variables.get("fs")  # a deque with `buffersize`
    return list(futures) if isinstance(futures, (list, tuple, set, dict, KeysView, ValuesView)) else None


# The cancellation of tasks.


def is_from_anyio(message: object) -> bool:
    """Recognizes the cancellations that anyio repeats in each iteration of the loop, by their message as it does.

    One that is not recognized counts as asyncio's own, which ignores shields.
    """
    return isinstance(message, str) and "cancel scope" in message and "anyio" in sys.modules


def is_shielded(task: asyncio.Task[Any]) -> bool | None:
    """Returns whether `task` is in a shielded anyio scope, or `None` if that is unknown."""
    try:
        state = sys.modules["anyio._backends._asyncio"]._task_states.get(task)
        scope = state.cancel_scope if state else None
        while scope is not None and not scope.shield:
            scope = scope._parent_scope
    except Exception:
        return None
    return scope is not None


def protect_rollback(task: asyncio.Task[Any], admits: Callable[[object], bool]) -> bool:
    """Makes `task` ignore each further cancellation unless `admits(message)`. Returns whether it could.

    Shutdown code, as in `asyncio.run`, cancels every task directly. A subclass of `Task` would bypass the loop's
    task factory.
    """
    cancel = task.cancel

    def cancel_if_admitted(msg: object = None) -> bool:
        if admits(msg):
            return cancel(msg)
        return not task.done()

    try:
        task.cancel = cancel_if_admitted  # type: ignore[method-assign]
    except AttributeError:
        return False
    task.add_done_callback(lambda _: delattr(task, "cancel"))  # breaks the cycle
    return True
