"""Finds out that a result of `asyncio.to_thread` or `run_in_executor` will never reach its caller.

asyncio does not tell a thread that its caller was cancelled, so this module looks at private attributes of
the standard library. If they are missing, it reports nothing.
"""

from __future__ import annotations

import inspect
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol
from weakref import WeakKeyDictionary, WeakSet

if TYPE_CHECKING:
    import asyncio


class Result(Protocol):
    _is_unwanted: bool


def track(result: Result) -> None:
    """Marks `result` as unwanted if it outlives this thread's job, and the job's caller has given up."""
    job = _current_job()
    if job is None:
        return
    if job not in _results:
        _results[job] = WeakSet()
        job.add_done_callback(_check_delivery)
    _results[job].add(result)


def _current_job() -> Future[object] | None:
    """Returns the future of the function that a `ThreadPoolExecutor` is running in this thread."""
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        if frame.f_code.co_name == "run" and frame.f_globals.get("__name__") == "concurrent.futures.thread":
            job = getattr(frame.f_locals.get("self"), "future", None)
            if isinstance(job, Future):
                return job
    return None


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
                result._is_unwanted = True

    if awaited:
        check()
        # The caller can still give up until its event loop has passed the result on.
        with suppress(RuntimeError):  # the loop may be closed
            awaited[0].get_loop().call_soon_threadsafe(check)


_results: WeakKeyDictionary[Future[object], WeakSet[Result]] = WeakKeyDictionary()
