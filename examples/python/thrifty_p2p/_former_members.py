"""`FormerMembers` remembers the nodes that have left or died, and decides which of them to call next.

The first node of a cluster has no peer on its command line. After a restart it cannot find the cluster, so
the members have to find it.
"""

from __future__ import annotations

import threading

REMEMBERED_FOR = 24 * 3600.0  # seconds
MAX_REMEMBERED = 1000
CALLS_PER_ROUND = 32


class FormerMembers:
    """The former members of one node's cluster. Threads can share it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # guards `_removed_at`
        self._removed_at: dict[str, float] = {}  # in the order in which the nodes will be called

    def remember(self, name: str, now: float) -> None:
        with self._lock:
            self._removed_at[name] = now
            if len(self._removed_at) > MAX_REMEMBERED:
                del self._removed_at[min(self._removed_at, key=self._removed_at.__getitem__)]

    def forget(self, name: str) -> None:
        with self._lock:
            self._removed_at.pop(name, None)

    def next_round(self, now: float) -> list[str]:
        """Returns the nodes that have waited longest for a call, and moves them to the end of the line."""
        with self._lock:
            line = [(name, at) for name, at in self._removed_at.items() if now < at + REMEMBERED_FOR]
            called, waiting = line[:CALLS_PER_ROUND], line[CALLS_PER_ROUND:]
            self._removed_at = dict(waiting + called)
        return [name for name, _ in called]
