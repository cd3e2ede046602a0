"""Runs the work that must go on when the call that wanted it is cancelled.

A signal handler can raise an exception between any two steps of a caller. This module therefore uses
`_thread`, whose operations are single steps, while `threading.Thread.start` and `threading.Event` can be
interrupted halfway. Python does not wait for these threads when it exits.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable, Hashable
from contextlib import suppress
from importlib import import_module
from types import ModuleType

from ._cancellation import Cancelled, Scope, is_from_signal
from ._connection import CallFailed
from ._errors import Error


def threads() -> ModuleType:
    """Returns `_thread` or gevent's version of it.

    A socket of gevent works only in the thread that opened it, and a program may patch only the sockets.
    """
    return import_module("gevent.thread" if socket.socket.__module__.startswith("gevent") else "_thread")


def spawn(work: Callable[[], object]) -> bool:
    """Starts a thread without waiting for it. Returns false if Python is exiting or out of threads."""
    if sys.is_finalizing():
        return False
    try:
        threads().start_new_thread(work, ())
    except RuntimeError as e:
        if is_from_signal(e):
            raise
        return False
    return True


class Background:
    """A client's jobs for which nobody waits. Each job has a thread, which ends with the job."""

    def __init__(self) -> None:
        self._scope = Scope()
        self._running: dict[Hashable, object] = {}

    def start(self, key: Hashable, job: Callable[[], object]) -> None:
        """Starts `job`, unless a job with the same key is running. Errors from the cluster are ignored."""

        def run() -> None:
            # The thread claims the key itself, because an interrupted caller would never give it back.
            claim = object()
            if self._running.setdefault(key, claim) is not claim:
                return
            try:
                with suppress(Cancelled, CallFailed, Error):
                    self._scope.check()
                    self._scope.run(job)
            finally:
                del self._running[key]

        if key not in self._running:
            spawn(run)

    def close(self) -> None:
        """Cancels the calls of all present and future jobs, without waiting for them."""
        self._scope.cancel()
