"""`Trust` decides by its address whether a host may call a node without TLS, as the Rust nodes do.

A node trusts its own host, its peers, the members of its cluster, and a list of networks. A node without a
list of its own adopts the first that a member shows it, and then takes changes only from that list's origin.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import NamedTuple

from ._connection import UNTRUSTED
from .address import is_local, location_of, name_of, own_address, resolve, split
from .gen.locator.ttypes import TrustList

MAX_NETWORKS = 256
LOOKUP_PAUSE = 1.0  # the shortest time between two lookups of the peers' names, in seconds
LOOKUP_LIFE = 10.0  # how long the result is used; another host may get the address that a peer has given up
MAX_LOGGED = 20  # the log names at most so many strangers within LOG_PAUSE seconds, each of them once
LOG_PAUSE = 60.0

log = logging.getLogger("thrifty_p2p")


class Networks(NamedTuple):
    ranges: list[IPv4Network | IPv6Network]
    origin: str  # the node that was started with them


def given_networks(given: str | Iterable[str]) -> list[IPv4Network | IPv6Network]:
    """Parses the `given` networks, or else those in THRIFTY_TRUST. Raises `ValueError` if one is invalid."""
    text = (given if isinstance(given, str) else ",".join(given)) or os.environ.get("THRIFTY_TRUST", "")
    try:
        return _parse(text.replace(",", " ").split())
    except ValueError as e:
        raise ValueError(f"invalid --trust or THRIFTY_TRUST: {e}") from None


def _parse(networks: list[str]) -> list[IPv4Network | IPv6Network]:
    if len(networks) > MAX_NETWORKS:
        raise ValueError(f"a node can trust at most {MAX_NETWORKS} networks")
    return [ip_network(network, strict=False) for network in networks]


class Trust:
    """Whom a node trusts. `members` returns the names of the nodes that it knows. Threads can share it."""

    def __init__(self, own: Networks, members: Callable[[], Iterable[str]]) -> None:
        self._networks, self._is_own, self._members = own, bool(own.ranges), members
        self._peers: set[str] = set()  # the names or addresses of their hosts
        self._lookup = threading.Lock()  # held during a lookup
        self._resolved: set[str] = set()
        self._looked_up_at = float("-inf")
        self._logged: dict[str, float] = {}

    def add_peers(self, peers: Iterable[str]) -> None:
        self._peers = self._peers | {host for host, _ in map(split, peers)}

    def knows(self, host: str) -> bool:
        """Returns true if the host with this address is known to be trusted. Never waits for the network."""
        address, name = ip_address(host), f"{host}:1"
        return (
            address.is_loopback
            or any(address in network for network in self._networks.ranges)
            or host in self._peers
            or (host in self._resolved and time.monotonic() < self._looked_up_at + LOOKUP_LIFE)
            or any(split(member)[0] == host for member in self._members())
            # `is_local` can be misled by a host that may bind to any IPv6 address.
            or (is_local(name) if address.version == 4 else own_address([name]) == host)
        )

    def accepts(self, host: str) -> bool:
        """Works like `knows`, but first looks up the peers, which may have started or moved."""
        with self._lookup:
            if time.monotonic() >= self._looked_up_at + LOOKUP_PAUSE:
                self._resolved = {address for name in self._peers for address in resolve(name)}
                self._looked_up_at = time.monotonic()
        return self.knows(host)

    def deny(self, host: str) -> str:
        """Returns the reason for refusing a host, and logs it now and then."""
        reason = (
            f"{UNTRUSTED}{host} at its Thrift port; start the node with --trust {host} or with a whole "
            "network (also in THRIFTY_TRUST), or use TLS"
        )
        now = time.monotonic()
        logged = {name: at for name, at in self._logged.items() if now < at + LOG_PAUSE}
        if host not in logged and len(logged) < MAX_LOGGED:
            self._logged = {**logged, host: now}
            log.warning("%s", reason)
        return reason

    def follows(self, member: str) -> bool:
        """Returns true if this node would adopt the list that `member` has."""
        return not self._is_own and (not self._networks.ranges or member == self._networks.origin)

    def adopt(self, shown: TrustList) -> None:
        """Takes the list of a member that this node `follows`, if that member has a valid one."""
        if not shown.networks or not shown.origin:
            return
        with suppress(ValueError):
            networks = Networks(_parse(shown.networks), name_of(shown.origin))
            if networks != self._networks:
                self._networks = networks
                names = ", ".join(shown.networks)
                log.warning("trusting %s, which is the --trust of %s", names, networks.origin)

    def shown(self) -> TrustList:
        ranges, origin = self._networks
        return TrustList(list(map(str, ranges)), location_of(origin))
