"""`Network`, a client that looks up a cluster's members, key owners and events without joining it."""

from __future__ import annotations

import ssl
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple, TypeVar

from ._connection import CallFailed, Connection, now
from ._errors import Unavailable
from ._keys import K, Key, several
from ._peers import Peers
from ._rendezvous import Rendezvous
from ._ring import Ring
from ._share import MAX_AGE, Share, follow
from ._tls import Tls
from .address import given_peers, is_local, matching, name_of
from .gen.locator import ttypes

MAX_TIMEOUT = 15.0  # in seconds; nodes can deduplicate a retried write for only slightly longer than this
EVENT_WAIT = 3.0  # how many seconds a node waits for a new event before it replies without one

Members = dict[str, dict[str, str]]
N = TypeVar("N", bound="Network")


class Event(NamedTuple):
    """A change in the cluster, as observed by one node.

    `kind` is one of joined, left, suspected, refuted, down, restarted, tags_changed, ring_changed, notice
    and gap. A gap means that events may have been missed, so call `members()` to get the current state.
    """

    kind: str
    text: str  # the line that the node logged for the event
    location: str | None = None  # the member that the event is about
    at: float | None = None  # when the event happened, in seconds since 1970
    tags: dict[str, str] | None = None
    moved: float | None = None  # the fraction of all keys whose owner changed


class Network:
    """A client for a cluster of any service. It can be shared between threads and forked processes.

    Each peer is `HOST` or `HOST:PORT`, and only one of the peers needs to be up. If no peers are given, the
    client uses the peers in THRIFTY_PEER, or else looks for a node on this host.

    `tls` defaults to the files named in THRIFTY_TLS_CERT, THRIFTY_TLS_KEY and THRIFTY_TLS_CA. A call fails
    after `timeout` seconds. The constructor and all calls can raise `Unavailable`.
    """

    _service = "locator.Locator"

    def __init__(
        self, *peers: str, tls: Tls | ssl.SSLContext | None = None, timeout: float = MAX_TIMEOUT
    ) -> None:
        if not 0 < timeout <= MAX_TIMEOUT:
            raise ValueError(f"timeout must be above 0 and at most {MAX_TIMEOUT:g} seconds, not {timeout}")
        if tls is not None and not isinstance(tls, (Tls, ssl.SSLContext)):
            raise TypeError(f"tls must be Tls(cert, key, ca) or an SSLContext, not {type(tls).__name__}")
        self._timeout = timeout
        self._peers = Peers(given_peers(peers), self._service, tls or Tls.of_environment())
        self._ring, self._ring_at = Ring([]), float("-inf")
        try:
            self._peers.ask(self._check_service, self._deadline())
            self.ring()
        except BaseException:
            self._peers.close()
            raise

    def __repr__(self) -> str:
        return f"{type(self).__name__}({','.join(self._peers.seeds)!r})"

    def __enter__(self: N) -> N:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes all idle connections and ends background work, without waiting. The client stays usable."""
        self._peers.close()

    def members(self) -> dict[str, dict[str, str]]:
        """Returns a dictionary that maps the name of each node on the ring to the node's tags."""
        return self._peers.learn(_members, self._deadline())

    def ring(self) -> Ring:
        """Returns the cluster's hash ring. The result is cached for up to half a second."""
        if not 0 <= now() - self._ring_at < MAX_AGE:
            self._ring, self._ring_at = self._ring.of(self.members()), now()
        return self._ring

    def owner(self, key: Key) -> str:
        """Returns the name of the node that owns a key."""
        return self.ring().owners(key, 1)[0]

    def balanced(self) -> Rendezvous:
        """Returns the current members in a form that divides keys as `locatekeys --balanced` does."""
        return Rendezvous.of_members(self.members())

    def share_of(
        self,
        keys: Iterable[K],
        node: str | None = None,
        *,
        tags: Mapping[str, str] | None = None,
        balanced: bool = False,
    ) -> list[K]:
        """Returns the keys among `keys` that `node` owns. `node` defaults to all nodes on this host.

        If `tags` is given, the keys are divided among only the nodes that have those tags. With
        `balanced=True`, they are divided evenly, or in proportion to each node's tag `weight`. Raises
        `Unavailable` if `node` is not a member, or if no member has the tags and a weight above 0.
        """
        share = self._first_share(node, tags or {}, balanced)
        return [key for key in several(keys) if share.has(key)]

    def follow(
        self,
        keys: Iterable[K],
        node: str | None = None,
        *,
        tags: Mapping[str, str] | None = None,
        balanced: bool = False,
    ) -> Iterator[K]:
        """Yields the same keys as `share_of`, and then waits and yields keys as the node takes them over.

        Each key is yielded at most once. The iterator ends only when every key has been yielded.
        """
        share = self._first_share(node, tags or {}, balanced)

        def look() -> Share:
            nonlocal share
            share = self._share(node, tags or {}, share.division)
            return share

        return follow(several(keys), look)

    def events(self) -> Iterator[Event]:
        """Yields the events that one node observes, starting from the time of this call.

        If that node fails, the iterator yields an event of the kind `gap` and continues with another node.
        """
        followed, last = "", -1

        def next_events(node: Connection) -> list[Event]:
            nonlocal followed, last
            is_same = node.name == followed
            reply = node.stub.events(last if is_same else -1, int(EVENT_WAIT * 1000))
            followed, last = node.name, reply.last
            gap = Event("gap", f"now following {node.name}; some events may have been missed")
            return ([] if is_same and not reply.is_gap else [gap]) + list(map(_event, reply.events))

        def forever() -> Iterator[Event]:
            while True:
                # This call is meant to wait, and a change of nodes would cause a gap.
                events = self._peers.ask(next_events, self._deadline(), EVENT_WAIT, may_leave=False)
                # Refresh the members, so that a node that has just joined can be followed too. If this
                # fails, yield the events anyway and let the next request report the failure.
                with suppress(Unavailable):
                    self.members()
                yield from events

        self._peers.ask(next_events, self._deadline())
        return forever()

    def _deadline(self) -> float:
        return now() + self._timeout

    def _check_service(self, node: Connection) -> None:
        types = node.stub.service_types()
        if self._service not in types:
            raise CallFailed(f"{node.name} is a {''.join(types[-1:])}, not a {self._service}", True)

    def _share(self, node: str | None, tags: Mapping[str, str], before: Ring | Rendezvous) -> Share:
        """Returns the current share, with the keys divided by the same method as in `before`."""
        members = self.members()
        tagged = {name: has for name, has in members.items() if tags.items() <= has.items()}
        division = before.of(tagged) if isinstance(before, Ring) else Rendezvous.of_members(tagged)
        return Share(division, set(filter(is_local, members)) if node is None else matching(node, members))

    def _first_share(self, node: str | None, tags: Mapping[str, str], balanced: bool) -> Share:
        share = self._share(node, tags, Rendezvous([]) if balanced else self._ring)
        if not share.nodes:
            raise Unavailable(f"the cluster has no member at {node or 'an address of this host'}")
        if not share.division.nodes:
            wanted = [f"the tags {dict(tags)}"] if tags else []
            if balanced:
                wanted.append("a weight above 0")
            raise Unavailable(f"no member has {' and '.join(wanted)}")
        return share


def _members(node: Connection) -> tuple[str, Members, Members]:
    gossip = node.gossip()
    tags = {name_of(member.location): member.tags for member in gossip.members}
    members = {name: tags.get(name) or {} for name in sorted(map(name_of, node.stub.get_all()))}
    if gossip.joins is not None or not members:
        raise CallFailed(f"{node.name} is joining or leaving its cluster")
    return gossip.network, members, members


def _event(event: ttypes.Event) -> Event:
    kind = ttypes.EventKind._VALUES_TO_NAMES.get(event.kind, "notice").lower()
    location = name_of(event.location) if event.location else None
    return Event(kind, event.text, location, event.at / 1000, event.tags, event.moved)
