"""The hash ring, which decides which node owns a key. All nodes and clients compute the same ring."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable
from hashlib import md5

from ._keys import Key, as_bytes

LABELS = 30  # the number of labels that are hashed for each node
SHIFTS = (0, 4, 8, 12)  # the hash of a label is shifted left by each of these amounts, giving four points
DIGEST = re.compile(rb"[0-9a-fA-F]{32}")


def point(key: Key) -> int:
    """Returns a key's position on the ring, which is the first four bytes of its MD5 hash.

    A key that consists of 32 hexadecimal digits is treated as an MD5 hash and is not hashed again.
    """
    data = key if type(key) is bytes else as_bytes(key)
    if len(data) == 32 and DIGEST.fullmatch(data):
        return int(data[:8], 16)
    return int.from_bytes(md5(data, usedforsecurity=False).digest()[:4], "big")


class Ring:
    """An immutable hash ring. Each of the `nodes` is a name of the form `address:port`."""

    def __init__(self, nodes: Iterable[str]) -> None:
        self.nodes = tuple(sorted(set(nodes)))
        # If two nodes have the same point, the smaller name wins. The nodes are visited in reverse order,
        # so that the smaller name overwrites the larger one.
        heads = ((point(f"{node}-{label}"), node) for node in self.nodes[::-1] for label in range(LABELS))
        owners = {head << shift: node for head, node in heads for shift in SHIFTS}
        self._points = sorted(owners)
        self._owners = [owners[point] for point in self._points]

    def __repr__(self) -> str:
        return f"Ring({list(self.nodes)})"

    def of(self, nodes: Iterable[str]) -> Ring:
        """Returns a ring of the given nodes. Reuses this ring if it already has exactly these nodes."""
        wanted = set(nodes)
        return self if wanted == set(self.nodes) else Ring(wanted)

    def owner(self, key: Key) -> str | None:
        """Returns the node that has the next point after the key's position, or None if the ring is empty."""
        if not self._points:
            return None
        return self._owners[bisect_right(self._points, point(key)) % len(self._points)]

    def owners(self, key: Key, count: int) -> list[str]:
        """Returns the key's owner, followed by the nodes that would take over the key, in that order.

        The list has `count` nodes, or all nodes if the ring has fewer than `count`.
        """
        first, found = bisect_right(self._points, point(key)), dict[str, None]()
        for place in range(first, first + len(self._points)):
            if len(found) >= min(count, len(self.nodes)):
                break
            found[self._owners[place % len(self._points)]] = None
        return list(found)
