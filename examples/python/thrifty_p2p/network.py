"""`Network`: members, owners and events, for a program that is no member itself."""

from __future__ import annotations

import ssl
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple, TypeVar

from .address import given_peers, is_local, matching, name_of
from .connection import FAILURES, CallFailed, Connection, is_unknown_method, now
from .errors import Unavailable
from .gen.locator import ttypes
from .keys import K, Key, several
from .peers import Peers
from .ring import Ring
from .share import MAX_AGE, Share, follow
from .tls import Tls

MAX_TIMEOUT = 15.0  # seconds; nodes remember the ids of writes only a little longer
EVENT_WAIT = 3.0  # for which a node is asked to wait for an event

Members = dict[str, dict[str, str]]
N = TypeVar("N", bound="Network")


class Event(NamedTuple):
    """What a node has seen. `kind` is joined, left, suspected, refuted, down, restarted, tags_changed,
    ring_changed or notice; or gap: events may be missing here, ask for the members."""

    kind: str
    text: str  # the line of the node's log
    location: str | None = None  # the member that it is about
    at: float | None = None  # in seconds since 1970
    tags: dict[str, str] | None = None
    moved: float | None = None  # the share of all keys that have another owner


class Network:
    """A client of a network of any service. Threads and forked processes can share it.

    Each peer is `HOST` or `HOST:PORT`, and one that is up is enough. Without peers they are those of
    THRIFTY_PEER, or a node on this host. `tls` is by default that of THRIFTY_TLS_CERT, _KEY and _CA.
    A call is given up after `timeout` seconds. All calls, and the constructor, can raise `Unavailable`.
    """

    _service = "locator.Locator"

    def __init__(
        self, *peers: str, tls: Tls | ssl.SSLContext | None = None, timeout: float = MAX_TIMEOUT
    ) -> None:
        if not 0 < timeout <= MAX_TIMEOUT:
            raise ValueError(f"timeout is more than 0 and at most {MAX_TIMEOUT:g} seconds, not {timeout}")
        if tls is not None and not isinstance(tls, (Tls, ssl.SSLContext)):
            raise TypeError(f"tls is Tls(cert, key, ca) or an SSLContext, not {type(tls).__name__}")
        self._timeout = timeout
        self._peers = Peers(given_peers(peers), self._service, tls or Tls.of_environment())
        self._ring, self._ring_at = Ring([]), float("-inf")
        self._peers.ask(self._check_service, self._deadline())
        self.ring()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({','.join(self._peers.seeds)!r})"

    def __enter__(self: N) -> N:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections that no call uses. The next call opens new ones."""
        self._peers.close()

    def members(self) -> dict[str, dict[str, str]]:
        """The nodes on the ring, each with its tags."""
        return self._peers.learn(_members, self._deadline())

    def ring(self) -> Ring:
        """The ring as it was half a second ago or later."""
        if not 0 <= now() - self._ring_at < MAX_AGE:
            self._ring, self._ring_at = self._ring.of(self.members()), now()
        return self._ring

    def owner(self, key: Key) -> str:
        """The node that owns a key."""
        return self.ring().owners(key, 1)[0]

    def share_of(
        self, keys: Iterable[K], node: str | None = None, *, tags: Mapping[str, str] | None = None
    ) -> list[K]:
        """The keys that `node` owns, by default the nodes of this host. With `tags` all keys are spread
        over the nodes that have them. Raises `Unavailable` if there is no such node."""
        share = self._first_share(node, tags or {})
        return [key for key in several(keys) if share.has(key)]

    def follow(
        self, keys: Iterable[K], node: str | None = None, *, tags: Mapping[str, str] | None = None
    ) -> Iterator[K]:
        """Yields the keys of `share_of`, and then waits for those that the node takes over. Each key
        comes once at most. It ends only when all have come."""
        share = self._first_share(node, tags or {})

        def look() -> Share:
            nonlocal share
            share = self._share(node, tags or {}, share.ring)
            return share

        return follow(several(keys), look)

    def events(self) -> Iterator[Event]:
        """Yields the events from this call on, as one node sees them. If it fails, another one is
        followed, after an event of the kind `gap`."""
        followed, last = "", -1

        def next_events(node: Connection) -> list[Event]:
            nonlocal followed, last
            is_same = node.name == followed
            reply = node.stub.events(last if is_same else -1, int(EVENT_WAIT * 1000))
            followed, last = node.name, reply.last
            gap = Event("gap", f"following {node.name}; events may be missing here")
            return ([] if is_same and not reply.is_gap else [gap]) + list(map(_event, reply.events))

        def forever() -> Iterator[Event]:
            while True:
                events = self._peers.ask(next_events, self._deadline(), EVENT_WAIT)
                with suppress(Unavailable):  # the next call tells, after these events
                    self.members()  # a node that has joined can be followed too
                yield from events

        self._peers.ask(next_events, self._deadline())
        return forever()

    def _deadline(self) -> float:
        return now() + self._timeout

    def _check_service(self, node: Connection) -> None:
        types = node.stub.service_types()
        if self._service not in types:
            raise CallFailed(f"{node.name} is a {''.join(types[-1:])}, not a {self._service}", True)

    def _share(self, node: str | None, tags: Mapping[str, str], before: Ring) -> Share:
        members = self.members()
        ring = before.of(name for name, has in members.items() if tags.items() <= has.items())
        return Share(ring, set(filter(is_local, members)) if node is None else matching(node, members))

    def _first_share(self, node: str | None, tags: Mapping[str, str]) -> Share:
        share = self._share(node, tags, self._ring)
        if not share.nodes:
            raise Unavailable(f"no member is at {node or 'an address of this host'}")
        if not share.ring.nodes:
            raise Unavailable(f"no member has the tags {dict(tags)}")
        return share


def _members(node: Connection) -> tuple[str, Members, Members]:
    try:
        gossip = node.stub.members()
    except FAILURES as e:
        if not is_unknown_method(e):
            raise
        gossip, node.is_reusable = ttypes.Gossip(network="", members=[]), False
    tags = {name_of(member.location): member.tags for member in gossip.members}
    members = {name: tags.get(name) or {} for name in sorted(map(name_of, node.stub.get_all()))}
    if gossip.joins is not None or not members:
        raise CallFailed(f"{node.name} is joining or leaving its network")
    return gossip.network, members, members


def _event(event: ttypes.Event) -> Event:
    kind = ttypes.EventKind._VALUES_TO_NAMES.get(event.kind, "notice").lower()
    location = name_of(event.location) if event.location else None
    return Event(kind, event.text, location, event.at / 1000, event.tags, event.moved)
