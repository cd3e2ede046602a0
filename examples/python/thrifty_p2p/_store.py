"""`Store`, the client for the replicated key-value store."""

from __future__ import annotations

import math
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from itertools import chain
from typing import Generic, Literal, TypeVar, cast, overload

from . import _delivery, _snapshots, _status, _transactions, _updates, _watches
from ._claim import Claim
from ._connection import MAX_VALUE, now
from ._errors import Conflict, LockLost
from ._keys import K, Key, Value, as_bytes, several
from ._lease import Lease
from ._locks import DEFAULT_TTL, BaseLock, Lock
from ._network import MAX_TIMEOUT, Network
from ._peers import STORE
from ._router import Router, at_serving_node, size_of
from ._status import Status
from ._tls import Tls
from .gen.diststore.ttypes import (
    Comparison,
    KeyRange,
    PairPage,
    ReadResult,
    Update,
    UpdateKind,
    Write,
    WriteResult,
)

MAX_KEY = 65_531
MAX_PAGE = 65_536  # the maximum number of keys in a page
MAX_BATCH_KEYS = 512  # a batch has one timeout, and a busy node must be able to replicate it within a second
MAX_BATCH_BYTES = 1024 * 1024  # a single pair that is larger than this is sent in its own batch
MIN_BATCH_BYTES = 16 * 1024
FIRST_BATCH_BYTES = 128 * 1024  # later batches of writes are sized by the speed of the previous batch
BATCH_TIME = 0.2  # the share of the timeout that a batch of writes should take
WATCHED_VALUES = 256  # how many values `watch_prefix` fetches at a time
MAX_TTL = 1e15  # in seconds; the same duration in milliseconds must fit into 64 bits
PAGE_WAIT = 10.0  # how many seconds a node may spend collecting a page of keys from the other nodes

V = TypeVar("V", bytes, str)
T = TypeVar("T")


@dataclass(frozen=True)
class Entry(Generic[V]):
    """The value of a key, with its version and its expiry time."""

    value: V | None
    version: int  # unique among all values that the key ever has, or 0 if the key has no value
    expires_at: float | None  # in seconds since 1970, or None if the value does not expire


@dataclass(frozen=True)
class Change(Generic[V]):
    """The new state of a key that starts with a watched prefix. The other fields are as in `Entry`."""

    key: V
    value: V | None  # None if the key has been deleted or has expired
    version: int
    expires_at: float | None


@dataclass(frozen=True)
class ListedKey(Generic[V]):
    """A key in a listing, with the size of its value in bytes and its version."""

    key: V
    size: int
    version: int


@dataclass(frozen=True)
class Page(Generic[V]):
    """One page of a key listing. The keys are sorted by their bytes."""

    keys: list[ListedKey[V]]
    cursor: bytes | None  # pass this to `Store.page` to get the next page; None on the last page


class Store(Network, Generic[V]):
    """A client for the key-value store, which sends each request directly to the primary of a key.

    The client can be shared between threads and forked processes. Keys and values can be passed as `str` or
    `bytes`. They are returned as `bytes`, or as `str` if the client was created with `text=True`. The other
    arguments are the same as for `Network`.

    Every call can raise `Unavailable` or `Refused`. After a failed write, the exception's attribute
    `may_have_taken_effect` says whether the write could have been applied anyway.
    """

    _service = STORE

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
        """Returns the value of a key, or `default` if the key has no value."""
        value = self._router.read([_key(key)])[0].value
        return default if value is None else self._value_of(key, value)

    def read(self, key: Key) -> Entry[V]:
        """Returns the value of a key with its version, which a later write can pass as `if_version`."""
        return self._entry(key, self._router.read([_key(key)])[0])

    def wait_for_change(self, key: Key, version: int, timeout: float | None = None) -> Entry[V]:
        """Waits until the version of a key differs from `version`, and then returns what `read` would.

        Use `version=0` to wait until the key has a value. If the result still has `version`, then `timeout`
        seconds have passed without a change. During a failover, the call can take longer than `timeout`.
        """
        _check_version("version", version)
        found = _watches.wait_for_change(self._router, _key(key), version, _watches.deadline_after(timeout))
        return self._entry(key, found)

    def watch(self, key: Key, *, timeout: float | None = None) -> Iterator[Entry[V]]:
        """Yields the state of a key, and then each new state. `value` is None while the key has no value.

        States in between may be skipped, but the latest state always arrives. The iterator keeps trying while
        the cluster cannot be reached. It ends `timeout` seconds after this call, or never if that is None.
        """
        return (self._entry(key, found) for news in self._key_news(key, timeout) for found in news)

    def watch_prefix(self, prefix: Key = b"", *, timeout: float | None = None) -> Iterator[Change[V]]:
        """Yields every key that starts with `prefix`, and then each change of such a key, as `watch` does.

        The changes of different keys may arrive in another order than they were made.
        """
        return map(self._change, chain.from_iterable(self._prefix_news(prefix, timeout)))

    def put(
        self,
        key: Key,
        value: Value,
        *,
        ttl: float | timedelta | None = None,
        if_version: int | None = None,
        keep_ttl: bool = False,
    ) -> int:
        """Writes a value, waits until all replicas have it, and returns its version.

        If `ttl` is given, the value expires after that many seconds. With `keep_ttl=True`, it expires when
        the present value would have. If `if_version` is given, the write raises `Conflict` unless the key
        currently has that version. Use `if_version=0` to require that the key has no value.
        """
        if keep_ttl and ttl is not None:
            raise ValueError("pass either ttl or keep_ttl=True, not both")
        write = Write(_key(key), _value(value), ttl=_millis(ttl))
        return int(self._write(write, if_version, UpdateKind.KEEP_TTL if keep_ttl else None).version)

    def increment(self, key: Key, by: int = 1, ttl: float | timedelta | None = None) -> int:
        """Adds `by` to a counter exactly once, and returns the new number.

        A counter is a signed 64-bit number in decimal text, and a missing key counts as 0. The key keeps its
        expiry, and `ttl` applies only if this call creates the key. If the value is not a number, or if the
        result would overflow, the call raises `Refused` and changes nothing.
        """
        if type(by) is not int:
            raise TypeError(f"by must be an int, not {type(by).__name__}")
        if not -(2**63) <= by < 2**63:
            raise ValueError(f"by must be between -2**63 and 2**63 - 1, not {by}")
        update = Update(UpdateKind.INCREMENT, Write(_key(key), ttl=_millis(ttl)), by)
        return int(_updates.execute(self._router, update, self._deadline()).number)

    def touch(self, key: Key, ttl: float | timedelta | None, *, if_version: int | None = None) -> int:
        """Makes a value expire after `ttl` seconds, or never if `ttl` is None.

        The value stays the same, but gets a new version. Returns that version, or 0 if the key has no value.
        With `if_version`, the call raises `Conflict` unless the key has an unexpired value with that version.
        """
        write = Write(_key(key), ttl=_millis(ttl))
        result = self._write(write, if_version, UpdateKind.TOUCH)
        if result.existed:
            return int(result.version)
        if if_version is not None:
            raise Conflict(write.key, 0)
        return 0

    def delete(self, key: Key, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns true if it had a value. `if_version` works as it does in `put`."""
        return bool(self._write(Write(_key(key)), if_version).existed)

    def lock(self, name: Key, *, ttl: float | timedelta = DEFAULT_TTL, timeout: float | None = None) -> Lock:
        """Takes the lock that is stored in the key `name`. Use the result in a `with` statement.

        The call waits while somebody else holds the lock, or the cluster is unavailable. After `timeout`
        seconds, which may be 0, it raises `LockBusy` or `Unavailable`. If this process dies, the lock becomes
        free within `ttl` seconds. Waiters are served roughly in order. Locks are not reentrant.
        """
        lease = self._lease(name, ttl, timeout)
        try:
            lock = Lock(lease, lease.start().result())
            _delivery.track(lock)
            return lock
        except BaseException:
            lease.give_up()
            raise

    def get_many(self, keys: Iterable[Key]) -> list[V | None]:
        """Reads several keys in batches. Returns their values in order, with None for each missing key."""
        keys = several(keys)
        batches = _batches(map(_key, keys), len)
        values = [found.value for batch in batches for found in self._router.read(batch)]
        if not self._is_text:
            return values
        return [None if value is None else self._value_of(key, value) for key, value in zip(keys, values)]

    def put_many(
        self, pairs: Mapping[K, Value] | Iterable[tuple[K, Value]], *, ttl: float | timedelta | None = None
    ) -> None:
        """Writes several pairs in batches. If a key appears more than once, its last value wins.

        The operation is not atomic. After an error, some of the writes may have taken effect.
        """
        millis = _millis(ttl)
        items = pairs.items() if isinstance(pairs, Mapping) else pairs
        self._write_many(Write(_key(key), _value(value), ttl=millis) for key, value in items)

    def delete_many(self, keys: Iterable[Key]) -> int:
        """Deletes several keys and returns how many had a value. Like `put_many`, this is not atomic."""
        return self._write_many(Write(_key(key)) for key in several(keys))

    def read_atomically(self, keys: Iterable[Key]) -> list[Entry[V]]:
        """Returns what `read` would have returned for each key at one instant."""
        keys = several(keys)
        return list(map(self._entry, keys, _transactions.read(self._router, list(map(_key, keys)))))

    def write_atomically(
        self,
        writes: Mapping[K, Value | None],
        *,
        if_versions: Mapping[K, int] | None = None,
        if_held: BaseLock | None = None,
        ttl: float | timedelta | None = None,
    ) -> None:
        """Writes several keys at one instant, exactly once. The value None deletes a key.

        Nothing is written, and the call raises `Conflict`, unless each key in `if_versions` has its version
        there. Version 0 stands for no value. If the store does not have the lock `if_held` for this process
        any more, nothing is written either, and the call raises `LockLost`. After any other error, either
        all writes have been made or none: see `may_have_taken_effect`.
        """
        comparisons = [] if if_held is None else [Comparison(if_held._lease.name, value=if_held._lease.value)]
        for key, version in (if_versions or {}).items():
            _check_version("a version", version)
            comparisons.append(Comparison(_key(key), version))
        millis = _millis(ttl)
        sent = [
            Write(_key(key)) if value is None else Write(_key(key), _value(value), ttl=millis)
            for key, value in writes.items()
        ]
        differing = _transactions.write(self._router, comparisons, sent)
        if differing is None:
            return
        if if_held is not None and differing == if_held._lease.name:
            raise LockLost(f"nothing was written, because the lock {differing!r} is no longer held")
        found = self._router.read([differing])[0]
        raise Conflict(differing, 0 if found.value is None else found.version)

    def keys(self, prefix: Key = b"") -> Iterator[V]:
        """Yields the keys that start with `prefix`, sorted by their bytes.

        A key that has a value for the whole duration of the listing is yielded exactly once.
        """
        return (listed.key for listed in self._listed(_checked(prefix, "prefix", MAX_KEY)))

    def items(self, prefix: Key = b"") -> Iterator[tuple[V, V]]:
        """Yields a (key, value) tuple for each key that starts with `prefix`, in the same order as `keys`.

        All pairs come from one instant, which holds up the writes of the whole store for a moment. They are
        all read before the first is yielded. Beyond 64 MiB, they wait in a temporary file.
        """
        pairs = _snapshots.pairs(self._pair_page, _checked(prefix, "prefix", MAX_KEY))
        return ((self._returned(key, "surrogateescape"), self._value_of(key, value)) for key, value in pairs)

    def count(self, prefix: Key = b"") -> int:
        """Returns the number of keys that start with `prefix`."""
        return sum(1 for _ in self.keys(prefix))

    def page(self, prefix: Key = b"", cursor: bytes = b"", limit: int = MAX_PAGE) -> Page[V]:
        """Returns a page of at most `limit` keys that start with `prefix`.

        To continue a listing, pass the `cursor` of the previous page. The cost of a page depends only on its
        size.
        """
        if limit < 1:
            raise ValueError(f"limit must be at least 1, not {limit}")
        arguments = _checked(prefix, "prefix", MAX_KEY), as_bytes(cursor, "cursor"), min(limit, MAX_PAGE)
        question = partial(at_serving_node, lambda node: node.stub.list_keys(*arguments))
        page = self._peers.ask(question, self._deadline(), PAGE_WAIT)
        keys = [
            ListedKey(self._returned(one.key, "surrogateescape"), one.bytes, one.version) for one in page.keys
        ]
        return Page(keys, page.cursor)

    def status(self) -> Status:
        """Queries all nodes and reports whether every key is fully replicated."""
        return _status.ask(self._peers, self.members())

    def _pair_page(self, wanted: KeyRange) -> PairPage:
        question = partial(at_serving_node, lambda node: node.stub.list_pairs(wanted, False))
        return self._peers.ask(question, self._deadline(), PAGE_WAIT)

    def _lease(self, name: Key, ttl: float | timedelta, timeout: float | None) -> Lease:
        claim = Claim(self._router, _key(name), (_millis(ttl) or 0) / 1000)
        return Lease(claim, _watches.deadline_after(timeout))

    def _key_news(self, key: Key, timeout: float | None) -> Iterator[list[ReadResult]]:
        return _watches.watch_key(self._router, _key(key), _watches.deadline_after(timeout))

    def _prefix_news(self, prefix: Key, timeout: float | None) -> Iterator[_watches.Pairs]:
        checked = _checked(prefix, "prefix", MAX_KEY)

        def listing() -> Iterator[tuple[bytes, int]]:
            return ((as_bytes(listed.key), listed.version) for listed in self._listed(checked))

        def read(keys: Iterable[bytes]) -> _watches.Pairs:
            batch = next(_batches(keys, len, WATCHED_VALUES), [])
            return zip(batch, self._router.read(batch)) if batch else []

        follower = _watches.PrefixWatch(self._router, checked, listing, read)
        return follower.changes(_watches.deadline_after(timeout))

    def _change(self, pair: tuple[bytes, ReadResult]) -> Change[V]:
        key, entry = self._returned(pair[0], "surrogateescape"), self._entry(*pair)
        return Change(key, entry.value, entry.version, entry.expires_at)

    def _listed(self, prefix: bytes) -> Iterator[ListedKey[V]]:
        cursor: bytes | None = b""
        while cursor is not None:
            page = self.page(prefix, cursor)
            yield from page.keys
            cursor = page.cursor

    def _entry(self, key: Key, found: ReadResult) -> Entry[V]:
        if found.value is None:
            return Entry(None, 0, None)
        expires_at = found.expires_at and found.expires_at / 1000
        return Entry(self._value_of(key, found.value), found.version, expires_at)

    def _value_of(self, key: Key, data: bytes) -> V:
        try:
            return self._returned(data)
        except UnicodeDecodeError as e:
            e.reason += f" in the value of the key {key!r:.200}; read it without text=True"
            raise

    def _returned(self, data: bytes, errors: str = "strict") -> V:
        returned: object = data.decode("utf-8", errors) if self._is_text else data
        return cast("V", returned)

    def _write(self, write: Write, if_version: int | None, kind: int | None = None) -> WriteResult:
        if if_version is not None:
            _check_version("if_version", if_version)
        write.if_version = if_version
        if kind is None:
            result = self._router.write([write])[0]
        else:
            result = _updates.execute(self._router, Update(kind, write), self._deadline())
        if result.differs:
            raise Conflict(write.key, result.version)
        return result

    def _write_many(self, writes: Iterable[Write]) -> int:
        existed = 0
        max_bytes = FIRST_BATCH_BYTES

        def current_limit() -> int:
            return max_bytes

        for batch in _batches(writes, size_of, max_bytes=current_limit):
            # Send only the last write of each key. A retry of an earlier write could otherwise overwrite it.
            last = {write.key: write for write in batch}
            began = now()
            existed += sum(result.existed for result in self._router.write(list(last.values())))
            # A write expires if it arrives after the timeout, so a slow link needs small batches.
            speed = sum(map(size_of, last.values())) / max(now() - began, 0.001)
            max_bytes = min(max(int(speed * self._timeout * BATCH_TIME), MIN_BATCH_BYTES), MAX_BATCH_BYTES)
        return existed


def _checked(given: Key, what: str, most: int) -> bytes:
    """Converts an argument to bytes, and checks that it has at most `most` bytes.

    The client checks this itself because a node closes the connection when a message is too large, and that
    would look like a node failure.
    """
    data = as_bytes(given, what)
    if len(data) > most:
        raise ValueError(f"the {what} is {len(data)} bytes long, but the limit is {most} bytes")
    return data


def _key(key: Key) -> bytes:
    # The usual types avoid two calls, which is noticeable in a batch.
    data = key.encode("utf-8", "surrogateescape") if type(key) is str else key
    if type(data) is bytes and len(data) <= MAX_KEY:
        return data
    return _checked(key, "key", MAX_KEY)


def _value(value: Value) -> bytes:
    if type(value) is bytes and len(value) <= MAX_VALUE:
        return value
    return _checked(value, "value", MAX_VALUE)


def _check_version(name: str, version: int) -> None:
    if type(version) is not int:
        raise TypeError(f"{name} must be an int, not {type(version).__name__}")
    if not 0 <= version < 2**63:
        raise ValueError(f"{name} must be between 0 and 2**63 - 1, not {version}")


def _millis(ttl: float | timedelta | None) -> int | None:
    if ttl is None:
        return None
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if not hasattr(seconds, "__float__"):
        raise TypeError(f"ttl must be a number of seconds or a timedelta, not {type(ttl).__name__}: {ttl!r}")
    if not 0 < seconds < MAX_TTL:
        raise ValueError(
            f"ttl must be above 0 and below {MAX_TTL:g} seconds, or None for no expiry, not {ttl}"
        )
    return math.ceil(seconds * 1000)


def _batches(
    items: Iterable[T],
    size: Callable[[T], int],
    most: int = MAX_BATCH_KEYS,
    max_bytes: Callable[[], int] = lambda: MAX_BATCH_BYTES,
) -> Iterator[list[T]]:
    """Groups the items into lists that each fit into one message. `max_bytes` is called for each list."""
    batch: list[T] = []
    total, limit = 0, max_bytes()
    for item in items:
        length = size(item)
        if (total + length > limit and batch) or len(batch) == most:
            yield batch
            batch, total, limit = [], 0, max_bytes()
        batch.append(item)
        total += length
    if batch:
        yield batch
