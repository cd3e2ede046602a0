"""Runs blocking calls in threads, and cancels a call when the asyncio task that awaits it is cancelled."""

from __future__ import annotations

import asyncio
import os
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import lru_cache
from itertools import islice
from typing import Generic, TypeVar

from .cancellation import Scope

MAX_THREADS = 32  # for short calls; further calls wait for a thread
CHUNK = 256  # the items of a listing that a thread fetches at a time

T = TypeVar("T")
R = TypeVar("R")


async def short_call(work: Callable[[], T]) -> T:
    """Runs a call that ends within the client's timeout."""
    scope = Scope()
    return await _result(_pool(os.getpid()).submit(scope.run, work), scope)


async def long_call(work: Callable[[], T]) -> T:
    """Runs a wait in a thread of its own, so that it holds up neither other calls nor Python's exit."""
    scope = Scope()
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(scope.run(work))
        except BaseException as e:
            future.set_exception(e)

    threading.Thread(target=run, name="thrifty_p2p wait", daemon=True).start()
    return await _result(future, scope)


async def listing(items: Iterator[T]) -> AsyncIterator[T]:
    while chunk := await short_call(lambda: list(islice(items, CHUNK))):
        for item in chunk:
            yield item


class Watch(Generic[R, T]):
    """Yields the news of a generator from `watches`. It loses nothing if a wait is cancelled."""

    def __init__(self, steps: Iterator[Iterable[R]], convert: Callable[[R], T]) -> None:
        self._steps, self._convert = steps, convert
        self._news: deque[R] = deque()
        self._stepping = threading.Lock()  # the thread of a cancelled wait may not have finished yet
        self._has_ended = False
        self._error: Exception | None = None

    def __aiter__(self) -> AsyncIterator[T]:
        return self

    async def __anext__(self) -> T:
        while not self._news:
            if self._has_ended:
                raise self._error or StopAsyncIteration
            await long_call(self._step)
        return self._convert(self._news.popleft())

    def _step(self) -> None:
        with self._stepping:
            try:
                if not self._news:
                    self._news.extend(next(self._steps))
            except StopIteration:
                self._has_ended = True
            except Exception as e:
                self._error, self._has_ended = e, True


async def _result(future: Future[T], scope: Scope) -> T:
    try:
        return await asyncio.wrap_future(future)
    finally:
        scope.cancel()


@lru_cache(maxsize=1)
def _pool(process: int) -> ThreadPoolExecutor:
    """Returns the pool of a process. A forked child lacks the threads of its parent's pool."""
    return ThreadPoolExecutor(MAX_THREADS, "thrifty_p2p call")
