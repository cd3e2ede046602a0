"""Watches, which follow one key or all keys with a prefix.

A watch is a series of *long polls*, which are calls that the node answers only when something has changed, or
after a few seconds. It needs no thread, and does nothing while its caller is busy with the last result.

The generators yield a list of news after every step, even an empty one. A thread that takes a step for
an asyncio task therefore ends within seconds.
"""

from __future__ import annotations

import heapq
import logging
import math
import time
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from ._connection import now
from ._errors import Error, RefusalKind
from ._peers import pause
from ._router import MAX_WAIT, Router
from .gen.diststore import ttypes

ERROR_PAUSE = 0.25  # in seconds, like all durations in this module
EXPIRY_RETRY = 0.01  # the least time between two reads of a value that should have expired
NO_VERSION = -1  # no key has this version, so the first poll of a watch returns at once

T = TypeVar("T")
Pairs = Iterable[tuple[bytes, ttypes.ReadResult]]

log = logging.getLogger("thrifty_p2p")


def version_of(found: ttypes.ReadResult) -> int:
    return 0 if found.value is None else int(found.version)


def wait_for_change(router: Router, key: bytes, version: int, deadline: float) -> ttypes.ReadResult:
    """Returns the state of a key as soon as its version differs from `version`, or at the deadline."""
    while True:
        asked_at = now()
        found = router.long_poll(key, deadline, lambda stub, wait: stub.wait_for_change(key, version, wait))
        if version_of(found) != version or now() >= deadline:
            return found
        if now() - asked_at < MAX_WAIT / 2:  # avoids a busy loop while the nodes disagree about the members
            pause()


def watch_key(router: Router, key: bytes, deadline: float) -> Iterator[list[ttypes.ReadResult]]:
    """Yields the state of a key, and then each new state until the deadline."""
    version, outage = NO_VERSION, Outage(key)

    def poll() -> ttypes.ReadResult:
        return wait_for_change(router, key, version, min(deadline, now() + MAX_WAIT))

    while True:
        found = outage.tolerate(poll)
        if found is not None and version_of(found) != version:
            version = version_of(found)
            yield [found]
        else:
            yield []
        if now() >= deadline:
            return


class PrefixWatch:
    """Follows the keys with a prefix, and remembers the version of each key that it has yielded.

    Three sources say which keys may have changed: the long poll, a listing whenever the node asks for one,
    and the expiry times of the values. These are only hints. The watch reads each such key, and yields it if
    its version differs. All results come from reads that follow one another, so a key never goes back.

    `listing` returns the keys with their versions. `read` reads the first few of the given keys.
    """

    def __init__(
        self,
        router: Router,
        prefix: bytes,
        listing: Callable[[], Iterable[tuple[bytes, int]]],
        read: Callable[[Iterable[bytes]], Pairs],
    ) -> None:
        self._router, self._prefix, self._listing, self._read = router, prefix, listing, read
        self._cursor = b""
        self._versions: dict[bytes, int] = {}  # the keys that had a value when they were last read
        self._due: dict[bytes, float] = {}  # when each expiring key is read again, on the clock of `now`
        self._timers: list[tuple[float, bytes]] = []  # a heap of the items of `_due`, and of outdated items
        self._offset = 0.0  # the cluster's date minus `now`; this host's own wall clock may be wrong
        self._hinted: list[bytes] = []  # the keys that may have changed, with the next key to read last

    def changes(self, deadline: float) -> Iterator[Pairs]:
        """Yields every key with its state, and then each change until the deadline."""
        outage = Outage(self._prefix)
        while True:
            changes = outage.tolerate(lambda: self._advance(deadline))
            yield changes or []
            if now() >= deadline and (changes is None or not self._hinted):
                return

    def _advance(self, deadline: float) -> Pairs:
        """Reads some of the hinted keys, and returns the changes. Waits for hints first if there are none."""
        if not self._hinted:
            self._hinted = sorted(self._wait_for_hints(deadline), reverse=True)
        pairs = list(self._read(reversed(self._hinted)))
        del self._hinted[len(self._hinted) - len(pairs) :]
        return [(key, found) for key, found in pairs if self._record(key, found)]

    def _wait_for_hints(self, deadline: float) -> set[bytes]:
        if self._timers:
            deadline = min(deadline, self._timers[0][0])
        # The call goes to the node that would store the prefix if it were a key. Watchers of one prefix then
        # share that node's subscriptions, and different prefixes are spread over the cluster.
        reply = self._router.long_poll(
            self._prefix, deadline, lambda stub, wait: stub.wait_for_prefix(self._prefix, self._cursor, wait)
        )
        self._offset = reply.date / 1000 - now()
        hints = set(reply.keys)
        if reply.must_list:
            listed = set(self._listing())
            hints.update(key for key, _ in listed.symmetric_difference(self._versions.items()))
        # The cursor advances only now, so that the node asks again for a listing that has failed.
        self._cursor = reply.cursor
        while self._timers and self._timers[0][0] <= now():
            due, key = heapq.heappop(self._timers)
            if self._due.get(key) == due:
                hints.add(key)
        return hints

    def _record(self, key: bytes, found: ttypes.ReadResult) -> bool:
        """Remembers the state of a key, and returns true if it is new."""
        before = self._versions.pop(key, 0)
        self._due.pop(key, None)
        if found.value is not None:
            self._versions[key] = found.version
            if found.expires_at:
                self._due[key] = max(found.expires_at / 1000 - self._offset, now() + EXPIRY_RETRY)
                heapq.heappush(self._timers, (self._due[key], key))
        if len(self._timers) > 2 * len(self._due):  # each renewal leaves an outdated timer behind
            self._timers = sorted((due, expiring) for expiring, due in self._due.items())
        return version_of(found) != before


class Outage:
    """Decides which errors the watch of `key` outlasts, and logs when they begin and end."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._has_succeeded = self._is_failing = False

    def tolerate(self, step: Callable[[], T]) -> T | None:
        """Returns the result of `step`. If it has failed and should be repeated, pauses and returns None."""
        try:
            result = step()
        except Error as e:
            # A failover can crowd the watchers onto fewer nodes, and that must not end a running watch.
            has_no_room = e.kind is RefusalKind.OVER_LIMIT and not self._has_succeeded
            if has_no_room or e.kind in (RefusalKind.UNSUPPORTED, RefusalKind.INVALID, RefusalKind.DENIED):
                raise
            if not self._is_failing:
                log.warning("the watch of %.60r is interrupted and keeps trying: %s", self._key, e)
            self._is_failing = True
            time.sleep(ERROR_PAUSE)
            return None
        if self._is_failing:
            log.info("the watch of %.60r works again", self._key)
        self._has_succeeded, self._is_failing = True, False
        return result


def deadline_after(timeout: float | None) -> float:
    """Checks a caller's timeout, and returns the time at which it ends."""
    if timeout is None:
        return math.inf
    if not hasattr(timeout, "__float__"):
        raise TypeError(f"timeout must be a number of seconds or None, not {type(timeout).__name__}")
    if math.isnan(timeout) or timeout < 0:
        raise ValueError(f"timeout must be at least 0, or None for no limit, not {timeout}")
    return now() + timeout
