"""The hash ring: which node owns a key. All nodes and clients of a network compute the same."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable
from hashlib import md5

from .keys import Key, as_bytes

LABELS = 30  # of each node
SHIFTS = (0, 4, 8, 12)  # of the points of a label
DIGEST = re.compile(rb"[0-9a-fA-F]{32}")


def point(key: Key) -> int:
    """A key's place on the ring: the first four bytes of its md5. 32 hexadecimal digits count as an md5."""
    data = as_bytes(key)
    if len(data) == 32 and DIGEST.fullmatch(data):
        return int(data[:8], 16)
    return int.from_bytes(md5(data, usedforsecurity=False).digest()[:4], "big")


class Ring:
    """An immutable ring of `nodes`, each named `address:port`."""

    def __init__(self, nodes: Iterable[str]) -> None:
        self.nodes = tuple(sorted(set(nodes)))
        # A point that two nodes have belongs to the smaller name, which comes last.
        heads = ((point(f"{node}-{label}"), node) for node in self.nodes[::-1] for label in range(LABELS))
        owners = {head << shift: node for head, node in heads for shift in SHIFTS}
        self._points = sorted(owners)
        self._owners = [owners[point] for point in self._points]

    def __repr__(self) -> str:
        return f"Ring({list(self.nodes)})"

    def of(self, nodes: Iterable[str]) -> Ring:
        """The ring of these nodes: this one, if it has the same."""
        wanted = set(nodes)
        return self if wanted == set(self.nodes) else Ring(wanted)

    def owner(self, key: Key) -> str | None:
        """The node of the first point past the key's. None on an empty ring."""
        if not self._points:
            return None
        return self._owners[bisect_right(self._points, point(key)) % len(self._points)]

    def owners(self, key: Key, count: int) -> list[str]:
        """The owner and the nodes that take over after it, in order: `count` of them, or all."""
        first, found = bisect_right(self._points, point(key)), dict[str, None]()
        for place in range(first, first + len(self._points)):
            if len(found) >= min(count, len(self.nodes)):
                break
            found[self._owners[place % len(self._points)]] = None
        return list(found)
