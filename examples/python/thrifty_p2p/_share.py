"""Tracks which keys belong to a set of nodes while members join and leave."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from ._keys import K, Key
from ._rendezvous import Rendezvous
from ._ring import Ring

MAX_AGE = 0.5  # how many seconds a member list is used before it is refreshed


class Share(NamedTuple):
    """The keys that a given set of nodes owns."""

    division: Ring | Rendezvous
    nodes: set[str]

    def has(self, key: Key) -> bool:
        return self.division.owner(key) in self.nodes


def follow(keys: list[K], look: Callable[[], Share | None]) -> Iterator[K]:
    """Yields each key once, as soon as it belongs to the share that `look` returns.

    The iterator ends when every key has been yielded, or when `look` returns None. If a key moves to another
    node before it is yielded, it is held back until it returns to the share.
    """
    share, looked_at = look(), time.monotonic()
    while keys and share is not None:
        at_start, has_changed, left = share, False, []
        for key in keys:
            if time.monotonic() > looked_at + MAX_AGE:
                share, looked_at = look(), time.monotonic()
                if share is None:
                    return
                has_changed |= share != at_start
            if share.has(key):
                yield key
            else:
                left.append(key)
        keys = left
        while keys and not has_changed and share == at_start:
            time.sleep(MAX_AGE)
            share, looked_at = look(), time.monotonic()
