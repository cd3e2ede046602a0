"""`Node`: a member of a network of location nodes, inside a Python process.

It speaks the methods of the original of 2009, so it has no tags and no TLS. `location` nodes call it by
those too. Every second it asks each member for its list: so it finds dead members, and those whose
`add` it has missed. That suits some dozens of nodes.

A service of your own has an interface that extends `locator.Locator`. Its handler inherits from
`Node`, sets `service_chain` and adds its methods, which find the owner of a key by `ring()`:

    class Visits(Node):
        service_chain = [*Node.service_chain, "visits.Visits"]
        ...
    serve(Visits, visits.Visits.Processor, options())
"""

from __future__ import annotations

import argparse
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import TypeVar

from .address import FIRST_PORT, given_peers, location_of, matching, name_of, own_address, resolve, split
from .connection import FAILURES as FAILURES
from .connection import CallFailed, Connection
from .errors import Error, Unavailable
from .gen.locator import Locator
from .gen.locator.ttypes import Location
from .keys import K, Key, several
from .parallel import at_each
from .peers import PROBED, pause
from .ring import Ring
from .server import Server, log
from .share import Share, follow

PORTS = range(FIRST_PORT, FIRST_PORT + 40)  # one is chosen if none is given
TIMEOUT = 1.0  # seconds, for a call to another node
JOIN_TIMEOUT = 3.0  # for a peer that is just starting
PROBE_PAUSE = 1.0
DOWN_AFTER = 3  # probes in a row without an answer
FORGET_AFTER = 600  # so many; until then the sides of a split find each other again
MAX_KNOWN = 5000

N = TypeVar("N", bound="Node")


@contextmanager
def calling(name: str) -> Iterator[Locator.Client]:
    """A connection for some calls. It is closed at once: a node of the original serves one."""
    with closing(Connection(name, None, TIMEOUT)) as connection:
        yield connection.stub


class Node:
    """A member and its handler, made by `Node.start()`. Its methods can be called by any thread.

    A method of the interface that it lacks is answered "unknown method", as by a node of the original."""

    service_chain = ["locator.Base", "locator.Locator"]

    def __init__(self, name: str) -> None:
        self.name = name
        self.leaving = threading.Event()
        self._ring = Ring([name])  # of the members; replaced as a whole
        self._lock = threading.Lock()  # held to replace the ring; never during a call
        self._process = os.getpid()
        self._has_left = threading.Event()

    @classmethod
    def start(
        cls: type[N],
        *peers: str,
        port: int | None = None,
        advertise: str | None = None,
        bootstrap: bool = False,
        processor: type = Locator.Processor,
    ) -> N:
        """Starts a node in threads of this process, and joins the first of the peers that answers.

        Without peers they are those of THRIFTY_PEER, or nodes on this host. If none answers, the node
        starts a network if no peer was named or it is one of them itself; else it raises `Unavailable`.
        `bootstrap` starts one at once. `advertise` is by default the address on the route to the peers."""
        named = [] if bootstrap else given_peers(peers)
        server = Server(advertise or own_address(named), PORTS if port is None else [port])
        node = cls(server.name)
        served = processor(node)
        served._processMap = {name: call for name, call in served._processMap.items() if hasattr(node, name)}
        server.start(served)
        candidates = named if named or bootstrap else [f"127.0.0.1:{port}" for port in PROBED]
        others = [peer for peer in candidates if not matching(peer, [node.name])]
        try:
            node._join_any(others, must_join=bool(named) and others == named)
        except BaseException:
            server.stop()
            raise
        threading.Thread(target=node._run, args=(server, others if named else []), daemon=True).start()
        log.info("Starting the server at %s...", node.name)
        return node

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}, one of {len(self._ring.nodes)}>"

    def __enter__(self: N) -> N:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Leaves the network and frees the port. Does nothing in a process that was forked since."""
        if self._process == os.getpid():
            self.leaving.set()
            self._has_left.wait(10 * TIMEOUT)

    def known(self) -> set[str]:
        """The members."""
        return set(self._ring.nodes)

    def ring(self) -> Ring:
        """The ring of the members, for the owners of keys."""
        return self._ring

    def wait_for(self, members: int, timeout: float = 600.0) -> None:
        """Waits until there are so many members, this one included. Raises `Unavailable`."""
        deadline = time.monotonic() + timeout
        while len(self._ring.nodes) < members:
            if time.monotonic() > deadline or self.leaving.is_set():
                raise Unavailable(f"only {len(self._ring.nodes)} of {members} members are there")
            pause()

    def owns(self, key: Key) -> bool:
        """Is this node the owner of that key now?"""
        return self._ring.owner(key) == self.name

    def share_of(self, keys: Iterable[K]) -> list[K]:
        """The keys that this node owns now."""
        share = Share(self._ring, {self.name})
        return [key for key in several(keys) if share.has(key)]

    def follow(self, keys: Iterable[K]) -> Iterator[K]:
        """Yields the keys of `share_of`, and then waits for those that this node takes over. Each key
        comes once at most. It ends when all have come, or the node leaves."""
        return follow(
            several(keys), lambda: None if self.leaving.is_set() else Share(self._ring, {self.name})
        )

    def join_network(self, peer: str) -> None:
        """Takes the members from a peer, and tells it to add this node. Raises one of `FAILURES`."""
        with calling(peer) as node:
            for name in self._members_at(node):
                self._change(name, is_member=True)
            node.join(location_of(self.name))

    def leave_network(self) -> None:
        self._change(self.name, is_member=False)
        self._forward("remove", self.name, {self.name})

    def _members_at(self, node: Locator.Client) -> set[str]:
        if (found := node.service_type()) != self.service_type():
            raise ConnectionError(f"it is a {found}, not a {self.service_type()}")
        return set(map(name_of, node.get_all()))

    def _join_any(self, peers: list[str], must_join: bool) -> None:
        deadline = time.monotonic() + JOIN_TIMEOUT
        while True:
            reasons = []
            for peer in peers:
                try:
                    self.join_network(peer)
                    return
                except FAILURES as e:
                    reasons.append(str(CallFailed.of(peer, e)))
            if not must_join:
                return
            if time.monotonic() > deadline:
                raise Unavailable(f"cannot join: {'; '.join(reasons)}")
            pause()

    def _run(self, server: Server, peers: list[str]) -> None:
        # Peers that started at the same time may have made networks of their own.
        misses = {f"{address}:{port}": 0 for host, port in map(split, peers) for address in resolve(host)[:1]}
        while not self.leaving.wait(PROBE_PAUSE):
            with suppress(RuntimeError):  # no threads just now
                misses = self._probe_all(misses)
        self.leave_network()
        server.stop()
        self._has_left.set()

    def _probe_all(self, misses: dict[str, int]) -> dict[str, int]:
        """Probes the members and the nodes of `misses`, which counts their failed probes in a row.
        Returns the same for the next round. A node that others list is a member once it answers."""
        after: dict[str, int] = {}
        members = self.known()
        for name, listed in at_each({*members, *misses} - {self.name}, self._probe).items():
            if listed and name in listed:
                if name not in members:
                    self._change(name, is_member=True)
                for other in list(listed - members)[: max(MAX_KNOWN - len(after), 0)]:
                    after.setdefault(other, 0)
                continue
            count = misses.get(name, 0) + 1
            if count >= DOWN_AFTER and name in members:
                self._change(name, is_member=False)
            if count < (FORGET_AFTER if listed is None else DOWN_AFTER):
                after[name] = count
        return after

    def _probe(self, name: str) -> set[str] | None:
        """The members that a node lists: none if it refuses connections. None if it is silent."""
        try:
            with calling(name) as node:
                listed = self._members_at(node)
                if self.name not in listed:
                    node.add(location_of(self.name), list(map(location_of, listed)))
                return listed
        except FAILURES as e:
            return set() if isinstance(e, ConnectionError) else None

    def _change(self, name: str, is_member: bool) -> None:
        with self._lock:
            members = self.known()
            if is_member == (name in members) or (is_member and len(members) >= MAX_KNOWN):
                return
            self._ring = Ring(members ^ {name})
        log.info("%s %s", "added" if is_member else "removed", name)

    def _forward(self, method: str, name: str, authorities: set[str]) -> None:
        """Forwards a change to the first member that does not know it and can be called."""
        for peer in sorted(self.known() - authorities):
            with suppress(*FAILURES), calling(peer) as node:
                getattr(node, method)(location_of(name), list(map(location_of, sorted(authorities))))
                return

    # The methods of locator.Base.

    def ping(self) -> None:
        pass

    def service_type(self) -> str:
        return self.service_chain[-1]

    def service_types(self) -> list[str]:
        return self.service_chain

    def debug(self) -> None:
        log.info("members: %s", " ".join(self._ring.nodes))

    def die(self) -> None:
        """As in the original, everyone who can connect can end the node."""
        self.leaving.set()

    # Those of locator.Locator. `authorities` are the nodes that know of the change already.

    def join(self, location: Location) -> None:
        self.add(location, [])

    def add(self, location: Location, authorities: Iterable[Location]) -> None:
        name = name_of(location)
        if name != self.name:
            self._change(name, is_member=True)
            self._forward("add", name, {self.name, name, *map(name_of, authorities)})

    def remove(self, location: Location, authorities: Iterable[Location]) -> None:
        name = name_of(location)
        if name != self.name:
            self._change(name, is_member=False)
            self._forward("remove", name, {self.name, *map(name_of, authorities)})

    def get_all(self) -> list[Location]:
        return list(map(location_of, self._ring.nodes))

    def get_node(self, key: bytes) -> Location:
        owner = self._ring.owner(key)
        return location_of(owner) if owner else Location("", 0)


def serve(handler: type[Node], processor: type, options: argparse.Namespace) -> None:
    """The whole program of a node: logs to stderr, and serves until ctrl-C, SIGTERM or `die()`."""
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    for name in (signal.SIGINT, signal.SIGTERM):
        signal.signal(name, signal.default_int_handler)
    try:
        with (
            suppress(KeyboardInterrupt),
            handler.start(
                options.host or "",
                port=options.port,
                advertise=options.advertise,
                bootstrap=options.host is None,
                processor=processor,
            ) as node,
        ):
            node.leaving.wait()
    except (Error, ValueError) as e:
        sys.exit(str(e))
    log.info("done.")


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="Runs a location node.", add_help=False)
    parser.add_argument("-h", "--host", metavar="PEER", help="joins the network of HOST:PORT")
    parser.add_argument("-p", "--port", type=int, help="by default the first free one from 9900")
    parser.add_argument("--advertise", metavar="ADDRESS", help="by default that on the route to PEER")
    parser.add_argument("--help", action="help")
    return parser.parse_args()


def main() -> None:
    serve(Node, Locator.Processor, options())
