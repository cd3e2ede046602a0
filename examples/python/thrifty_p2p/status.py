"""`Status`: whether every key of a store has all its copies, by the rules of `storestatus`."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple

from .address import name_of
from .connection import CallFailed, is_unknown_method
from .gen.diststore.ttypes import NodeStats, Phase
from .parallel import at_each
from .peers import QUESTION_TIMEOUT, Peers


class NodeStatus(NamedTuple):
    """What one node holds."""

    keys: int
    bytes: int
    is_settled: bool


@dataclass(frozen=True)
class Status:
    """A store at one moment. Nodes of the original are left out."""

    is_safe: bool  # settled, with all copies; no member is out of reach, and no disk is full
    is_settled: bool  # all nodes answer, and no key is on its way
    safe_deaths: int  # how many nodes may die at once without the loss of a key
    copies: int  # of each key, when settled
    replicas: int  # how many there are to be
    keys: int  # of many keys an estimate
    nodes: dict[str, NodeStatus | None]  # None: it does not answer
    out_of_reach: list[str]  # members that are down, and may be running beyond a split
    full_disks: list[str]  # nodes that refuse values

    def __str__(self) -> str:
        state = "settled" if self.is_settled else "not settled"
        missing = [name for name, node in self.nodes.items() if node is None] + self.out_of_reach
        text = f"{'safe' if self.is_safe else 'not safe'}: {state}, {self.copies} of {self.replicas} copies"
        if self.full_disks:
            text += f"; full disk at {', '.join(self.full_disks)}"
        return f"{text}; no answer from {', '.join(missing)}" if missing else text


def ask(peers: Peers, members: Collection[str]) -> Status:
    def stats_of(name: str) -> NodeStats | CallFailed:
        try:
            return peers.call(name, lambda node: node.stub.stats(True), QUESTION_TIMEOUT)
        except CallFailed as e:
            return e

    peers.close()  # by a kept connection, a node that has restarted would seem not to answer
    nodes: dict[str, NodeStatus | None] = {}
    answers, full_disks = [], []
    for name, stats in at_each(members, stats_of).items():
        if not isinstance(stats, CallFailed):
            nodes[name] = NodeStatus(stats.keys, stats.bytes, stats.serving and stats.phase == Phase.SETTLED)
            answers.append(stats)
            if stats.full_disk:
                full_disks.append(name)
        elif not is_unknown_method(stats.__cause__):
            nodes[name] = None
    replicas = max([1, *(stats.replicas or 1 for stats in answers)])
    copies = min(replicas, len(nodes))
    out_of_reach = sorted({name_of(location) for stats in answers for location in stats.silent})
    is_settled = all(node and node.is_settled for node in nodes.values())
    is_whole = is_settled and not out_of_reach
    return Status(
        is_safe=is_whole and copies == replicas and not full_disks,
        is_settled=is_settled,
        safe_deaths=max(copies - 1, 0) if is_whole else 0,
        copies=copies,
        replicas=replicas,
        keys=sum(stats.primary_keys or 0 for stats in answers),
        nodes=nodes,
        out_of_reach=out_of_reach,
        full_disks=full_disks,
    )
