"""Runs blocking calls in threads, and cancels a call when the asyncio task that awaits it is cancelled."""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import lru_cache
from itertools import islice
from typing import Generic, TypeVar

from ._cancellation import Scope

MAX_THREADS = 32  # for short calls; further calls wait for a thread
CHUNK = 256  # the items of a listing that a thread fetches at a time

T = TypeVar("T")
R = TypeVar("R")


async def short_call(work: Callable[[], T]) -> T:
    """Runs a call that ends within the client's timeout."""
    scope = Scope()
    try:
        future = _pool(os.getpid()).submit(scope.run, work)
    except RuntimeError:
        # Python closes all pools when the main thread returns, although other threads may go on.
        if threading.main_thread().is_alive():
            scope.cancel()
            raise
        future = _start(work, scope)
    return await _result(future, scope)


async def long_call(work: Callable[[], T]) -> T:
    """Runs a wait in a thread of its own, so that it holds up neither other calls nor Python's exit."""
    scope = Scope()
    return await _result(_start(work, scope), scope)


def listing(items: Iterator[T]) -> AsyncIterator[T]:
    return Steps(iter(lambda: list(islice(items, CHUNK)), []), lambda item: item)


class Steps(Generic[R, T]):
    """Yields the items of a blocking iterator that yields them in lists, one list for each step.

    If a wait is cancelled, its step goes on for the next wait, so that short timeouts lose no progress. The
    step is cancelled when nothing refers to this iterator any more.
    """

    def __init__(self, steps: Iterator[Iterable[R]], convert: Callable[[R], T]) -> None:
        self._take_step, self._convert = lambda: next(steps, None), convert
        self._step: Future[Iterable[R] | None] | None = None  # stays after the last step, and after an error
        self._items: deque[R] = deque()
        self._scope = Scope()
        weakref.finalize(self, self._scope.cancel)

    def __aiter__(self) -> AsyncIterator[T]:
        return self

    async def __anext__(self) -> T:
        while not self._items:
            step = self._step = self._step or _start(self._take_step, self._scope)
            items = await asyncio.wrap_future(step)
            if items is None:
                raise StopAsyncIteration
            if self._step is step:  # another task may have awaited the same step
                self._step = None
                self._items.extend(items)
        return self._convert(self._items.popleft())


def _start(work: Callable[[], T], scope: Scope) -> Future[T]:
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(scope.run(work))
        except BaseException as e:
            future.set_exception(e)

    threading.Thread(target=run, name="thrifty_p2p wait", daemon=True).start()
    return future


async def _result(future: Future[T], scope: Scope) -> T:
    try:
        return await asyncio.wrap_future(future)
    finally:
        scope.cancel()


@lru_cache(maxsize=1)
def _pool(process: int) -> ThreadPoolExecutor:
    """Returns the pool of a process. A forked child lacks the threads of its parent's pool."""
    return ThreadPoolExecutor(MAX_THREADS, "thrifty_p2p call")
