"""`Scope` lets one thread cancel the calls that another thread makes."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import TypeVar

from .connection import Connection

T = TypeVar("T")


class Cancelled(BaseException):
    """Ends a cancelled call. It is no `Exception`, so that no retry loop catches it."""


class Scope:
    """The calls of one piece of work. In a forked child, where greenlets live on, they count as cancelled."""

    def __init__(self) -> None:
        self._process = os.getpid()
        self._is_cancelled = False
        self._connection: Connection | None = None  # the connection of the call in progress
        self._guard = threading.RLock()  # keeps `cancel` away from a connection that is back in its pool

    def run(self, work: Callable[[], T]) -> T:
        """Returns the result of `work`, whose calls raise `Cancelled` once this scope is cancelled."""
        token = current_scope.set(self)
        try:
            return work()
        finally:
            current_scope.reset(token)

    def cancel(self) -> None:
        """Ends the call in progress, without waiting for it. A write may still take effect."""
        with self._guard:
            self._is_cancelled = True
            if self._connection:
                self._connection.interrupt()

    def check(self) -> None:
        if self._is_cancelled or self._process != os.getpid():
            raise Cancelled

    def call(self, body: Callable[[Connection], T], connection: Connection) -> T:
        self._connection = connection
        try:
            self.check()
            return body(connection)
        finally:
            with self._guard:
                self._connection = None
            # The caller must neither reuse an interrupted connection nor blame its node.
            self.check()


current_scope: ContextVar[Scope | None] = ContextVar("thrifty_p2p scope", default=None)
