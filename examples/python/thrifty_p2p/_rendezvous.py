"""Weighted rendezvous hashing, which divides keys more evenly than the ring does.

The Rust module `rendezvous` defines the computation. It uses only integers, so that all languages agree.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from hashlib import md5

from ._keys import Key, as_bytes

MAX_WEIGHT = 1_000_000
WEIGHT = re.compile(r"[0-9]{1,7}(\.[0-9]{1,3})?")
MASK = 2**64 - 1

log = logging.getLogger("thrifty_p2p")


class Rendezvous:
    """An immutable set of nodes that divides keys among them, as `locatekeys --balanced` does.

    `nodes` are names of the form `address:port`, or a mapping from such names to weights. A weight is a
    number from 0 to 1,000,000, and is rounded to three decimal places. A node of weight 0 owns no keys.
    """

    def __init__(self, nodes: Iterable[str] | Mapping[str, float]) -> None:
        weights = nodes if isinstance(nodes, Mapping) else dict.fromkeys(nodes, 1.0)
        for name, weight in weights.items():
            if not 0 <= weight <= MAX_WEIGHT:
                raise ValueError(f"the weight of {name} must be between 0 and {MAX_WEIGHT}, not {weight}")
        rounded = ((name, round(weight * 1000)) for name, weight in sorted(weights.items()))
        self._nodes = [(name, _hash(name), thousandths) for name, thousandths in rounded if thousandths]
        # With equal weights, the draws alone give the same order as the costs, at less expense.
        self._is_weighted = len({thousandths for _, _, thousandths in self._nodes}) > 1
        self.nodes = tuple(name for name, _, _ in self._nodes)

    @staticmethod
    def of_members(members: Mapping[str, Mapping[str, str]]) -> Rendezvous:
        """Takes the result of `Network.members`, and weights each node by its tag `weight`."""
        return Rendezvous({name: _weight(name, tags.get("weight", "1")) for name, tags in members.items()})

    def __repr__(self) -> str:
        return f"Rendezvous({ {name: thousandths / 1000 for name, _, thousandths in self._nodes} })"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Rendezvous) and self._nodes == other._nodes

    def __hash__(self) -> int:
        return hash(self.nodes)

    def owner(self, key: Key) -> str | None:
        """Returns the node that owns a key, or None if no node has a weight above 0."""
        return min(self._ranks(key))[2] if self._nodes else None

    def owners(self, key: Key, count: int) -> list[str]:
        """Returns the key's owner, followed by the nodes that would take over the key, in that order.

        The list has `count` nodes, or all nodes with a weight above 0 if there are fewer.
        """
        return [name for _, _, name in sorted(self._ranks(key))[: max(count, 0)]]

    def _ranks(self, key: Key) -> Iterator[tuple[int, int, str]]:
        """Yields the cost, the draw and the name of each node, such that the best node sorts first."""
        key_hash = _hash(key)
        for name, node_hash, thousandths in self._nodes:
            draw = _mix(key_hash ^ node_hash) | 1
            cost = (_distance(draw) << 24) // thousandths if self._is_weighted else 0
            yield cost, -draw, name


@lru_cache(maxsize=8192)  # the members are fetched twice a second, and the warning should appear once
def _weight(name: str, text: str) -> float:
    if WEIGHT.fullmatch(text) and float(text) <= MAX_WEIGHT:
        return float(text)
    rule = f"a number from 0 to {MAX_WEIGHT} with at most three decimal places"
    log.warning("%s counts with weight 1: the weight %r is not %s", name, text, rule)
    return 1.0


def _hash(key: Key) -> int:
    return int.from_bytes(md5(as_bytes(key), usedforsecurity=False).digest()[:8], "big")


def _mix(bits: int) -> int:
    """The splitmix64 finalizer, in which every input bit affects every output bit."""
    bits = (bits ^ bits >> 30) * 0xBF58476D1CE4E5B9 & MASK
    bits = (bits ^ bits >> 27) * 0x94D049BB133111EB & MASK
    return bits ^ bits >> 31


def _distance(draw: int) -> int:
    """Returns -log2(draw / 2**64) with 32 binary places, which repeated squaring yields one by one."""
    zeros = 64 - draw.bit_length()
    mantissa, logarithm = (draw << zeros) >> 32, 0
    for _ in range(32):
        mantissa = (mantissa * mantissa) >> 31
        place = mantissa >> 32
        mantissa >>= place
        logarithm = (logarithm << 1) | place
    return ((zeros + 1) << 32) - logarithm
