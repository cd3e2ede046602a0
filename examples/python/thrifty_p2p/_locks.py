"""`Lock`, the application's handle of a lock. Locks follow the same rules as in Rust."""

from __future__ import annotations

from collections.abc import Callable

from ._errors import LockLost
from ._lease import RELEASE_TIMEOUT, Handle, Lease
from ._watches import deadline_after

DEFAULT_TTL = 30.0  # in seconds


def is_cancellation(exception: type[BaseException] | None) -> bool:
    """Returns true if a block that ends with `exception` has no time to wait for the release of its lock."""
    if exception is None or issubclass(exception, (SystemExit, GeneratorExit)):
        return False
    return issubclass(exception, TimeoutError) or not issubclass(exception, Exception)


class BaseLock:
    """What `Lock` and `AsyncLock` have in common. The lease's thread never refers to this object."""

    def __init__(self, lease: Lease, token: int) -> None:
        self._lease, self.token = lease, token
        # Returns true if the caller of `lock` is known to have given up.
        self._is_unwanted: Callable[[], bool] = lambda: False

    def __del__(self) -> None:
        self._lease.handle = Handle.ABANDONED if self._is_unwanted() else Handle.DROPPED

    def __repr__(self) -> str:
        return f"<Lock {self._lease.name!r} with token {self.token}, {self.time_left:.1f} s left>"

    @property
    def time_left(self) -> float:
        """The seconds for which the lock would still be held if every further renewal failed."""
        return self._lease.time_left()

    @property
    def is_held(self) -> bool:
        """True if this process still holds the lock. It makes no call."""
        return self.time_left > 0

    def check(self) -> None:
        """Raises `LockLost` unless this process still holds the lock."""
        if not self.is_held:
            raise LockLost(f"the lock {self._lease.name!r} is no longer held")

    def _end_block(self, was_held: bool, exception: type[BaseException] | None) -> None:
        if not was_held and exception is None and not self._lease.is_detached:
            raise LockLost(f"the lock {self._lease.name!r} was lost before the end of the block")


class Lock(BaseLock):
    """A lock that this process has taken with `Store.lock`. A background thread renews it.

    The lock is lost if it cannot be renewed in time, and a lost lock stays lost. Nothing interrupts your code
    then, so call `check()` before each step. A process can be paused right after that check, so also pass
    `token` to the resource that the lock protects. It is larger than the token of every earlier holder.

    The end of a `with` block releases the lock, and raises `LockLost` if the lock was lost. A lock that is
    never released stays held until the process exits. A forked child does not hold its parent's lock.
    """

    def __enter__(self) -> Lock:
        try:
            self.check()
        except BaseException:  # after ctrl-C at this point, Python does not call `__exit__`
            self._lease.give_up()
            raise
        return self

    def __exit__(self, exception: type[BaseException] | None, *_: object) -> None:
        self._is_unwanted = lambda: True  # in case a signal interrupts the following steps
        if exception is KeyboardInterrupt:
            # A worker of `multiprocessing` is about to exit without running `atexit`.
            self._lease.release(RELEASE_TIMEOUT)
        elif is_cancellation(exception):
            self._lease.give_up()
        else:
            self._end_block(self.release(), exception)

    def wait_until_lost(self, timeout: float | None = None) -> bool:
        """Returns true as soon as the lock is lost or released, or false after `timeout` seconds."""
        return not self._lease.outlasts(deadline_after(timeout))

    def release(self) -> bool:
        """Releases the lock. Returns true if it was held until its release, and false if it was lost.

        If the cluster cannot be reached, this blocks for at most `time_left`, and the thread keeps trying.
        """
        return self._lease.release()
