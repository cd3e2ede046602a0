"""`Lease`, the thread that takes, renews and releases a lock, and the time for which the lock is valid.

That one thread makes all calls, and the application only waits for it. Ctrl-C, a timeout of gevent and the
cancellation of a task can therefore strike at any point without leaving a write half done.
"""

from __future__ import annotations

import atexit
import logging
import math
import os
import sys
import threading
from concurrent.futures import Future
from contextlib import suppress
from enum import Enum, auto

from ._cancellation import Cancelled, Scope
from ._claim import RETRY_PAUSE, Claim, Grant
from ._connection import now
from ._errors import Error, LockLost
from ._local_queue import queues_of

RENEWALS = 6  # the number of renewals within one time to live
MAX_SLEEP = 0.25  # the most seconds between two looks at the clock, as a timeout does not count a suspend
RELEASE_TIMEOUT = 0.25  # how many seconds a release may take if the cluster is healthy
EXIT_TIMEOUT = 2.0  # how many seconds an exiting interpreter waits for its locks to be released

log = logging.getLogger("thrifty_p2p")


class Stage(Enum):
    WAITING = auto()
    RENEWING = auto()
    RELEASING = auto()  # the holder has asked the thread to delete the key
    RELEASED = auto()
    LOST = auto()  # the lease has run out, or the key no longer has the holder's value


class Handle(Enum):
    """What has become of the application's `Lock` object."""

    ALIVE = auto()
    DROPPED = auto()  # the application may still rely on the lock
    ABANDONED = auto()  # dropped, and known to be unwanted


class Lease:
    """The thread waits for the lock until the deadline."""

    def __init__(self, claim: Claim, deadline: float) -> None:
        self.name, self.value = claim.name, claim.value
        self.handle = Handle.ALIVE  # not guarded, because a finalizer must not take a lock
        self._claim, self._deadline = claim, deadline
        self._process = os.getpid()
        threading.current_thread()  # makes a calling greenlet count as a daemon thread at exit
        self._may_call = threading.Event()
        self._calls, self._waits = Scope(), Scope()
        # Guards the stage and the end of the lease, and is never held in a call. Ctrl-C could interrupt the
        # condition's own `with` halfway.
        self._guard = threading.RLock()
        self._changed = threading.Condition(self._guard)
        self._stage = Stage.WAITING
        self._valid_until = 0.0  # once set, it moves only while it is in the future
        self._ended = threading.Event()

    def start(self) -> Future[int]:
        """Starts the thread, and returns the future fencing token. Call `give_up` if you stop waiting."""
        token: Future[int] = Future()
        token.set_running_or_notify_cancel()
        threading.Thread(target=self._run, args=(token,), name="thrifty_p2p lock", daemon=True).start()
        return token

    @property
    def is_detached(self) -> bool:
        """True in a forked child and at Python's very end, where the thread is gone and may hold `_guard`."""
        return self._process != os.getpid() or sys.is_finalizing()

    def time_left(self) -> float:
        if self.is_detached:
            return 0.0
        with self._guard:
            return self._lease_left() if self._stage is Stage.RENEWING else 0.0

    def outlasts(self, until: float) -> bool:
        """Returns true at the time `until`, or false as soon as the lock is lost or being released."""
        return not self.is_detached and self._stays_in(Stage.RENEWING, until)

    def give_up(self) -> None:
        """Tells the thread to stop waiting or to delete the key. It does not block."""
        if self.is_detached:
            return
        with self._guard:
            if self._stage is Stage.WAITING or self.time_left():
                self._enter(Stage.RELEASING)
        self._waits.cancel()
        self._may_call.set()

    def release(self, timeout: float = math.inf) -> bool:
        """Gives up, and waits for the deletion while the lease lasts. Returns false after a loss."""
        if self.is_detached:
            return False
        self.give_up()
        self._stays_in(Stage.RELEASING, now() + timeout)
        return self._stage in (Stage.RELEASING, Stage.RELEASED)

    def _run(self, token: Future[int]) -> None:
        _running.add(self)
        try:
            # Under gevent, a copy of this thread runs in a forked child. Its next call is cancelled.
            with suppress(Cancelled):
                self._calls.run(lambda: self._keep(token))
        finally:
            _running.discard(self)
            self._ended.set()
        if self.is_detached:
            # `threading` has forgotten the copy, and would print a traceback if it ended.
            threading.Event().wait()

    def _keep(self, token: Future[int]) -> None:
        try:
            with queues_of(self._process).place(self._claim.lock_id, self._may_call):
                left = max(self._deadline - now(), 0)
                self._may_call.wait(None if left > threading.TIMEOUT_MAX else left)
                if not left:
                    self._wait_for_releases()
                grant = self._claim.acquire(self._deadline, self._waits)
        except Cancelled:
            token.set_exception(LockLost(f"this process no longer waits for the lock {self.name!r}"))
        except BaseException as e:
            token.set_exception(e)
        else:
            with self._guard:
                if self._stage is Stage.WAITING:
                    self._stage, self._valid_until = Stage.RENEWING, grant.valid_until
            token.set_result(grant.version)
            self._delete(self._renew(grant))
        self._claim.withdraw()

    def _wait_for_releases(self) -> None:
        """Keeps a caller who cannot wait from finding the lock busy right after its own cancelled block."""
        deadline = now() + RELEASE_TIMEOUT
        for lease in _running.copy():
            if lease._claim.lock_id == self._claim.lock_id and not lease.is_detached:
                lease._wait_while_releasing(deadline)

    def _wait_while_releasing(self, until: float) -> None:
        """Waits even if the lock has been abandoned, which ends its lease but does not delete its key."""
        with self._guard:
            self._changed.wait_for(lambda: self._stage is not Stage.RELEASING, max(until - now(), 0))

    def _renew(self, grant: Grant) -> Grant:
        """Renews the lock until it is released or lost, and returns the last grant."""
        interval = self._claim.ttl / RENEWALS
        due, has_warned = grant.sent_at + interval, False
        while self.outlasts(min(due, now() + MAX_SLEEP)):
            if self.handle is Handle.DROPPED and not has_warned:
                has_warned = True
                log.warning(
                    "the lock %r stays held until this process exits, although nothing refers to it; "
                    "use `with`, or keep the result of `lock`",
                    self.name,
                )
            if now() < due:
                continue
            try:
                renewed = self._claim.renew(grant.version, lambda: self.time_left() > 0)
            except Error as e:
                log.debug("cannot renew the lock %r: %s", self.name, e)
                due = now() + RETRY_PAUSE
                continue
            if renewed is None:
                break
            grant, due = renewed, renewed.sent_at + interval
            with self._guard:
                if self._lease_left():
                    self._valid_until = grant.valid_until
        return grant

    def _delete(self, grant: Grant) -> None:
        self._calls.check()
        with self._guard:
            is_releasing = self._stage is Stage.RELEASING
            if not is_releasing:
                self._enter(Stage.LOST)
        if self.handle is Handle.ABANDONED and not is_releasing and now() < self._valid_until:
            log.warning("releasing the lock %r: its caller has given up, and nothing refers to it", self.name)
        # Even after a loss the key may still have our value, which would keep the waiters waiting.
        try:
            was_own = self._claim.delete(grant.version)
        except Error as e:
            log.warning(
                "cannot release the lock %r now, so it may stay taken until it expires: %s", self.name, e
            )
            was_own = True
        if is_releasing:
            self._enter(Stage.RELEASED if was_own else Stage.LOST)

    def _lease_left(self) -> float:
        if self.handle is Handle.ABANDONED or self.is_detached:
            return 0.0
        return max(self._valid_until - now(), 0.0)

    def _enter(self, stage: Stage) -> None:
        with self._guard:
            self._stage = stage
            self._changed.notify_all()

    def _stays_in(self, stage: Stage, until: float) -> bool:
        """Returns true at the time `until`, or false as soon as the lock leaves `stage` or its lease ends."""
        with self._guard:
            while self._stage is stage and self._lease_left():
                if now() >= until:
                    return True
                self._changed.wait(min(until - now(), self._lease_left(), MAX_SLEEP))
            return False

    @staticmethod
    def release_at_exit() -> None:
        """Releases the locks of this process, except for those that a daemon thread may still be using."""
        deadline = now() + EXIT_TIMEOUT
        unused = [lease for lease in _running.copy() if not lease.is_detached]
        if any(it.daemon and not it.name.startswith("thrifty_p2p ") for it in threading.enumerate()):
            unused = [
                lease for lease in unused if lease._stage is not Stage.WAITING and not lease.time_left()
            ]
        for lease in unused:
            lease.give_up()
        for lease in unused:
            lease._ended.wait(max(deadline - now(), 0))


_running: set[Lease] = set()
# The exit handlers that an application registers after its imports run first, and still hold their locks.
atexit.register(Lease.release_at_exit)
