"""`Hooks` calls the hooks of a node one at a time, on a thread that holds no lock and serves no call."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from functools import partial

from ._server import log

MAX_WAITING = 20_000  # while so many calls wait for a hook that blocks, further changes are not reported


class Hooks:
    """The queue of a node's hook calls, which ends with the handoff."""

    def __init__(self) -> None:
        self.finished = threading.Event()  # set when the handoff has returned or raised
        self.failure: BaseException | None = None  # what the handoff has raised
        self._waiting: queue.Queue[Callable[[], object]] = queue.Queue()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def is_current_thread(self) -> bool:
        return threading.current_thread() is self._thread

    def report(self, hook: Callable[[str], None], member: str) -> None:
        """Queues a call of `hook` for a member that was added or removed. Never blocks."""
        if self._waiting.qsize() < MAX_WAITING:
            self._waiting.put(partial(_call, partial(hook, member), f"the hook for {member}"))
        else:
            log.error("skipped the hook for %s, because an earlier hook has not returned", member)

    def finish_with(self, handoff: Callable[[], None]) -> None:
        """Queues the last call. Never blocks."""

        def finish() -> None:
            self.failure = _call(handoff, "the handoff")
            self.finished.set()

        self._waiting.put(finish)

    def _run(self) -> None:
        while not self.finished.is_set():
            self._waiting.get()()


def _call(hook: Callable[[], None], description: str) -> BaseException | None:
    """Calls a hook. Logs and returns the exception that it raises."""
    try:
        hook()
    except (Exception, SystemExit) as e:  # `sys.exit` would silently end this thread, and all later hooks
        log.exception("%s has raised an exception", description)
        return e
    return None
