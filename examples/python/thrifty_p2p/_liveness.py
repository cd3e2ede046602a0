"""`Liveness` decides when a call stops waiting for a node that has not replied.

A slow reply does not show that a node is faulty, because the node may be waiting for a replica that hangs.
A background job therefore probes the node on a new connection. The call gives up only if the node fails the
probe and another node passes it, so a client stays with its node when all nodes are slow or far away.
"""

from __future__ import annotations

from collections.abc import Callable

from ._connection import now

MAX_PROBE_TIMEOUT = 1.0  # in seconds, like all durations in this module
VERDICT_AGE = 0.4  # how long the result of a check is used before the node is probed again

Probe = Callable[[str, float], bool]  # takes a node and a timeout, and returns true if the node serves


class Liveness:
    """Threads may share an instance without a lock, because each change is a single dict operation."""

    def __init__(self) -> None:
        self._verdicts: dict[str, tuple[bool, float]] = {}  # whether to leave a node, and until when
        self._witness = 0  # the index of the next node to compare with, which grows when that node fails

    def should_leave(self, name: str) -> bool | None:
        """Returns true if slow calls should go to another node, or None if there is no recent verdict."""
        leaves, until = self._verdicts.get(name, (False, 0.0))
        return leaves if now() < until else None

    def probe(self, name: str, others: list[str], serves: Probe, waited: float) -> None:
        """Reaches a verdict on a node for which a call has waited for `waited` seconds."""
        timeout = min(waited, MAX_PROBE_TIMEOUT)
        leaves = bool(others) and not serves(name, timeout) and self._one_serves(others, serves, timeout)
        self._record(name, leaves)

    def _one_serves(self, nodes: list[str], serves: Probe, timeout: float) -> bool:
        """Probes one node after another, and starts no further probe after `timeout`.

        A node must pass within half of `timeout`. Otherwise chance would decide whenever the client's own
        link is so congested that all probes take about as long as the timeout.
        """
        deadline = now() + timeout
        for _ in nodes:
            if serves(nodes[self._witness % len(nodes)], timeout / 2):
                return True
            self._witness += 1
            if now() >= deadline:
                break
        return False

    def _record(self, name: str, leaves: bool) -> None:
        for known, (_, until) in self._verdicts.copy().items():
            if until <= now():
                self._verdicts.pop(known, None)
        self._verdicts[name] = leaves, now() + VERDICT_AGE
