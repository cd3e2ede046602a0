"""`Router` sends reads and writes to the primaries of their keys while nodes join, leave and fail.

If a primary hangs or does not serve, the router calls another node, which forwards the call. That node then
has a call waiting for the primary, which makes the cluster detect a failure sooner. A write carries the same
id in all its attempts, so it takes effect only once however often it is sent.

Behind a forwarded port or a load balancer, the client reaches its peer but not the addresses that the members
advertise. The router then *relays*: it sends every call to the node that answers, which forwards the call.
"""

from __future__ import annotations

import math
import os
import struct
from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple, TypeVar, cast

from ._connection import CallFailed, Connection, is_unknown_method, now
from ._errors import Error, RefusalKind, Refused, Unavailable, refusal_kind
from ._peers import QUESTION_TIMEOUT, RELAY_TIME, Peers, pause
from ._ring import Ring
from .address import name_of
from .gen.diststore import Store, ttypes

ATTEMPT_TIMEOUT = 5.0  # seconds; longer than the cluster needs to detect a node that hangs
DETECTION = 4.0  # that detection with a margin; a node that forwards a call may not answer sooner
UPLOAD_SPEED = 64 * 1024  # bytes per second; an attempt gets extra time to send its bytes at this speed
LARGE_BATCH = 8  # keys; such a batch goes to the primary of its first key as a whole
TOPOLOGY_AGE = 1.0  # seconds after which the list of members is fetched again
MAX_WAIT = 5.0  # seconds; the longest time for which a node keeps a long poll waiting
WAIT_MARGIN = 2.0  # seconds after which the reply to a long poll is overdue
NO_WATCHES = "watches are not supported while the cluster has legacy nodes"

T = TypeVar("T")
Send = Callable[[Connection, list[ttypes.Write]], list[ttypes.WriteResult]]


class Topology(NamedTuple):
    """Says which node serves each key. The rings are empty while the nodes must route every call."""

    ring: Ring
    read_ring: Ring  # during a rebalance, a key is read at its previous primary
    readers: set[str]  # the nodes of `read_ring` whose processes are still members
    network: str = ""  # the cluster's service type and id
    feature_level: int = 0  # 0 while the cluster has legacy nodes

    def primary(self, key: bytes, reads: bool) -> str | None:
        if reads and self.readers and (reader := self.read_ring.owner(key)) in self.readers:
            return reader
        return self.ring.owner(key)

    def by_primary(self, keys: list[bytes], indexes: list[int], reads: bool) -> dict[str | None, list[int]]:
        """Groups some of the indexes of `keys` by the primaries of their keys."""
        is_moving = reads and self.readers and self.read_ring.nodes != self.ring.nodes
        if len(self.ring.nodes) == 1 and not is_moving:
            return {self.ring.nodes[0]: indexes}
        primary = partial(self.primary, reads=True) if is_moving else self.ring.owner
        groups: dict[str | None, list[int]] = defaultdict(list)
        for index in indexes:
            groups[primary(keys[index])].append(index)
        return groups


class Router:
    """Threads may share a router without a lock. Its methods raise `Refused` and `Unavailable`."""

    def __init__(self, peers: Peers, timeout: float) -> None:
        self._peers, self._timeout = peers, timeout
        self._topology = Topology(Ring([]), Ring([]), set())
        self._stale_at = 0.0
        self._check_at = 0.0  # when to check next that the members' addresses lead to the right cluster

    def __reduce__(self) -> tuple[object, ...]:
        return Router, (self._peers, self._timeout)

    @property
    def feature_level(self) -> int:
        """The feature level that all members had at the time of the last call."""
        return self._topology.feature_level

    def read(self, keys: list[bytes]) -> list[ttypes.ReadResult]:
        """Reads these keys, which must fit into one message."""

        def attempt(indexes: list[int], node: Connection) -> list[ttypes.ReadResult]:
            if len(indexes) == 1:  # nodes have a fast path for a single key
                return [node.stub.fetch(keys[indexes[0]])]
            return list(node.stub.fetch_many([keys[index] for index in indexes]))

        return self._until_done(keys, True, attempt, sum(map(len, keys)))

    def ask(self, key: bytes, question: Callable[[Connection], T], size: int) -> T:
        """Makes a call that changes nothing and has `size` bytes, at the primary of `key` if possible."""
        return self._until_done([key], True, lambda _, node: [question(node)], size)[0]

    def write(self, writes: list[ttypes.Write], send: Send | None = None) -> list[ttypes.WriteResult]:
        """Executes these writes, which must have distinct keys and fit into one message.

        If `send` is given, it makes each call instead of `write_many`.
        """
        started = now()
        in_doubt: set[int] = set()  # the indexes of the writes that have an attempt without a result
        # The ids come from the kernel, because forked processes would all repeat a counter.
        origin, first = struct.unpack("qq", os.urandom(16))
        for number, write in enumerate(writes, first // 2):
            write.id = write.id or ttypes.WriteId(origin, number)

        def attempt(indexes: list[int], node: Connection) -> list[ttypes.WriteResult | None]:
            start = node.by_its_clock(started)
            deadline = start + int(self._timeout * 1000)
            batch = [writes[index] for index in indexes]
            for index, write in zip(indexes, batch):
                write.is_retry = index in in_doubt
                write.started, write.deadline = start, deadline
            newly_sent = set(indexes) - in_doubt
            in_doubt.update(newly_sent)
            try:
                replies = send(node, batch) if send else node.stub.write_many(batch)
            except ttypes.Refused:
                # A refusal of the whole call means that this attempt did nothing.
                in_doubt.difference_update(newly_sent)
                raise
            results = [reply if reply.version >= 0 else None for reply in replies]
            in_doubt.difference_update(index for index, result in zip(indexes, results) if result is not None)
            return results

        size = sum(map(size_of, writes))
        try:
            results = self._until_done([write.key for write in writes], False, attempt, size)
        except Refused as e:
            if in_doubt:
                # The node refused this attempt, but an earlier one got no answer.
                message = f"{e}; an earlier attempt may have taken effect"
                raise Unavailable(message, kind=RefusalKind.OUTCOME_UNKNOWN) from None
            raise
        errors = [_error_of(write.key, it) for write, it in zip(writes, results) if it.refused is not None]
        if errors:
            # A definite refusal must not hide a write that may have taken effect.
            raise max(errors, key=lambda error: (error.may_have_taken_effect, isinstance(error, Unavailable)))
        return results

    def long_poll(self, key: bytes, until: float, poll: Callable[[Store.Client, int], T]) -> T:
        """Makes a call that may wait until the time `until`, at the primary of `key` if possible.

        `poll` gets the milliseconds for which the node may wait. The node is not probed during the call,
        because a late reply is no sign that it hangs.
        """

        def attempt(wait: float, node: Connection) -> T:
            return poll(node.stub, math.ceil(wait * 1000))

        deadline = None
        while True:
            (name,) = self._by_node([key], [0], True, deadline or now() + self._timeout)
            wait = min(max(until - now(), 0.0), MAX_WAIT)
            call = partial(at_serving_node, partial(attempt, wait))
            try:
                return self._peers.call(name, call, wait + WAIT_MARGIN, may_leave=False)
            except (CallFailed, Refused) as e:
                if isinstance(e, Refused) and e.kind is not RefusalKind.UNAVAILABLE:
                    raise
                if is_unknown_method(e.__cause__):
                    raise Refused(NO_WATCHES, kind=RefusalKind.UNSUPPORTED) from None
                self._stale_at, deadline = 0.0, deadline or now() + self._timeout
                if now() >= deadline:
                    raise Unavailable(f"no result within {self._timeout:g} s: {e}") from None
                if isinstance(e, CallFailed) and not e.was_connected:
                    self._peers.relay_if_hidden(name, deadline)
            pause()

    def _until_done(
        self,
        keys: list[bytes],
        reads: bool,
        attempt: Callable[[list[int], Connection], list[T | None]],
        size: int,
    ) -> list[T]:
        """Calls `attempt` with the indexes of the keys that have no result yet, until every key has one.

        An attempt may return fewer results than it was given keys. `size` is the number of bytes to send.
        """
        deadline, reason = now() + self._timeout, "no node completed the call"
        results: dict[int, T] = {}
        patience = min(ATTEMPT_TIMEOUT, max(self._timeout / 2, DETECTION))  # leaves time for another node
        patience += size / UPLOAD_SPEED
        # A node divides a batch among the primaries and calls them in parallel, which is faster than doing
        # so here. Whatever the first attempt leaves open is sent to the primaries directly.
        is_one_call = len(keys) >= LARGE_BATCH
        while now() < deadline:
            left = [index for index in range(len(keys)) if index not in results]
            if is_one_call:
                groups = dict.fromkeys(self._by_node(keys, [0], reads, deadline), left)
            else:
                groups = self._by_node(keys, left, reads, deadline)
            is_one_call = False
            for name, indexes in groups.items():
                if now() >= deadline:
                    break
                call = partial(at_serving_node, partial(attempt, indexes))
                try:
                    replies = self._peers.call(name, call, min(patience, deadline - now()))
                except CallFailed as e:
                    replies, reason = [], str(e)
                    if self._peers.has_failed(name):
                        self._stale_at = 0.0
                    if not e.was_connected:
                        self._peers.relay_if_hidden(name, deadline)
                if len(replies) == len(indexes) == len(keys) and all(replies):
                    return cast("list[T]", replies)
                for index, reply in zip(indexes, replies):
                    if reply is not None:
                        results[index] = reply
            if len(results) == len(keys):
                return [results[index] for index in range(len(keys))]
            if len(results) + len(left) == len(keys):
                pause()
            elif reads:  # large values come in many replies
                deadline = now() + self._timeout
        raise Unavailable(f"no result within {self._timeout:g} s: {reason}")

    def _by_node(
        self, keys: list[bytes], indexes: list[int], reads: bool, deadline: float
    ) -> dict[str, list[int]]:
        if now() >= self._stale_at:
            self._stale_at = now() + TOPOLOGY_AGE  # meanwhile, other threads use the old topology
            self._refresh(deadline)
        self._check_addresses(deadline)
        if self._peers.is_relayed():
            self._peers.renew_relaying()
            return {self._peers.contact: indexes}
        groups: dict[str, list[int]] = {}
        for name, group in self._topology.by_primary(keys, indexes, reads).items():
            if name is None or self._peers.has_failed(name):
                name = self._peers.in_order()[0]
            groups[name] = sorted(groups.get(name, []) + group)
        return groups

    def _refresh(self, deadline: float) -> None:
        """Fetches the topology. A background job takes over if the caller gives up or runs out of time."""

        def fetch(until: float) -> None:
            self._topology = self._peers.learn(self._ask_for_topology, until)

        background = self._peers.background()
        try:
            fetch(deadline)
        except BaseException as e:
            if not isinstance(e, Error) or now() >= deadline:
                background.start("topology", partial(fetch, now() + ATTEMPT_TIMEOUT))
            raise

    def _check_addresses(self, deadline: float) -> None:
        """Starts to relay if the peer may be a forwarded port, and a member's address does not lead to it.

        That address could even lead to another cluster on this side of the port, which must get no call.
        """
        peers, members = self._peers, self._topology.ring.nodes
        if now() < self._check_at or not members or peers.is_relayed():
            return
        if peers.contact in members:
            self._check_at = now() + TOPOLOGY_AGE
            return
        member, timeout = min(members), min(QUESTION_TIMEOUT, (deadline - now()) / 2)
        try:
            if peers.call(member, _topology_of, timeout).network != self._topology.network:
                peers.start_relaying()
        except CallFailed as e:
            if not e.was_connected:
                peers.relay_if_hidden(member, deadline)
        # After a time of relaying, the check must come before the first direct call.
        self._check_at = 0.0 if peers.is_relayed() else now() + RELAY_TIME

    def _ask_for_topology(self, node: Connection) -> tuple[str, Iterable[str], Topology]:
        reply, known = _topology_of(node), self._topology
        members = {name_of(member.location): member.generation for member in reply.members}
        if reply.has_legacy:
            return reply.network, members, Topology(Ring([]), Ring([]), set())
        before = {name_of(member.location): member.generation for member in reply.read_members}
        readers = {name for name, _ in before.items() & members.items()}
        ring, read_ring = known.ring.of(members), known.read_ring.of(before)
        topology = Topology(ring, read_ring, readers, reply.network, reply.feature_level or 0)
        return reply.network, members, topology


def size_of(write: ttypes.Write) -> int:
    return len(write.key) + len(write.value or b"")


def _error_of(key: bytes, result: ttypes.WriteResult) -> Error:
    """Returns the exception for a write that a node did not acknowledge."""
    kind = refusal_kind(result.refusal_kind)
    message = f"{key!r:.60}: {result.refused}"
    if kind in (RefusalKind.OUTCOME_UNKNOWN, RefusalKind.UNAVAILABLE):
        return Unavailable(message, kind=kind)
    return Refused(message, kind=kind)


def _topology_of(node: Connection) -> ttypes.Topology:
    try:
        return node.stub.topology()
    except ttypes.Refused as e:
        raise CallFailed(f"{node.name} is not serving: {e.reason}") from None


def at_serving_node(call: Callable[[Connection], T], node: Connection) -> T:
    """Makes a call, and accepts a refusal only from a node that is serving.

    A node that does not serve, for example because it is still joining or has no quorum, counts as failed
    instead, so that the caller tries another node.
    """
    try:
        return call(node)
    except ttypes.Refused:
        _topology_of(node)
        raise
