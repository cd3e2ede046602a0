"""`Liveness` decides when a call stops waiting for a node that has not replied.

A slow reply does not show that a node is faulty, because the node may be waiting for a replica that hangs.
The waiting thread therefore probes the node on a new connection. It gives up only if the node fails the probe
and another node passes it, so a client stays with its node when all nodes are slow or far away.
"""

from __future__ import annotations

from collections.abc import Callable

from .connection import now

MAX_PROBE_TIMEOUT = 1.0  # in seconds, like all durations in this module
VERDICT_AGE = 0.4  # how long the result of a check is used before the node is probed again

Probe = Callable[[str, float], bool]  # takes a node and a timeout, and returns true if the node serves


class Liveness:
    """Threads may share an instance without a lock, because each change is a single dict operation."""

    def __init__(self) -> None:
        self._verdicts: dict[str, tuple[bool, float]] = {}  # whether to leave a node, and until when
        self._witness = 0  # the index of the next node to compare with, which grows when that node fails

    def should_leave(
        self, name: str, others: list[str], serves: Probe, waited: float, deadline: float
    ) -> bool:
        """Returns true if a call that has waited for `waited` seconds should go to one of the `others`."""
        leaves, until = self._verdicts.get(name, (False, 0.0))
        if now() < until:
            return leaves
        timeout = min(waited, MAX_PROBE_TIMEOUT)
        # The two probes must not outlast the call.
        if not others or now() + 2 * timeout > deadline:
            return False
        # Other threads keep waiting while this thread probes, so that a busy node is not flooded.
        self._record(name, False, 2 * timeout)
        leaves = not serves(name, timeout) and self._one_serves(others, serves, timeout)
        self._record(name, leaves, VERDICT_AGE)
        return leaves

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

    def _record(self, name: str, leaves: bool, duration: float) -> None:
        for known, (_, until) in self._verdicts.copy().items():
            if until <= now():
                self._verdicts.pop(known, None)
        self._verdicts[name] = leaves, now() + duration
