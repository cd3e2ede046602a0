"""`Share`: the keys that some nodes own, now and as members come and go."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from .keys import K, Key
from .ring import Ring

MAX_AGE = 0.5  # seconds after which a follower looks at the members again


class Share(NamedTuple):
    """The part of a ring that belongs to some of its nodes."""

    ring: Ring
    nodes: set[str]

    def has(self, key: Key) -> bool:
        return self.ring.owner(key) in self.nodes


def follow(keys: list[K], look: Callable[[], Share | None]) -> Iterator[K]:
    """Yields each key once, when it is in the share that `look` returns. Ends when that is None, or all
    keys were yielded. A key that is lost before its turn is not yielded, unless it comes back."""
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
