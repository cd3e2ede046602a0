"""`Pool` keeps the idle connections to one node, and opens new ones in the background.

A caller only waits for a connection, so a name lookup or a handshake is not lost when the caller gives up.
As in `_peers`, each change of shared state is a single atomic operation.
"""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from ._background import spawn, threads
from ._cancellation import cancellable
from ._connection import Connection, now

MAX_IDLE = 60.0  # seconds; a connection that was idle for longer is dropped, as a firewall may forget it
MAX_KEPT = 64  # the most idle connections
MAX_OPENING = 8  # more handshakes at a time would slow down the calls, whose timeouts cause more handshakes


class Waiter:
    """A caller that waits for a connection, or for the reason why none can be opened."""

    def __init__(self) -> None:
        self.outcome: Connection | Exception = socket.timeout()
        self._asleep = threads().allocate_lock()
        self._asleep.acquire()

    def sleep(self, timeout: float) -> None:
        cancellable(lambda: self._asleep.acquire(timeout=timeout), self.wake)

    def wake(self) -> None:
        with suppress(RuntimeError):  # it may have been woken already
            self._asleep.release()


class Pool:
    def __init__(self) -> None:
        self._idle: deque[Connection] = deque(maxlen=MAX_KEPT)
        self._waiters: dict[Waiter, None] = {}
        self._permits = [None] * MAX_OPENING  # a thread takes one while it opens a connection
        self._may_keep = False  # an idle connection would block a legacy node, so a call must rule that out

    def take_idle(self) -> Connection | None:
        try:
            connection = self._idle.pop()
        except IndexError:
            return None
        if now() - connection.used_at > MAX_IDLE:
            self.drop_idle()  # the others are older
            return None
        return connection

    def wait_for(self, connect: Callable[[], Connection], timeout: float) -> Connection:
        """Returns the next connection that is opened or given back.

        Raises the exception of `connect`, or `socket.timeout`.
        """
        waiter = Waiter()
        try:
            self._waiters[waiter] = None
            if self._permits and not spawn(lambda: self._open(connect)):
                self._open(connect)
            waiter.sleep(timeout)
        except BaseException:
            self._waiters.pop(waiter, None)
            if isinstance(waiter.outcome, Connection):
                self._offer(waiter.outcome)
            raise
        self._waiters.pop(waiter, None)
        if isinstance(waiter.outcome, Exception):
            raise waiter.outcome
        return waiter.outcome

    def give_back(self, connection: Connection) -> None:
        """Takes a connection whose call has succeeded."""
        self._may_keep = connection.is_reusable
        if connection.is_reusable:
            connection.used_at = now()
            self._offer(connection)
        else:
            connection.close()

    def drop_idle(self) -> None:
        with suppress(IndexError):
            while True:
                self._idle.pop().close()

    def close(self) -> None:
        """Stops keeping connections. The callers that are waiting still get theirs."""
        self.drop_idle()
        self._idle = deque(maxlen=0)

    def _open(self, connect: Callable[[], Connection]) -> None:
        """Opens a connection, and then more while there are more waiters than connections on the way."""
        while True:
            try:
                self._permits.pop()
            except IndexError:
                return
            try:
                self._offer(connect())
            except Exception as e:
                while self._hand_over(e):
                    pass
            finally:
                self._permits.append(None)
            if len(self._waiters) <= MAX_OPENING - len(self._permits):
                return

    def _offer(self, connection: Connection) -> None:
        if self._waiters and self._hand_over(connection):
            return
        if self._may_keep:
            self._idle.append(connection)
        else:
            connection.close()

    def _hand_over(self, outcome: Connection | Exception) -> bool:
        """Wakes the newest waiter, and returns false if there is none.

        The oldest waiter is the most likely to be cancelled during its call, which costs the connection.
        """
        try:
            waiter, _ = self._waiters.popitem()
        except KeyError:
            return False
        waiter.outcome = outcome
        waiter.wake()
        return True
