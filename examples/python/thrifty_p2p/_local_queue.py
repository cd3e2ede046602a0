"""Queues the waiters of one lock within this process, so that only the first few need a connection.

They keep their order among the waiters of other processes, because a node sorts by the time spent waiting.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from itertools import islice

AT_NODE = 4  # so many wait at the node, where the next one is then ready even if the holders are quick


class Queues:
    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._queues: dict[Hashable, OrderedDict[threading.Event, None]] = {}

    @contextmanager
    def place(self, lock: Hashable, may_call: threading.Event) -> Iterator[None]:
        """Keeps a place in the queue of `lock`, and sets `may_call` when it is among the first."""
        with self._guard:
            self._queues.setdefault(lock, OrderedDict())[may_call] = None
            self._advance(lock)
        try:
            yield
        finally:
            with self._guard:
                del self._queues[lock][may_call]
                self._advance(lock)

    def _advance(self, lock: Hashable) -> None:
        for may_call in islice(self._queues[lock], AT_NODE):
            may_call.set()
        if not self._queues[lock]:
            del self._queues[lock]


@lru_cache(maxsize=1)
def queues_of(process: int) -> Queues:
    """Returns the queues of a process. A forked child must not queue behind its parent's threads."""
    return Queues()
