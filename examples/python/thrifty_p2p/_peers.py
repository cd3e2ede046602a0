"""`Peers` calls the nodes of one cluster over pooled connections.

A caller can give up at any moment, through a timeout, a cancellation or a signal. Its connection is then
aborted, so that a write is not delivered late. That says nothing about the node, so a background job *checks*
the node with a harmless call and a full timeout. The check either replaces the connection or marks the node
as failed. The client therefore recovers even if no caller ever waits for long enough.

This module uses no locks and no lasting threads, because `fork()` copies a held lock and drops other threads.
Shared state is either replaced as a whole or changed by a single dict or deque operation, which is atomic.
"""

from __future__ import annotations

import atexit
import os
import random
import socket
import ssl
import time
import weakref
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from typing import TypeVar

from ._background import Background
from ._cancellation import cancellable, current_scope, is_from_signal
from ._connection import FAILURES, CallFailed, Connection, ShouldLeave, is_denial, is_untrusted, now
from ._discovery import is_of_other_user
from ._errors import Error, RefusalKind, Refused, Unavailable, refusal_kind
from ._liveness import Liveness
from ._pool import Pool
from ._tls import Renewing, Tls
from .address import FIRST_PORT, all_peers, location_of
from .gen.diststore import ttypes

QUESTION_TIMEOUT = 2.0  # seconds, for calls that a node answers without calling other nodes
PROBE_TIMEOUT = 0.5
PAUSE = 0.05  # the average pause before a retry
FAILURE_PAUSE = 1.0  # how long a node is avoided after it failed
RELAY_TIME = 30.0  # how long calls go through one node before the members' own addresses are tried again
RELAY_RENEWAL = 5.0  # how long before the end of RELAY_TIME a hidden member is checked again
MAX_FORMER = 8  # how many former members are remembered
PROBED = range(FIRST_PORT, FIRST_PORT + 10)
STORE = "diststore.Store"

T = TypeVar("T")


def pause() -> None:
    # The global generator of `random` belongs to the application, which may have seeded it.
    time.sleep(PAUSE * random.SystemRandom().uniform(0.5, 1.5))


def failure_of_all(failures: list[CallFailed], intro: str = "") -> Error:
    """Returns the error for a call that has failed at every node."""
    message = intro + "; ".join(map(str, failures[:5]))
    if failures and all(failure.is_untrusted for failure in failures):
        return Refused(message, kind=RefusalKind.DENIED)
    return Unavailable(message)


def find_peer(tls: ssl.SSLContext | None, is_wanted: Callable[[list[str]], bool]) -> str:
    """Returns the first node of this user or of the system whose service types satisfy `is_wanted`.

    Raises `Unavailable` if there is no such node.
    """
    reasons = []
    for name in (f"127.0.0.1:{port}" for port in PROBED):
        try:
            with closing(Connection(name, tls, PROBE_TIMEOUT)) as node:
                types = node.stub.service_types()
            if not is_wanted(types):
                reasons.append(f"{name} is a {''.join(types[-1:])}")
            elif is_of_other_user(name):
                reasons.insert(0, f"{name} belongs to another user")
            else:
                return name
        except ConnectionRefusedError:
            continue
        except FAILURES as e:
            reasons.append(str(CallFailed.of(name, e)))
    none = f"no peer found on localhost at ports {PROBED[0]} to {PROBED[-1]}"
    raise Unavailable("; ".join([f"{none}: start one, name one, or set THRIFTY_PEER", *reasons[:1]]))


def _call_on(connection: Connection, body: Callable[[Connection], T], pool: Pool) -> T:
    """Makes a call, and gives the connection to `pool` if the call succeeds."""
    try:
        result = cancellable(partial(body, connection), connection.interrupt)
    except ttypes.Refused:
        connection.close()
        raise
    except BaseException:  # ctrl-C too: the next call would mistake a late reply for its own
        connection.abort()
        raise
    pool.give_back(connection)
    return result


class Peers:
    """The nodes that a client can call, and its connections to them.

    It starts with the given `seeds`, or with a node on this host, and learns the other members from them.
    """

    def __init__(self, seeds: list[str], service: str, tls: Tls | ssl.SSLContext | None) -> None:
        self._service, self._tls = service, tls
        self._contexts = Renewing(tls) if isinstance(tls, Tls) else tls
        self.seeds = seeds or [find_peer(self._context, lambda types: service in types)]
        self._given = all_peers(self.seeds)
        self._relay_until = 0.0
        self._hidden: str | None = None  # the unreachable member that is the reason for relaying
        self._names = self._given  # once known: the node that answered last, then all members
        self._former: list[str] = []  # members that have dropped out, but may return and outlive the others
        self._network = ""  # the cluster's id, once a node has reported it
        self._failed_at: dict[str, float] = {}
        self._pools: dict[str, Pool] = {}
        self._background = Background()
        self._process = os.getpid()  # the process to which the pools and the background jobs belong
        self._liveness = Liveness()
        _clients.add(weakref.ref(self, _clients.discard))

    def __reduce__(self) -> tuple[object, ...]:
        known = {"_names": self._names, "_network": self._network}
        return Peers, (self.seeds, self._service, self._tls), known

    @property
    def _context(self) -> ssl.SSLContext | None:
        """The SSL context for a new connection."""
        return self._contexts.context() if isinstance(self._contexts, Renewing) else self._contexts

    def background(self) -> Background:
        """Returns the jobs that the next `close` ends. A forked child first drops what it has inherited."""
        if self._process != os.getpid():
            self._pools, self._background, self._process = {}, Background(), os.getpid()
        return self._background

    def close(self) -> None:
        background, self._background = self.background(), Background()
        pools, self._pools = self._pools.copy(), {}
        background.close()
        for pool in pools.values():
            pool.close()

    def drop_idle(self) -> None:
        for pool in self._pools.copy().values():
            pool.drop_idle()

    def has_failed(self, name: str) -> bool:
        return name in self._failed_at and now() < self._failed_at.get(name, 0.0) + FAILURE_PAUSE

    @property
    def contact(self) -> str:
        """The node that reported the members last. It may be a forwarded port instead of a member's name."""
        return self._names[0]

    def is_relayed(self) -> bool:
        """Returns true if calls must go to `contact`, because the members' own addresses are of no use."""
        return now() < self._relay_until

    def start_relaying(self) -> None:
        self._relay_until = now() + RELAY_TIME

    def relay_if_hidden(self, name: str, deadline: float) -> None:
        """Starts to relay if `contact` reaches the member `name`, to which this host cannot connect."""
        contact, timeout = self.contact, min(QUESTION_TIMEOUT, deadline - now())
        if contact == name or self.has_failed(contact) or timeout < PROBE_TIMEOUT:
            return
        with suppress(CallFailed, Refused):
            if self.call(contact, lambda node: node.stub.ping_req(location_of(name)), timeout):
                self.start_relaying()
                self._hidden = name

    def renew_relaying(self) -> None:
        """Checks the hidden member before relaying ends, so that no caller has to wait for that member."""
        if (name := self._hidden) and now() > self._relay_until - RELAY_RENEWAL:
            self._hidden = None
            self._start_check(self.background(), name, needs_clock=False)

    def in_order(self, others: Iterable[str] = ()) -> list[str]:
        """Returns the known nodes and `others`, with the most recently failed node last."""
        names = dict.fromkeys([*self._names, *others])
        first = self.contact if self.is_relayed() and not self.has_failed(self.contact) else None
        return sorted(names, key=lambda name: (name != first, self._failed_at.get(name, 0.0)))

    def call(self, name: str, body: Callable[[Connection], T], timeout: float, may_leave: bool = True) -> T:
        """Makes one attempt at a node. Raises `CallFailed` or `Refused`.

        If `may_leave` is true, the attempt ends early when the node stops serving and another node serves.
        """
        should_leave = self._should_leave if may_leave else None
        if scope := current_scope.get():
            scope.check()
        background, pool = self.background(), self._pool(name)
        connection, timeout, started = None, max(timeout, PAUSE), now()
        try:
            connection = pool.take_idle() or pool.wait_for(
                partial(self._connect, name, self._context, should_leave), timeout
            )
            connection.set_limits(timeout, should_leave)
            return _call_on(connection, body, pool)
        except ttypes.Refused as e:
            raise Refused(f"{name} refuses: {e.reason}", kind=refusal_kind(e.kind)) from None
        except BaseException as e:
            needs_clock = connection is not None and connection.needs_clock
            if not isinstance(e, (CallFailed, *FAILURES)) or is_from_signal(e):
                self._start_check(background, name, needs_clock)
                raise
            # A node that turns this host away is as useless as one behind a firewall, and relaying may help.
            if is_denial(e) and not is_untrusted(e):
                raise Refused(f"{name} refuses: {e}", kind=RefusalKind.DENIED) from None
            is_overdue = isinstance(e, socket.timeout) and now() >= started + timeout
            # The node is not to blame for a short timeout, or for a slow name lookup.
            if is_overdue and (timeout < QUESTION_TIMEOUT or not connection):
                self._start_check(background, name, needs_clock)
            elif connection:  # `_connect` records its own failures
                self._mark_failed(name)
                # A firewall may have forgotten all connections, and each of them would cost another timeout.
                if is_overdue:
                    self.drop_idle()
            if isinstance(e, CallFailed):
                raise
            failure = CallFailed.of(name, e)
            failure.was_connected = connection is not None and not is_untrusted(e)
            raise failure from e

    def _pool(self, name: str) -> Pool:
        return self._pools.get(name) or self._pools.setdefault(name, Pool())

    def _connect(self, name: str, tls: ssl.SSLContext | None, should_leave: ShouldLeave | None) -> Connection:
        """Opens a connection, and records a failure even if no caller is waiting any more."""
        try:
            return Connection(name, tls, QUESTION_TIMEOUT, should_leave)
        except FAILURES:
            self._mark_failed(name)
            raise

    def _mark_failed(self, name: str) -> None:
        self._failed_at[name] = now()
        self._pool(name).drop_idle()

    def _start_check(self, background: Background, name: str, needs_clock: bool) -> None:
        def prepare(node: Connection) -> None:
            self._ask_if_serving(node)
            if needs_clock:  # the next write may not have the time for a second round trip
                node.by_its_clock(now())

        def check() -> None:
            try:
                connection = self._connect(name, self._context, self._should_leave)
            except FAILURES:
                self.relay_if_hidden(name, now() + QUESTION_TIMEOUT)
                return
            try:
                _call_on(connection, prepare, self._pool(name))
            except (ttypes.Refused, *FAILURES):
                self._mark_failed(name)

        background.start(("check", name), check)

    def _should_leave(self, name: str, waited: float) -> bool:
        verdict = self._liveness.should_leave(name)
        if verdict is None:
            others = [other for other in dict.fromkeys([*self._names, *self._given]) if other != name]
            probe = partial(self._liveness.probe, name, others, self._serves, waited)
            self.background().start(("probe", name), probe)
        return bool(verdict)

    def _serves(self, name: str, timeout: float) -> bool:
        """Returns true if a node accepts a connection and says in time that it serves clients."""
        try:
            with closing(Connection(name, self._context, timeout)) as node:
                self._ask_if_serving(node)
        except (ttypes.Refused, *FAILURES):
            return False
        return True

    def _ask_if_serving(self, node: Connection) -> None:
        if self._service == STORE:
            node.stub.topology()
        else:
            node.gossip()

    def ask(
        self,
        question: Callable[[Connection], T],
        deadline: float,
        wait: float = 0.0,
        others: Iterable[str] = (),
        may_leave: bool = True,
    ) -> T:
        """Asks one node after another until one answers.

        `wait` extends both the time that a node may take and the deadline, for questions that block. Raises
        `Refused` if a node refuses. Raises `Unavailable` at the deadline, or at once if no retry can help.
        """
        failures: dict[str, CallFailed] = {}
        while True:
            for name in self.in_order(others):
                timeout = min(QUESTION_TIMEOUT, deadline - now()) + wait
                try:
                    return self.call(name, question, timeout, may_leave)
                except CallFailed as e:
                    failures[name] = e
                if now() > deadline + wait:
                    break
            if now() > deadline + wait or all(failure.is_final for failure in failures.values()):
                raise failure_of_all(list(failures.values()))
            pause()

    def learn(self, question: Callable[[Connection], tuple[str, Iterable[str], T]], deadline: float) -> T:
        """Works like `ask`, and updates the list of members from the answer.

        `question` returns the name of the cluster, its members and a result. A node that has restarted into
        another cluster is followed only if no node of the known cluster answers.
        """
        foreign = []

        def of_this_network(node: Connection) -> tuple[str, list[str], T]:
            network, members, result = question(node)
            answer = network.partition("/")[2], [node.name, *members], result
            if self._network and answer[0] not in ("", self._network):
                if node.name not in self._former:
                    foreign.append(answer)
                raise CallFailed(f"{node.name} belongs to another cluster", True)
            return answer

        others = [*self._given, *self._former]
        try:
            network, members, result = self.ask(of_this_network, deadline, others=others)
        except Unavailable:
            # Behind a forwarded port, the members' addresses never led to our cluster.
            if not foreign or now() > deadline or self.is_relayed():
                raise
            network, members, result = foreign[-1]
        seen, kept = dict.fromkeys([*self._names, *self._former]), {*members, *self._given}
        self._former = [name for name in seen if name not in kept][:MAX_FORMER]
        self._network, self._names = network or self._network, members
        for gone in {*self._pools.copy(), *self._failed_at.copy()}.difference(members, self._given):
            self._pools.pop(gone, None)
            self._failed_at.pop(gone, None)
        return result


@atexit.register
def _close_idle_connections() -> None:
    """Ends TLS connections with close_notify. This runs after `_lease` has released its locks."""
    for reference in _clients.copy():
        if peers := reference():
            peers.drop_idle()


_clients: set[weakref.ref[Peers]] = set()  # a `WeakSet` cannot be copied while another thread adds to it
