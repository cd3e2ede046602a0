"""`AsyncStore`, which offers the calls of a `Store` to asyncio programs."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine, Generator, Iterable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any, Generic, TypeVar, overload

from ._awaiting import Steps, listing, long_call, short_call
from ._connection import now
from ._keys import K, Key, Value, several
from ._lease import MAX_SLEEP
from ._locks import DEFAULT_TTL, BaseLock, is_cancellation
from ._status import Status
from ._store import MAX_PAGE, Change, Entry, Page, Store, V
from ._watches import deadline_after

__all__ = ["AsyncLock", "AsyncStore"]

T = TypeVar("T")


class AsyncLock(BaseLock):
    """Works like `Lock`. A thread renews it, so it stays held while the event loop is busy."""

    async def __aenter__(self) -> AsyncLock:
        self.check()
        return self

    async def __aexit__(self, exception: type[BaseException] | None, *_: object) -> None:
        # A coroutine that is being destroyed cannot await.
        if exception is GeneratorExit or is_cancellation(exception):
            self._lease.give_up()
        else:
            self._end_block(await self.release(), exception)

    async def wait_until_lost(self, timeout: float | None = None) -> bool:
        """Returns true once the lock is lost or released, or false after `timeout` seconds."""
        deadline = deadline_after(timeout)
        while self.is_held and now() < deadline:
            await asyncio.sleep(min(deadline - now(), self.time_left, MAX_SLEEP))
        return not self.is_held

    async def release(self) -> bool:
        """Works like `Lock.release`. The lock is released even if this call is cancelled."""
        self._lease.give_up()
        return await long_call(self._lease.release)


class LockRequest(Coroutine[Any, Any, AsyncLock]):
    """A coroutine that takes a lock, and that also works in `async with`."""

    def __init__(self, taking: Coroutine[Any, Any, AsyncLock]) -> None:
        self._taking = taking

    def __await__(self) -> Generator[Any, None, AsyncLock]:
        return self._taking.__await__()

    def send(self, value: Any) -> Any:
        return self._taking.send(value)

    def throw(self, *exception: Any) -> Any:
        return self._taking.throw(*exception)

    def close(self) -> None:
        self._taking.close()

    async def __aenter__(self) -> AsyncLock:
        self._lock = await self._taking
        return await self._lock.__aenter__()

    async def __aexit__(self, exception: type[BaseException] | None, *_: object) -> None:
        await self._lock.__aexit__(exception)


class AsyncStore(Generic[V]):
    """Makes the calls of `store` without blocking the event loop. `Store` describes the methods.

    Every call can be cancelled. A cancelled write may still take effect, a cancelled `lock` leaves no lock
    behind, and an iterator can go on after a cancelled wait. Several event loops can share an instance.
    """

    def __init__(self, store: Store[V]) -> None:
        if not isinstance(store, Store):
            raise TypeError(f"pass a Store, as in AsyncStore(Store(PEER)), and not {type(store).__name__}")
        self._store: Store[V] = store

    def __repr__(self) -> str:
        return f"AsyncStore({self._store!r})"

    def lock(
        self, name: Key, *, ttl: float | timedelta = DEFAULT_TTL, timeout: float | None = None
    ) -> LockRequest:
        """Takes a lock. Use the result in `async with`, or await it and release the lock yourself."""

        async def take() -> AsyncLock:
            lease = self._store._lease(name, ttl, timeout)
            try:
                return AsyncLock(lease, await asyncio.wrap_future(lease.start()))
            except BaseException:
                lease.give_up()
                raise

        return LockRequest(take())

    def watch(self, key: Key, *, timeout: float | None = None) -> AsyncIterator[Entry[V]]:
        return Steps(self._store._key_news(key, timeout), partial(self._store._entry, key))

    def watch_prefix(self, prefix: Key = b"", *, timeout: float | None = None) -> AsyncIterator[Change[V]]:
        return Steps(self._store._prefix_news(prefix, timeout), self._store._change)

    async def wait_for_change(self, key: Key, version: int, timeout: float | None = None) -> Entry[V]:
        return await long_call(lambda: self._store.wait_for_change(key, version, timeout))

    @overload
    async def get(self, key: Key) -> V | None: ...

    @overload
    async def get(self, key: Key, default: T) -> V | T: ...

    async def get(self, key: Key, default: object = None) -> object:
        return await short_call(lambda: self._store.get(key, default))

    async def read(self, key: Key) -> Entry[V]:
        return await short_call(lambda: self._store.read(key))

    async def put(
        self,
        key: Key,
        value: Value,
        *,
        ttl: float | timedelta | None = None,
        if_version: int | None = None,
        keep_ttl: bool = False,
    ) -> int:
        return await short_call(
            lambda: self._store.put(key, value, ttl=ttl, if_version=if_version, keep_ttl=keep_ttl)
        )

    async def increment(self, key: Key, by: int = 1, ttl: float | timedelta | None = None) -> int:
        return await short_call(lambda: self._store.increment(key, by, ttl))

    async def touch(self, key: Key, ttl: float | timedelta | None, *, if_version: int | None = None) -> int:
        return await short_call(lambda: self._store.touch(key, ttl, if_version=if_version))

    async def delete(self, key: Key, *, if_version: int | None = None) -> bool:
        return await short_call(lambda: self._store.delete(key, if_version=if_version))

    async def get_many(self, keys: Iterable[Key]) -> list[V | None]:
        # Other tasks may change a collection while a thread iterates over it, so the thread gets a copy.
        return await short_call(partial(self._store.get_many, several(keys)))

    async def put_many(
        self, pairs: Mapping[K, Value] | Iterable[tuple[K, Value]], *, ttl: float | timedelta | None = None
    ) -> None:
        items = list(pairs.items() if isinstance(pairs, Mapping) else pairs)
        await short_call(lambda: self._store.put_many(items, ttl=ttl))

    async def delete_many(self, keys: Iterable[Key]) -> int:
        return await short_call(partial(self._store.delete_many, several(keys)))

    async def read_atomically(self, keys: Iterable[Key]) -> list[Entry[V]]:
        return await short_call(partial(self._store.read_atomically, several(keys)))

    async def write_atomically(
        self,
        writes: Mapping[K, Value | None],
        *,
        if_versions: Mapping[K, int] | None = None,
        if_held: BaseLock | None = None,
        ttl: float | timedelta | None = None,
    ) -> None:
        copied, versions = dict(writes), dict(if_versions or {})
        await short_call(
            lambda: self._store.write_atomically(copied, if_versions=versions, if_held=if_held, ttl=ttl)
        )

    def keys(self, prefix: Key = b"") -> AsyncIterator[V]:
        return listing(self._store.keys(prefix))

    def items(self, prefix: Key = b"") -> AsyncIterator[tuple[V, V]]:
        return listing(self._store.items(prefix))

    async def count(self, prefix: Key = b"") -> int:
        return await short_call(lambda: self._store.count(prefix))

    async def page(self, prefix: Key = b"", cursor: bytes = b"", limit: int = MAX_PAGE) -> Page[V]:
        return await short_call(lambda: self._store.page(prefix, cursor, limit))

    async def status(self) -> Status:
        return await short_call(self._store.status)
