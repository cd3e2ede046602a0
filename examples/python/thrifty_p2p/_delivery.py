"""Finds out that the result of a job in a thread pool will never reach the job's asynchronous caller.

The pools of asyncio, anyio and trio do not tell a thread that its caller was cancelled, so this module looks
at their private variables. In a pool that it does not recognize, it reports nothing.

Only an object that outlives its job counts as a result. A job that drops a lock earlier may still rely on it.
"""

from __future__ import annotations

import gc
import inspect
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import Context
from enum import Enum, auto
from types import FrameType
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakKeyDictionary, WeakSet, ref

if TYPE_CHECKING:
    import asyncio

HANDOVER = 0.1  # seconds within which a caller that still waits takes the result of a finished job


class Result(Protocol):
    _is_unwanted: Callable[[], bool]


def track(result: Result) -> None:
    """Makes `result` unwanted if it outlives this thread's job, and the job's caller has given up."""
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        module = frame.f_globals.get("__name__")
        if module == "concurrent.futures.thread":
            job = getattr(frame.f_locals.get("self"), "future", None)
            if isinstance(job, Future):
                _track_in_executor(result, job)
                return
        elif module == "anyio._backends._asyncio":
            context, future = _variables(frame, "context", "future")
            if isinstance(context, Context) and future is not None:
                _track_in_anyio(result, context, future)
                return
        elif module == "trio._threads":
            context, callers = _variables(frame, "context", "task_register")
            if isinstance(context, Context):
                _track_in_trio(result, context, callers)
                return


def _variables(frame: FrameType, *names: str) -> list[Any]:
    variables = frame.f_locals
    found = [variables.get(name) for name in names]
    if isinstance(variables, dict):
        # Before Python 3.13 the frame keeps this copy, so an idle worker would keep its last result alive.
        variables.clear()
    return found


def _track_in_executor(result: Result, job: Future[object]) -> None:
    if job not in _results:
        _results[job] = WeakSet()
        job.add_done_callback(_check_delivery)
    _results[job].add(result)
    awaited = _awaited_as(job)
    if len(awaited) == 1:
        arrival = _arrival_of(awaited[0])
        result._is_unwanted = lambda: arrival.outcome is Outcome.MISSED


def _track_in_anyio(result: Result, context: Context, future: asyncio.Future[object]) -> None:
    arrival = _arrival_of(future)
    result._is_unwanted = lambda: arrival.outcome is not Outcome.TAKEN and _has_ended(context)
    loop, reference = future.get_loop(), ref(future)

    def collect() -> None:
        # Since Python 3.14, a task that is cancelled in `asyncio.wait` leaves a reference cycle behind. The
        # cycle keeps the future and its result alive, and an idle program would never collect it.
        if arrival.outcome is not Outcome.TAKEN and reference() is not None:
            gc.collect()

    with suppress(RuntimeError):  # the loop may be closed
        loop.call_soon_threadsafe(future.add_done_callback, lambda _: loop.call_later(HANDOVER, collect))


def _track_in_trio(result: Result, context: Context, callers: object) -> None:
    result._is_unwanted = lambda: callers == [None] and _has_ended(context)


def _has_ended(context: Context) -> bool:
    """Returns true if the job that ran in `context` has ended. A context cannot be entered twice at once."""
    try:
        return context.run(bool, True)
    except RuntimeError:
        return False


class Outcome(Enum):
    UNCLAIMED = auto()
    TAKEN = auto()
    MISSED = auto()  # the task was cancelled after the future was done, but before the task woke up


class Arrival:
    """Records whether a task takes the result of a future. It keeps neither of them alive."""

    def __init__(self) -> None:
        self.outcome = Outcome.UNCLAIMED

    def watch(self, future: asyncio.Future[object]) -> None:
        """Starts recording. It must run in the event loop, before the future has its result."""
        tasks: list[Any] = []
        reference = ref(future)

        def check_tasks(done: asyncio.Future[object]) -> None:
            if tasks and not done.cancelled():
                is_missed = all(task._must_cancel for task in tasks)
                self.outcome = Outcome.MISSED if is_missed else Outcome.TAKEN

        def take_result() -> object:
            self.outcome = Outcome.TAKEN
            done = reference()
            return done and type(done).result(done)

        # A task forgets its pending cancellation when it wakes up, so the check has to come first.
        callbacks = list(getattr(future, "_callbacks", None) or [])
        future.add_done_callback(check_tasks)
        for callback, context in callbacks:
            if hasattr(getattr(callback, "__self__", None), "_must_cancel"):
                tasks.append(callback.__self__)
                future.remove_done_callback(callback)
                future.add_done_callback(callback, context=context)
        if not tasks:
            # Recent versions of anyio neither await nor cancel the future. They only ask it for its result.
            future.result = take_result  # type: ignore[method-assign]


def _arrival_of(future: asyncio.Future[object]) -> Arrival:
    if future not in _arrivals:
        _arrivals[future] = Arrival()
        with suppress(RuntimeError):  # the loop may be closed
            future.get_loop().call_soon_threadsafe(_arrivals[future].watch, future)
    return _arrivals[future]


def _awaited_as(job: Future[object]) -> list[asyncio.Future[object]]:
    """Returns the futures to which asyncio passes the result of `job`."""
    found = [
        inspect.getclosurevars(callback).nonlocals.get("destination")
        for callback in getattr(job, "_done_callbacks", [])
        if inspect.isfunction(callback) and callback.__module__ == "asyncio.futures"
    ]
    return [future for future in found if future is not None]


def _check_delivery(job: Future[object]) -> None:
    awaited = _awaited_as(job)

    def check() -> None:
        if all(future.cancelled() for future in awaited):
            for result in _results[job]:
                result._is_unwanted = lambda: True

    if awaited:
        check()
        # The caller can still give up until its event loop has passed the result on.
        with suppress(RuntimeError):  # the loop may be closed
            awaited[0].get_loop().call_soon_threadsafe(check)


_arrivals: WeakKeyDictionary[asyncio.Future[object], Arrival] = WeakKeyDictionary()
_results: WeakKeyDictionary[Future[object], WeakSet[Result]] = WeakKeyDictionary()
