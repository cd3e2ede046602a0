"""`Store`: the client of a key-value store."""

from __future__ import annotations

import math
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Generic, Literal, TypeVar, cast, overload

from . import status
from .connection import MAX_VALUE
from .errors import Conflict
from .gen.diststore.ttypes import Write, WriteResult
from .keys import K, Key, Value, as_bytes, several
from .network import MAX_TIMEOUT, Network
from .router import Router, at_serving_node
from .status import Status
from .tls import Tls

MAX_KEY = 65_531
MAX_PAGE = 65_536  # keys
MAX_BATCH_KEYS = 512  # they share one timeout, and a busy node must copy them within a second
MAX_BATCH_BYTES = 1024 * 1024  # unless one pair is larger
ITEMS = 256  # values that `items` holds at a time
MAX_TTL = 1e15  # seconds; their milliseconds fit into 64 bits
PAGE_WAIT = 10.0  # seconds for which a node waits for the others' keys

V = TypeVar("V", bytes, str)
T = TypeVar("T")


@dataclass(frozen=True)
class Entry(Generic[V]):
    """What a key has."""

    value: V | None
    version: int  # names this value among all that the key ever has; 0 without a value
    expires_at: float | None  # in seconds since 1970


@dataclass(frozen=True)
class ListedKey(Generic[V]):
    """A key that has a value of `size` bytes."""

    key: V
    size: int
    version: int


@dataclass(frozen=True)
class Page(Generic[V]):
    """Keys in the order of their bytes."""

    keys: list[ListedKey[V]]
    cursor: bytes | None  # of the next page; None in the last one


class Store(Network, Generic[V]):
    """A client of a store that calls the owner of each key. Threads and forked processes can share it.

    Keys and values are given as text or bytes. They come back as bytes, or with `text=True` as text.
    The other arguments are those of `Network`. All calls can raise `Unavailable` and `Refused`.
    """

    _service = "diststore.Store"

    @overload
    def __init__(
        self: Store[bytes],
        *peers: str,
        text: Literal[False] = ...,
        tls: Tls | ssl.SSLContext | None = ...,
        timeout: float = ...,
    ) -> None: ...

    @overload
    def __init__(
        self: Store[str],
        *peers: str,
        text: Literal[True],
        tls: Tls | ssl.SSLContext | None = ...,
        timeout: float = ...,
    ) -> None: ...

    def __init__(
        self,
        *peers: str,
        text: bool = False,
        tls: Tls | ssl.SSLContext | None = None,
        timeout: float = MAX_TIMEOUT,
    ) -> None:
        super().__init__(*peers, tls=tls, timeout=timeout)
        self._is_text = text
        self._router = Router(self._peers, timeout)

    def __getitem__(self, key: Key) -> V:
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Key, value: Value) -> None:
        self.put(key, value)

    def __delitem__(self, key: Key) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __contains__(self, key: Key) -> bool:
        return self._router.read([_key(key)])[0].value is not None

    def __iter__(self) -> Iterator[V]:
        return self.keys()

    @overload
    def get(self, key: Key) -> V | None: ...

    @overload
    def get(self, key: Key, default: T) -> V | T: ...

    def get(self, key: Key, default: object = None) -> object:
        """The value of a key, or `default`."""
        value = self._router.read([_key(key)])[0].value
        return default if value is None else self._value_of(key, value)

    def read(self, key: Key) -> Entry[V]:
        """The value of a key with its version, on which a write can depend."""
        found = self._router.read([_key(key)])[0]
        if found.value is None:
            return Entry(None, 0, None)
        expires_at = found.expires_at and found.expires_at / 1000
        return Entry(self._value_of(key, found.value), found.version, expires_at)

    def put(
        self, key: Key, value: Value, *, ttl: float | timedelta | None = None, if_version: int | None = None
    ) -> int:
        """Writes a value, and returns its version when all owners have it. It is deleted after `ttl`
        seconds. With `if_version`, raises `Conflict` unless the key has that version; 0: no value."""
        return int(self._write(Write(_key(key), _value(value), ttl=_millis(ttl)), if_version).version)

    def delete(self, key: Key, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns whether it had a value. `if_version` is as in `put`."""
        return bool(self._write(Write(_key(key)), if_version).existed)

    def get_many(self, keys: Iterable[Key]) -> list[V | None]:
        """The values of several keys, in their order, by few calls."""
        keys = several(keys)
        batches = _batches(map(_key, keys), len)
        values = (found.value for batch in batches for found in self._router.read(batch))
        return [None if value is None else self._value_of(key, value) for key, value in zip(keys, values)]

    def put_many(
        self, pairs: Mapping[K, Value] | Iterable[tuple[K, Value]], *, ttl: float | timedelta | None = None
    ) -> None:
        """Writes several keys by few calls. Each write takes effect by itself, so after an error some may
        have. Of several values of one key the last one stays."""
        millis = _millis(ttl)
        items = pairs.items() if isinstance(pairs, Mapping) else pairs
        self._write_many(Write(_key(key), _value(value), ttl=millis) for key, value in items)

    def delete_many(self, keys: Iterable[Key]) -> int:
        """Deletes several keys as `put_many` writes them. Returns how many had a value."""
        return self._write_many(Write(_key(key)) for key in several(keys))

    def keys(self, prefix: Key = b"") -> Iterator[V]:
        """Yields the keys with that prefix, in the order of their bytes. A key that has a value all the
        while comes exactly once."""
        return self._keys(_checked(prefix, "prefix", MAX_KEY))

    def items(self, prefix: Key = b"") -> Iterator[tuple[V, V]]:
        """Yields the `keys` with their values."""
        batches = _batches(self.keys(prefix), len, ITEMS)
        pairs = (pair for keys in batches for pair in zip(keys, self.get_many(keys)))
        return ((key, value) for key, value in pairs if value is not None)

    def count(self, prefix: Key = b"") -> int:
        """The number of `keys`."""
        return sum(1 for _ in self.keys(prefix))

    def page(self, prefix: Key = b"", cursor: bytes = b"", limit: int = MAX_PAGE) -> Page[V]:
        """At most `limit` of the `keys`, from the cursor of the page before. Each page takes a walk
        through all keys of the store: ask for large ones."""
        if limit < 1:
            raise ValueError(f"a page has at least one key, not {limit}")
        arguments = _checked(prefix, "prefix", MAX_KEY), as_bytes(cursor, "cursor"), min(limit, MAX_PAGE)
        question = partial(at_serving_node, lambda node: node.stub.list_keys(*arguments))
        page = self._peers.ask(question, self._deadline(), PAGE_WAIT)
        keys = [
            ListedKey(self._returned(one.key, "surrogateescape"), one.bytes, one.version) for one in page.keys
        ]
        return Page(keys, page.cursor)

    def status(self) -> Status:
        """Asks all nodes whether every key has all its copies."""
        return status.ask(self._peers, self.members())

    def _keys(self, prefix: bytes) -> Iterator[V]:
        cursor: bytes | None = b""
        while cursor is not None:
            page = self.page(prefix, cursor)
            yield from (listed.key for listed in page.keys)
            cursor = page.cursor

    def _value_of(self, key: Key, data: bytes) -> V:
        try:
            return self._returned(data)
        except UnicodeDecodeError as e:
            e.reason += f" in the value of the key {key!r:.200}; read it without text=True"
            raise

    def _returned(self, data: bytes, errors: str = "strict") -> V:
        returned: object = data.decode("utf-8", errors) if self._is_text else data
        return cast("V", returned)

    def _write(self, write: Write, if_version: int | None) -> WriteResult:
        if if_version is not None and type(if_version) is not int:
            raise TypeError(f"if_version is an int, not {type(if_version).__name__}")
        if not 0 <= (if_version or 0) < 2**63:
            raise ValueError(f"{if_version} is no version")
        write.if_version = if_version
        result = self._router.write([write])[0]
        if result.differs:
            raise Conflict(write.key, result.version)
        return result

    def _write_many(self, writes: Iterable[Write]) -> int:
        existed = 0
        for batch in _batches(writes, lambda write: len(write.key) + len(write.value or b"")):
            last = {write.key: write for write in batch}  # a repeated attempt could overtake a later write
            existed += sum(result.existed for result in self._router.write(list(last.values())))
        return existed


def _checked(given: Key, what: str, most: int) -> bytes:
    """A node closes the connection of a message that is too large, which looks as if it had failed."""
    data = as_bytes(given, what)
    if len(data) > most:
        raise ValueError(f"a {what} of {len(data)} bytes; at most {most} are accepted")
    return data


def _key(key: Key) -> bytes:
    return _checked(key, "key", MAX_KEY)


def _value(value: Value) -> bytes:
    return _checked(value, "value", MAX_VALUE)


def _millis(ttl: float | timedelta | None) -> int | None:
    if ttl is None:
        return None
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if not hasattr(seconds, "__float__"):
        raise TypeError(f"ttl is a number of seconds or a timedelta, not {type(ttl).__name__}: {ttl!r}")
    if not 0 < seconds < MAX_TTL:
        raise ValueError(f"ttl is a time above 0, or None for a value that stays, not {ttl}")
    return math.ceil(seconds * 1000)


def _batches(items: Iterable[T], size: Callable[[T], int], most: int = MAX_BATCH_KEYS) -> Iterator[list[T]]:
    """The items in lists that fit into one message each."""
    batch: list[T] = []
    total = 0
    for item in items:
        if batch and (len(batch) == most or total + size(item) > MAX_BATCH_BYTES):
            yield batch
            batch, total = [], 0
        batch.append(item)
        total += size(item)
    if batch:
        yield batch
