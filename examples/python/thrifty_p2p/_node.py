"""`Node`, which runs a location node inside a Python process.

The node implements the same Thrift methods as a legacy node (the original Python program of 2009), so it
has no tags. Nodes started with the `location` command use these methods to talk to it.
Once per second, the node asks every member for its member list. This is how it detects dead members, and
how it finds members whose `add` call it missed. The approach works for up to a few dozen nodes.

The node also invites its former members, in case one has restarted without a peer. An invitation is an `add`
of the caller whose only authority is the caller itself. The invited node ignores it if that node was told to
start a new cluster or to join other peers. Otherwise a reused address would merge two clusters.

With the variables THRIFTY_TLS_CERT, THRIFTY_TLS_KEY and THRIFTY_TLS_CA, the node and `calling` use TLS, and
every caller needs a certificate of the CA. Without them, the node refuses the hosts that it does not trust.
"""

from __future__ import annotations

import math
import os
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import TypeVar

from ._calling import TIMEOUT, calling
from ._connection import FAILURES, CallFailed, is_unknown_method
from ._discovery import is_of_other_user
from ._errors import Error, Unavailable
from ._former_members import FormerMembers
from ._hooks import Hooks
from ._keys import K, Key, several
from ._parallel import at_each
from ._peers import PROBED, failure_of_all, pause
from ._rendezvous import Rendezvous
from ._ring import Ring
from ._server import STOP_CHECK, Server, log
from ._share import Share, follow
from ._tls import Tls
from ._trust import Networks, Trust, given_networks
from .address import (
    FIRST_PORT,
    all_peers,
    given_peers,
    is_local,
    location_of,
    matching,
    name_of,
    own_address,
    resolve,
    split,
)
from .gen.locator import Locator
from .gen.locator.ttypes import Location, TrustList

PORTS = range(FIRST_PORT, FIRST_PORT + 40)  # the ports to try if no port is given
JOIN_TIMEOUT = 3.0  # how long to keep trying to join, in case the peer is still starting
PROBE_PAUSE = 1.0
DOWN_AFTER = 3  # a member is removed after this many consecutive failed probes
FORGET_AFTER = 600  # a silent node is probed this many times, so the cluster can heal after a partition
MAX_KNOWN = 5000
LINGER = 0.2  # how long a node serves after its handoff, for members that have only just heard that it left
CLOSE_MARGIN = 10 * TIMEOUT  # the time for the calls to other nodes before and after the handoff

N = TypeVar("N", bound="Node")


class Node:
    """A cluster member and its Thrift handler. Create it with `Node.start()`. Its methods are thread-safe.

    If a client calls a Thrift method that the class does not implement, the node replies with an "unknown
    method" error, as a legacy node does.

    A subclass can override the hooks `on_added`, `on_removed` and `on_leave`. Once the node has joined, one
    background thread calls them in the order of the events. A hook may block and may call other nodes, while
    the node keeps serving and `ring()` keeps changing. If a hook raises an exception, the node logs it.
    """

    service_chain = ["locator.Base", "locator.Locator"]
    leave_timeout = 30.0  # how long a leaving node waits for its remaining hooks, in seconds

    def __init__(self, name: str) -> None:
        self.name = name
        self.leaving = threading.Event()
        self._ring = Ring([name])  # immutable, so it can be read without the lock
        self._lock = threading.Lock()  # held while replacing the ring, and never during a call to a node
        self._process = os.getpid()
        self._has_left = threading.Event()
        self._is_searching = False  # true while the node looks for a cluster on this host
        self._probed: Iterable[str] = ()  # the nodes that were members, or may become members
        self._former_members = FormerMembers()
        self._accepts_invitations = False
        self._hooks = Hooks()
        self._handoff_failure: str | None = "the node did not leave in time for its handoff"
        self._trust = Trust(Networks([], name), self.known)

    @classmethod
    def start(
        cls: type[N],
        *peers: str,
        port: int | None = None,
        advertise: str | None = None,
        bootstrap: bool = False,
        search: bool = False,
        trust: str | Iterable[str] = (),
        processor: type = Locator.Processor,
        arguments: Mapping[str, object] | None = None,
    ) -> N:
        """Starts a node in background threads, and joins the cluster of the first peer that responds.

        If no peers are given, the node uses the peers in THRIFTY_PEER, or else looks for a node of the same
        service on this host. If no peer responds, this method raises `Unavailable`, with two exceptions. The
        node starts a new cluster instead if no peers were named, or if it is one of the named peers itself.
        Such a node returns to its former cluster when a member of that cluster calls it.

        With `bootstrap=True`, the node starts a new cluster without contacting any peer. With `search=True`,
        it ignores the named peers and looks on this host. `advertise` is the node's address, and defaults to
        the local address that this host uses to reach the peers.

        `trust` names the networks whose hosts may call the node without TLS, besides this host, the peers and
        the members. It defaults to THRIFTY_TRUST, or else to the networks that the cluster trusts.

        `arguments` are passed by keyword to the constructor of a subclass, after the node's name.
        """
        named = [] if bootstrap or search else all_peers(given_peers(peers))
        networks = given_networks(trust)
        ports = PORTS if port is None else [port]
        server = Server(advertise or own_address(named), ports, Tls.of_environment())
        node, calling._advertised = cls(server.name, **(arguments or {})), split(server.name)[0]
        node._trust = Trust(Networks(networks, node.name), lambda: [*node.known(), *node._probed])
        node._trust.add_peers(named)
        node._is_searching = not named and not bootstrap
        server.start(node._processor_of(processor), node._trust)
        try:
            others = node._search_host() if node._is_searching else node._others_among(named)
            node._is_searching = False
            must_join = bool(named) and others == named
            node._join_any(others, must_join)
        except BaseException:
            server.stop()
            raise
        node._accepts_invitations = not bootstrap and not must_join
        if is_on_loopback(node) and not all(map(is_local, node.known())):
            log.warning("members on other hosts cannot reach %s: set --advertise (or advertise=)", node.name)
        node._hooks.start()
        threading.Thread(target=node._run, args=(server, others), daemon=True).start()
        try:
            threading.Thread(target=node._invite_former_members, daemon=True).start()
            log.info("Starting the server at %s...", node.name)
            return node
        except BaseException:  # after Ctrl-C the caller has no node to close, but this one may hold state
            node.close()
            raise

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}, one of {len(self._ring.nodes)}>"

    def __enter__(self: N) -> N:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Leaves the cluster, waits for `on_leave`, and releases the port.

        Raises `Error` if `on_leave` has raised an exception or has not returned within `leave_timeout`. Does
        not wait when called in a hook, and does nothing when called in a forked child process.
        """
        if self._process != os.getpid():
            return
        self.leaving.set()
        if self._hooks.is_current_thread():
            return
        deadline = time.monotonic() + self.leave_timeout + CLOSE_MARGIN
        # A signal may reach another thread. Its handler then runs only when this thread wakes up.
        while not self._has_left.wait(STOP_CHECK) and time.monotonic() < deadline:
            pass
        if self._handoff_failure:
            raise Error(self._handoff_failure) from self._hooks.failure

    def on_added(self, member: str) -> None:
        """Called after another node was put on the ring, including the members found while joining."""

    def on_removed(self, member: str) -> None:
        """Called after another node was taken off the ring, because it has left or stopped answering."""

    def on_leave(self) -> None:
        """Called last, to hand over state. The node is off the ring by then, but still serves calls.

        The node goes on removing dead members meanwhile, so a handoff that fails is worth repeating.
        """

    def known(self) -> set[str]:
        """Returns the names of the members that this node knows."""
        return set(self._ring.nodes)

    def ring(self) -> Ring:
        """Returns the current hash ring, which can be used to look up the owners of keys."""
        return self._ring

    def wait_for(self, members: int, timeout: float = 600.0) -> None:
        """Waits until the cluster has at least `members` members, including this node.

        Raises `Unavailable` after `timeout` seconds, or if this node leaves the cluster.
        """
        deadline = time.monotonic() + timeout
        while len(self._ring.nodes) < members:
            if time.monotonic() > deadline or self.leaving.is_set():
                raise Unavailable(
                    f"only {len(self._ring.nodes)} of the {members} expected members have joined"
                )
            pause()

    def owns(self, key: Key, *, balanced: bool = False) -> bool:
        """Returns true if this node currently owns the key. `balanced` works as it does in `share_of`."""
        return self._share(balanced).has(key)

    def share_of(self, keys: Iterable[K], *, balanced: bool = False) -> list[K]:
        """Returns the keys among `keys` that this node currently owns.

        With `balanced=True`, the keys are divided evenly, as by `locatekeys --balanced`. This node cannot
        see tags, so no member of its cluster may have a tag `weight`.
        """
        share = self._share(balanced)
        return [key for key in several(keys) if share.has(key)]

    def follow(self, keys: Iterable[K], *, balanced: bool = False) -> Iterator[K]:
        """Yields the same keys as `share_of`, and then waits and yields keys as this node takes them over.

        Each key is yielded at most once. The iterator ends when every key has been yielded, or when this
        node leaves the cluster.
        """
        return follow(several(keys), lambda: None if self.leaving.is_set() else self._share(balanced))

    def _share(self, balanced: bool) -> Share:
        return Share(Rendezvous(self._ring.nodes) if balanced else self._ring, {self.name})

    def join_network(self, peer: str) -> None:
        """Copies the member list from `peer`, and asks the peer to add this node to its cluster.

        Raises one of the exceptions in `FAILURES` if a call fails.
        """
        with calling(peer) as node:
            for name in self._members_at(node):
                self._change(name, is_member=True)
            self._follow_trust(peer, node)
            node.join(location_of(self.name))

    def leave_network(self) -> None:
        self._change(self.name, is_member=False)
        self._forward("remove", self.name, {self.name})

    def _members_at(self, node: Locator.Client) -> set[str]:
        if (found := node.service_type()) != self.service_type():
            raise ConnectionError(f"the peer is a {found}, not a {self.service_type()}")
        return set(map(name_of, node.get_all()))

    def _follow_trust(self, name: str, node: Locator.Client) -> None:
        if self._trust.follows(name):
            try:
                self._trust.adopt(node.trust_list())
            except FAILURES as e:
                if not is_unknown_method(e):  # a legacy node has no list
                    raise

    def _processor_of(self, processor: type) -> Locator.Processor:
        """Returns an instance of `processor` that knows only the methods that this handler implements."""
        served = processor(self)
        has_own_methods = not all(hasattr(Locator.Iface, name) for name in served._processMap)
        if has_own_methods and self.service_type() == Node.service_chain[-1]:
            log.warning("set %s.service_chain, or the node may join another service", type(self).__name__)
        for name in list(served._processMap):
            method = getattr(self, name, None)
            # A handler that extends its generated `Iface` inherits an empty version of every method.
            if method is None or getattr(method, "__qualname__", "") == f"Iface.{name}":
                del served._processMap[name]
        return served

    def _others_among(self, peers: Iterable[str]) -> list[str]:
        return [peer for peer in peers if not matching(peer, [self.name])]

    def _search_host(self) -> list[str]:
        """Returns the first node of this service on this host that has a cluster, or else all that search.

        A node serves before it searches, so nodes that start together see each other. It lists no members
        during its search. Otherwise two such nodes could join each other, and miss a cluster at higher ports.
        """
        searching = []
        addresses = dict.fromkeys([split(self.name)[0], "127.0.0.1"])
        for peer in self._others_among(f"{address}:{port}" for address in addresses for port in PROBED):
            with suppress(*FAILURES), calling(peer) as node:
                if is_of_other_user(peer):
                    continue
                if self._members_at(node):
                    return [peer]
                searching.append(peer)
        log.info("found no %s cluster on this host", self.service_type())
        return searching

    def _join_any(self, peers: list[str], must_join: bool) -> None:
        deadline = time.monotonic() + JOIN_TIMEOUT
        while True:
            reasons = []
            for peer in peers:
                try:
                    self.join_network(peer)
                    log.info("Joining the network...")
                    return
                except FAILURES as e:
                    reasons.append(CallFailed.of(peer, e))
            if not must_join:
                for reason in reasons:
                    log.info("%s", reason)
                log.info("Initiating the network...")
                return
            if time.monotonic() > deadline:
                raise failure_of_all(reasons, "cannot join the cluster: ")
            pause()

    def _run(self, server: Server, peers: list[str]) -> None:
        # Probe the peers too. Peers that started at the same time may have formed separate clusters.
        misses = {f"{address}:{port}": 0 for host, port in map(split, peers) for address in resolve(host)[:1]}
        misses = self._probe_until(self.leaving, math.inf, misses)
        self.leave_network()
        self._hooks.finish_with(self.on_leave)
        self._probe_until(self._hooks.finished, time.monotonic() + self.leave_timeout, misses)
        self._handoff_failure = self._failure_of_handoff()
        if self.known():
            time.sleep(LINGER)
        server.stop()
        self._has_left.set()

    def _failure_of_handoff(self) -> str | None:
        if not self._hooks.finished.is_set():
            return f"the handoff did not finish within {self.leave_timeout:g} seconds"
        return f"the handoff failed: {self._hooks.failure!r}" if self._hooks.failure else None

    def _probe_until(self, event: threading.Event, deadline: float, misses: dict[str, int]) -> dict[str, int]:
        """Repeats `_probe_all` until `event` is set or the deadline passes. Returns the latest `misses`."""
        while not event.wait(min(PROBE_PAUSE, deadline - time.monotonic())) and time.monotonic() < deadline:
            with suppress(RuntimeError):  # no thread could be started, so try again in the next round
                misses = self._probed = self._probe_all(misses)
        return misses

    def _probe_all(self, misses: dict[str, int]) -> dict[str, int]:
        """Probes all members and all nodes in `misses`, and adds or removes members accordingly.

        `misses` maps a node to its number of consecutive failed probes. Returns the updated map for the
        next round. A node that other members list becomes a member only after it has answered a probe.
        """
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
        """Returns a node's member list, and asks the node to add this one if it is missing from the list.

        Returns an empty set if the node refuses the connection, and None if it does not respond.
        """
        try:
            with calling(name) as node:
                listed = self._members_at(node)
                self._follow_trust(name, node)
                if self.name not in listed and not self.leaving.is_set():
                    node.add(location_of(self.name), list(map(location_of, listed)))
                return listed
        except FAILURES as e:
            return set() if isinstance(e, ConnectionError) else None

    def _invite_former_members(self) -> None:
        """Runs on a thread of its own, so that hosts which stay silent for good do not delay the probes."""
        while not self.leaving.wait(PROBE_PAUSE):
            with suppress(RuntimeError):  # no thread could be started, so try again in the next round
                at_each(self._former_members.next_round(time.monotonic()), self._invite)

    def _invite(self, name: str) -> None:
        with suppress(*FAILURES), calling(name) as node:
            # A node that is still searching or leaving does not list itself.
            if name in self._members_at(node) and not self.leaving.is_set():
                node.add(location_of(self.name), [location_of(self.name)])
                if self.name in self._members_at(node):
                    self._change(name, is_member=True)

    def _change(self, name: str, is_member: bool) -> None:
        with self._lock:
            members = self.known()
            if is_member == (name in members) or (is_member and len(members) >= MAX_KNOWN):
                return
            self._ring = Ring(members ^ {name})
            if is_member:
                self._former_members.forget(name)
            else:
                self._former_members.remember(name, time.monotonic())
            # Queued under the lock, so that the hooks get the changes in the order in which they were made.
            if name != self.name:
                self._hooks.report(self.on_added if is_member else self.on_removed, name)
        log.info("%s %s", "added" if is_member else "removed", name)

    def _forward(self, method: str, name: str, authorities: set[str]) -> None:
        """Forwards a membership change to the first reachable member that is not in `authorities`."""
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
        """Stops the node. As with a legacy node, every client that the node accepts may call this."""
        self.leaving.set()

    # The methods of locator.Locator. `authorities` lists the nodes that already know about the change.

    def join(self, location: Location) -> None:
        self.add(location, [])

    def add(self, location: Location, authorities: Iterable[Location]) -> None:
        name, informed = name_of(location), set(map(name_of, authorities))
        is_invitation = informed == {name}
        if name != self.name and (self._accepts_invitations or not is_invitation):
            self._change(name, is_member=True)
            self._forward("add", name, {self.name, name, *informed})

    def remove(self, location: Location, authorities: Iterable[Location]) -> None:
        name = name_of(location)
        if name != self.name:
            self._change(name, is_member=False)
            self._forward("remove", name, {self.name, *map(name_of, authorities)})

    def get_all(self) -> list[Location]:
        return [] if self._is_searching else list(map(location_of, self._ring.nodes))

    def get_node(self, key: bytes) -> Location:
        owner = self._ring.owner(key)
        return location_of(owner) if owner else Location("", 0)

    def trust_list(self) -> TrustList:
        return self._trust.shown()


def is_on_loopback(node: Node) -> bool:
    return ip_address(split(node.name)[0]).is_loopback
