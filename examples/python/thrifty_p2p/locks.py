"""Locks, which are built from conditional writes, expiry and watches, by the same rules as in Rust.

A lock is a key with an expiry, whose value names its holder. Every write is conditional, and replaces either
no value or the contender's own value. That value is unique. It identifies the holder where the version
cannot: a rollback gives the same value a new version, and so does a write whose reply was lost.
"""

from __future__ import annotations

import logging
import math
import os
import socket
import threading
import time
from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from .connection import now
from .errors import Error, LockBusy, LockLost, RefusalKind
from .gen.diststore.ttypes import Write
from .peers import QUESTION_TIMEOUT, Peers
from .router import MAX_WAIT, Router
from .watches import NO_VERSION, deadline_after, version_of, wait_for_change

DEFAULT_TTL = 30.0  # in seconds, like all durations in this module
MIN_TTL, MAX_TTL = 1.0, 86_400.0
RENEWALS = 6  # the number of renewals within one time to live
CLOCK_MARGIN = 0.2  # how far the cluster time may jump ahead when another node becomes the primary
RETRY_PAUSE = 0.1
MAX_SLEEP = 0.25  # the longest wait between two looks at the clock, as a timeout does not count a suspend
MAX_RACES = 3  # how often a step is repeated at once because the key's version has changed under it
FINAL = (RefusalKind.INVALID, RefusalKind.OUT_OF_SPACE, RefusalKind.OVER_LIMIT, RefusalKind.UNSUPPORTED)

log = logging.getLogger("thrifty_p2p")


def warn_about_partitions(peers: Peers) -> bool:
    """Logs a warning if the cluster serves on both sides of a partition. Returns false if no node says."""
    try:
        stops = peers.ask(lambda node: node.stub.stats(False), now() + QUESTION_TIMEOUT).stops_on_split
    except Error:
        return False
    if stops is False:
        log.warning(
            "a network partition can give a lock two holders, because this cluster does not run with "
            "--on-split stop"
        )
    return stops is not None


class Grant(NamedTuple):
    """The result of a write that has taken or renewed a lock."""

    version: int
    sent_at: float
    valid_until: float  # the key cannot expire before this time


class Claim:
    """The calls with which one contender takes, renews and deletes the key of a lock."""

    def __init__(self, router: Router, name: bytes, ttl: float) -> None:
        if not MIN_TTL <= ttl <= MAX_TTL:
            raise ValueError(f"the ttl of a lock must be between one second and one day, not {ttl:g} seconds")
        self._router, self.name, self.ttl = router, name, ttl
        self._value = f"process {os.getpid()} on {socket.gethostname()} ({os.urandom(8).hex()})".encode()

    def acquire(self, deadline: float) -> Grant:
        """Takes the lock. Raises `LockBusy` if somebody else still holds it at the deadline."""
        seen, late_misses, is_failing = NO_VERSION, 0, False
        while late_misses <= MAX_RACES:
            try:
                found = wait_for_change(self._router, self.name, seen, min(deadline, now() + MAX_WAIT))
                is_free = found.value in (None, self._value)
                grant = self._write(version_of(found)) if is_free else None
            except Error as e:
                if e.kind in FINAL or now() >= deadline:
                    raise
                if not is_failing:
                    log.warning("still trying to take the lock %r: %s", self.name, e)
                seen, is_failing = NO_VERSION, True
                time.sleep(RETRY_PAUSE)
                continue
            is_failing = False
            if is_free:
                # A write that has waited for a failover has used up much of its lease, or all of it.
                if grant and now() - grant.sent_at <= self.ttl / 2:
                    return grant
                # A miss does not show that the lock is busy, so even a caller who cannot wait looks again.
                seen = NO_VERSION
                late_misses += now() >= deadline
            elif now() >= deadline:
                raise LockBusy(f"the lock {self.name!r} is held by {found.value!r:.200}")
            else:
                if not found.expires_at and found.version != seen:
                    log.warning("the key %r has a value that never expires, so the lock is busy", self.name)
                seen = found.version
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
                return False
            version = own
        return True

    def _write(self, version: int) -> Grant | None:
        # The primary starts the time to live at some moment between the request and the reply. Only the time
        # of the request is certain not to be later.
        sent_at = now()
        write = Write(self.name, self._value, if_version=version, ttl=math.ceil(self.ttl * 1000))
        result = self._router.write([write])[0]
        # The clocks of the nodes may run up to a tenth faster than this host's clock.
        valid_until = sent_at + 0.9 * self.ttl - CLOCK_MARGIN
        return None if result.differs else Grant(result.version, sent_at, valid_until)

    def _own_version(self) -> int | None:
        found = self._router.read([self.name])[0]
        return version_of(found) if found.value == self._value else None


class Stage(Enum):
    RENEWING = auto()
    RELEASING = auto()  # the holder has asked the thread to delete the key
    RELEASED = auto()
    LOST = auto()  # the lease has run out, or the key no longer has the holder's value


class Lock:
    """A lock that this process has taken with `Store.lock`. A background thread renews it.

    The lock is lost if it cannot be renewed in time, and a lost lock stays lost. Nothing interrupts your code
    then, so call `check()` before each step. A process can be paused right after that check, so also pass
    `token` to the resource that the lock protects. It is larger than the token of every earlier holder.

    The end of a `with` block releases the lock, and raises `LockLost` if the lock was lost. A forked child
    does not hold its parent's lock.
    """

    def __init__(self, claim: Claim, grant: Grant) -> None:
        self.token = grant.version
        self._claim, self._process = claim, os.getpid()
        self._changed = threading.Condition()  # guards the next two attributes, and is never held in a call
        self._stage = Stage.RENEWING
        self._valid_until = grant.valid_until  # moves only while it is in the future
        threading.Thread(target=self._keep, args=(grant,), name="thrifty_p2p lock", daemon=True).start()

    def __repr__(self) -> str:
        return f"<Lock {self._claim.name!r} with token {self.token}, {self.time_left:.1f} s left>"

    def __enter__(self) -> Lock:
        self.check()
        return self

    def __exit__(self, exception: type[BaseException] | None, *_: object) -> None:
        if self._process == os.getpid() and not self.release() and exception is None:
            raise LockLost(f"the lock {self._claim.name!r} was lost before the end of the block")

    @property
    def time_left(self) -> float:
        """The seconds for which the lock would still be held if every further renewal failed."""
        if self._process != os.getpid():
            return 0.0
        with self._changed:
            return self._lease_left() if self._stage is Stage.RENEWING else 0.0

    @property
    def is_held(self) -> bool:
        """True if this process still holds the lock. It makes no call."""
        return self.time_left > 0

    def check(self) -> None:
        """Raises `LockLost` unless this process still holds the lock."""
        if not self.is_held:
            raise LockLost(f"the lock {self._claim.name!r} is no longer held")

    def wait_until_lost(self, timeout: float | None = None) -> bool:
        """Returns true as soon as the lock is lost or released, or false after `timeout` seconds."""
        return self._process != os.getpid() or not self._stays_in(Stage.RENEWING, deadline_after(timeout))

    def release(self) -> bool:
        """Releases the lock. Returns true if it was held until its release, and false if it was lost.

        If the cluster cannot be reached, this blocks for at most `time_left`, and the lock expires by itself.
        """
        if self._process != os.getpid():
            return False
        with self._changed:
            if self.is_held:
                self._enter(Stage.RELEASING)
                self._stays_in(Stage.RELEASING, math.inf)
            return self._stage in (Stage.RELEASING, Stage.RELEASED)

    def _keep(self, grant: Grant) -> None:
        """Renews the lock until it is released or lost, and then deletes the key.

        One thread makes all these calls, so that a renewal cannot race with the deletion.
        """
        claim = self._claim
        due = grant.sent_at + claim.ttl / RENEWALS
        while self._stays_in(Stage.RENEWING, due):
            try:
                renewed = claim.renew(grant.version, lambda: self.is_held)
            except Error as e:
                log.debug("cannot renew the lock %r: %s", claim.name, e)
                due = now() + RETRY_PAUSE
                continue
            if renewed is None:
                break
            grant, due = renewed, renewed.sent_at + claim.ttl / RENEWALS
            with self._changed:
                if self._lease_left():
                    self._valid_until = grant.valid_until
        with self._changed:
            is_releasing = self._stage is Stage.RELEASING
            if not is_releasing:
                self._enter(Stage.LOST)
        # Even after a loss the key may still have our value, which would keep the waiters waiting.
        try:
            was_own = claim.delete(grant.version)
        except Error as e:
            log.warning("cannot release the lock %r, so it will expire: %s", claim.name, e)
            was_own = True
        if is_releasing:
            self._enter(Stage.RELEASED if was_own else Stage.LOST)

    def _lease_left(self) -> float:
        return max(self._valid_until - now(), 0.0)

    def _enter(self, stage: Stage) -> None:
        with self._changed:
            self._stage = stage
            self._changed.notify_all()

    def _stays_in(self, stage: Stage, until: float) -> bool:
        """Returns true at the time `until`, or false as soon as the lock leaves `stage` or its lease ends."""
        with self._changed:
            while self._stage is stage and self._lease_left():
                if now() >= until:
                    return True
                self._changed.wait(min(until - now(), self._lease_left(), MAX_SLEEP))
            return False
