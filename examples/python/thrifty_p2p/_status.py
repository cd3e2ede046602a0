"""Checks whether every key of a store is fully replicated, using the same rules as `storestatus`."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple

from ._connection import CallFailed, is_unknown_method
from ._parallel import at_each
from ._peers import QUESTION_TIMEOUT, Peers
from .address import name_of
from .gen.diststore.ttypes import NodeStats, Phase


class NodeStatus(NamedTuple):
    """The number of keys and bytes that one node stores, and whether it has finished rebalancing."""

    keys: int
    bytes: int
    is_settled: bool


@dataclass(frozen=True)
class Status:
    """A snapshot of the health of a store. Legacy nodes are not included."""

    is_safe: bool  # the store is settled and fully replicated, with no unreachable member and no full node
    is_settled: bool  # all nodes respond and have finished rebalancing
    safe_deaths: int  # how many nodes can fail at the same time without losing a key
    failures_tolerated: int  # how many nodes can fail at the same time while the store goes on serving
    copies: int  # how many replicas each key has once the store is settled
    replicas: int  # the configured number of replicas for each key
    keys: int  # the number of keys, which is an estimate in a large store
    nodes: dict[str, NodeStatus | None]  # the status of each node, or None if the node does not respond
    out_of_reach: list[str]  # members that appear down but may be running behind a network partition
    full_disks: list[str]  # nodes that refuse to store values because their disk is full
    full_memories: list[str]  # nodes that have reached their memory limit

    def __str__(self) -> str:
        state = "settled" if self.is_settled else "not settled"
        missing = [name for name, node in self.nodes.items() if node is None] + self.out_of_reach
        text = f"{'safe' if self.is_safe else 'not safe'}: {state}, {self.copies} of {self.replicas} copies"
        if self.full_disks:
            text += f"; full disk at {', '.join(self.full_disks)}"
        if self.full_memories:
            text += f"; full memory at {', '.join(self.full_memories)}"
        return f"{text}; no answer from {', '.join(missing)}" if missing else text


def _spare_votes(stats: NodeStats) -> int | None:
    """Returns how many more voters can fail before the node lacks a majority, or None if it needs none."""
    if not stats.voters or stats.voters == 1 or stats.survives_alone:
        return None
    return max(stats.voters - len(stats.unreached_voters or []) - (stats.voters // 2 + 1), 0)


def ask(peers: Peers, members: Collection[str]) -> Status:
    def stats_of(name: str) -> NodeStats | CallFailed:
        try:
            return peers.call(name, lambda node: node.stub.stats(True), QUESTION_TIMEOUT, may_leave=False)
        except CallFailed as e:
            return e

    # Use fresh connections. On an old connection, a node that has restarted would appear not to respond.
    peers.drop_idle()
    nodes: dict[str, NodeStatus | None] = {}
    answers, full_disks, full_memories = [], [], []
    for name, stats in at_each(members, stats_of).items():
        if not isinstance(stats, CallFailed):
            nodes[name] = NodeStatus(stats.keys, stats.bytes, stats.serving and stats.phase == Phase.SETTLED)
            answers.append(stats)
            if stats.full_disk:
                full_disks.append(name)
            if stats.full_memory:
                full_memories.append(name)
        elif not is_unknown_method(stats.__cause__):
            nodes[name] = None
    replicas = max([1, *(stats.replicas or 1 for stats in answers)])
    copies = min(replicas, len(nodes))
    out_of_reach = sorted({name_of(location) for stats in answers for location in stats.silent})
    is_settled = all(node and node.is_settled for node in nodes.values())
    is_whole = is_settled and not out_of_reach
    has_all_keys = is_settled and not any(stats.is_stopped or stats.lacks_keys for stats in answers)
    safe_deaths = max(copies - 1, 0) if has_all_keys else 0
    # A voter that any node reaches is running, so the best connected node decides.
    spare_votes = [votes for votes in map(_spare_votes, answers) if votes is not None]
    return Status(
        is_safe=is_whole and copies == replicas and not full_disks and not full_memories,
        is_settled=is_settled,
        safe_deaths=safe_deaths,
        failures_tolerated=min(safe_deaths, max(spare_votes, default=safe_deaths)),
        copies=copies,
        replicas=replicas,
        keys=sum(stats.primary_keys or 0 for stats in answers),
        nodes=nodes,
        out_of_reach=out_of_reach,
        full_disks=full_disks,
        full_memories=full_memories,
    )
