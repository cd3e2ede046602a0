"""`Scope` lets one thread cancel the calls that other threads make."""

from __future__ import annotations

import inspect
import os
import threading
from collections.abc import Callable
from contextvars import ContextVar
from traceback import walk_tb
from typing import TypeVar

T = TypeVar("T")


class Cancelled(BaseException):
    """Ends a cancelled call. It is no `Exception`, so that no retry loop catches it."""


class Scope:
    """The calls of one piece of work. In a forked child, where greenlets live on, they count as cancelled."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._is_cancelled = False
        self._interrupts: set[Callable[[], None]] = set()  # each one ends a wait that is in progress
        self._guard = threading.RLock()  # keeps `cancel` away from a connection that is back in its pool

    def run(self, work: Callable[[], T]) -> T:
        """Returns the result of `work`, whose calls raise `Cancelled` once this scope is cancelled."""
        token = current_scope.set(self)
        try:
            return work()
        finally:
            current_scope.reset(token)

    def cancel(self) -> None:
        """Ends the calls in progress, without waiting for them. A write may still take effect."""
        with self._guard:
            self._is_cancelled = True
            for interrupt in self._interrupts.copy():
                interrupt()

    def check(self) -> None:
        if self._is_cancelled or self._process != os.getpid():
            raise Cancelled

    def call(self, wait: Callable[[], T], interrupt: Callable[[], None]) -> T:
        self._interrupts.add(interrupt)
        try:
            self.check()
            return wait()
        finally:
            with self._guard:
                self._interrupts.discard(interrupt)
            # The caller must neither reuse an interrupted connection nor blame its node.
            self.check()


def cancellable(wait: Callable[[], T], interrupt: Callable[[], None]) -> T:
    """Returns the result of `wait`. Cancelling this thread's scope calls `interrupt` to end the wait."""
    scope = current_scope.get()
    return scope.call(wait, interrupt) if scope else wait()


def is_from_signal(error: BaseException) -> bool:
    """Returns true if a signal handler raised `error`, which may be a `TimeoutError` like a socket's.

    A handler is recognized by its argument, the frame that the signal has interrupted.
    """
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    for caller, called in zip(frames, frames[1:]):
        names, rest, _, values = inspect.getargvalues(called)
        more = values.get(rest or "")
        arguments = [*map(values.get, names), *(more if isinstance(more, tuple) else ())]
        if any(argument is caller for argument in arguments):
            return True
    return False


current_scope: ContextVar[Scope | None] = ContextVar("thrifty_p2p scope", default=None)
