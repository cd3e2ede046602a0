"""`Claim`, the calls with which one contender takes, renews and deletes the key of a lock.

A lock is a key with an expiry, whose value names its holder. Every write is conditional, and replaces either
no value or the contender's own value. That value is unique. It identifies the holder where the version
cannot: a rollback gives the same value a new version, and so does a write whose reply was lost.
"""

from __future__ import annotations

import logging
import math
import os
import random
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from ._cancellation import Scope
from ._connection import now
from ._errors import Error, LockBusy, RefusalKind, Refused
from ._router import MAX_WAIT, Router
from ._watches import NO_VERSION, version_of, wait_for_change
from .gen.diststore import Store
from .gen.diststore.ttypes import ReadResult, Write

MIN_TTL, MAX_TTL = 1.0, 86_400.0  # in seconds, like all durations in this module
CLOCK_MARGIN = 0.2  # how far the cluster time may jump ahead when another node becomes the primary
RETRY_PAUSE = 0.1
POLL_PAUSE = 1.0  # between two looks at a lock without a watch, and between two attempts to delete it
MAX_RACES = 3  # how often a step is repeated at once because the key's version has changed under it
FINAL = (
    RefusalKind.DENIED,
    RefusalKind.INVALID,
    RefusalKind.OUT_OF_SPACE,
    RefusalKind.OVER_LIMIT,
    RefusalKind.UNSUPPORTED,
)

log = logging.getLogger("thrifty_p2p")


class Grant(NamedTuple):
    """The result of a write that has taken or renewed a lock."""

    version: int
    sent_at: float
    valid_until: float  # the key cannot expire before this time


class Claim:
    def __init__(self, router: Router, name: bytes, ttl: float) -> None:
        if not MIN_TTL <= ttl <= MAX_TTL:
            raise ValueError(f"the ttl of a lock must be between one second and one day, not {ttl:g} seconds")
        self._router, self.name, self.ttl = router, name, ttl
        self.value = f"process {os.getpid()} on {socket.gethostname()} ({os.urandom(8).hex()})".encode()
        self.lock_id = router, name  # the same for all claims that one client makes on this lock
        self._began = now()
        self._seen = 0  # the version that was read last
        self._is_written = False  # true if the key may have our value

    def acquire(self, deadline: float, waits: Scope) -> Grant:
        """Takes the lock. Raises `LockBusy` if somebody else still holds it at the deadline.

        Cancelling `waits` ends a wait. It never ends a write, which could then arrive after `withdraw`.
        """
        late_misses, is_failing = 0, False
        while late_misses <= MAX_RACES:
            try:
                version = waits.run(lambda: self._wait(deadline))
                grant = None if version is None else self._write(version)
            except Error as e:
                if e.kind in FINAL or now() >= deadline:
                    raise
                if not is_failing:
                    log.warning("still trying to take the lock %r: %s", self.name, e)
                is_failing = True
                time.sleep(RETRY_PAUSE)
                continue
            is_failing = False
            # A write that has waited for a failover has used up much of its lease, or all of it.
            if grant and now() - grant.sent_at <= self.ttl / 2:
                return grant
            # A miss does not show that the lock is busy, so even a caller who cannot wait looks again.
            late_misses += now() >= deadline
        raise LockBusy(f"the lock {self.name!r} could not be taken in time")

    def renew(self, version: int | None, may_go_on: Callable[[], bool]) -> Grant | None:
        """Renews the lock, which last had `version`. Returns None if the key no longer has our value."""
        while version is not None and may_go_on():
            if grant := self._write(version):
                return grant
            version = self._own_version()
        return None

    def delete(self, version: int) -> bool:
        """Deletes the key, which last had `version`. Returns false if it no longer has our value."""
        for _ in range(MAX_RACES):
            if not self._router.write([Write(self.name, if_version=version)])[0].differs:
                break
            own = self._own_version()
            if own is None:
                self._is_written = False
                return False
            version = own
        self._is_written = False
        return True

    def withdraw(self) -> None:
        """Deletes the key if it has our value. Keeps trying until the key must have expired."""
        expiry = now() + self.ttl
        while self._is_written and now() < expiry:
            with suppress(Error):
                if own := self._own_version():
                    self.delete(own)
                return
            time.sleep(POLL_PAUSE)

    def _wait(self, deadline: float) -> int | None:
        """Waits for a few seconds at most. Returns the version to replace, or None if the lock is busy."""
        found = self._read()
        if found.value == self.value:
            return version_of(found)
        if now() < deadline:
            return 0 if self._until_free(version_of(found), min(deadline, now() + MAX_WAIT)) else None
        if found.value is not None:
            raise LockBusy(f"the lock {self.name!r} is held by {found.value!r:.200}")
        # A caller who cannot wait takes a free lock without regard to the queue.
        return 0

    def _read(self) -> ReadResult:
        found = self._router.read([self.name])[0]
        if self._router.feature_level == 0:
            # Legacy nodes rule out locks. The level may be out of date, so it is the node that refuses.
            found = wait_for_change(self._router, self.name, NO_VERSION, now())
        if found.value is not None and not found.expires_at and found.version != self._seen:
            log.warning("the key %r has a value that never expires, so the lock is busy", self.name)
        self._seen = version_of(found)
        return found

    def _until_free(self, version: int, until: float) -> bool:
        """Returns true when it is time to try the lock, which was just read with `version`."""

        def queue(node: Store.Client, wait: int) -> bool:
            return bool(node.wait_for_lock(self.name, int((now() - self._began) * 1000), wait, False))

        try:
            return self._router.long_poll(self.name, until, queue)
        except Refused as e:
            # The node has no room for another watcher, or a legacy node has just joined.
            if e.kind not in (RefusalKind.OVER_LIMIT, RefusalKind.UNSUPPORTED):
                raise
        if version != 0:
            time.sleep(min(POLL_PAUSE * random.SystemRandom().uniform(0.5, 1.5), max(until - now(), 0)))
        return version == 0

    def _write(self, version: int) -> Grant | None:
        # The primary starts the time to live at some moment between the request and the reply. Only the time
        # of the request is certain not to be later.
        sent_at = now()
        write = Write(self.name, self.value, if_version=version, ttl=math.ceil(self.ttl * 1000))
        try:
            result = self._router.write([write])[0]
        except Error as e:
            self._is_written |= e.may_have_taken_effect
            raise
        self._is_written |= not result.differs
        # The clocks of the nodes may run up to a tenth faster than this host's clock.
        valid_until = sent_at + 0.9 * self.ttl - CLOCK_MARGIN
        return None if result.differs else Grant(result.version, sent_at, valid_until)

    def _own_version(self) -> int | None:
        found = self._router.read([self.name])[0]
        return version_of(found) if found.value == self.value else None
