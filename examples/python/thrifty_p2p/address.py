"""Converts user input and Thrift locations into node names, which have the form `address:port`."""

from __future__ import annotations

import os
import socket
from collections.abc import Collection, Iterable
from ipaddress import IPv6Address, ip_address

from .gen.locator.ttypes import Location

__all__ = ["location_of", "name_of"]

FIRST_PORT = 9900


def parse(peer: str) -> str:
    """Converts `HOST` or `HOST:PORT` into a node name. An IPv6 address may be enclosed in brackets."""
    bare = peer.removeprefix("[").removesuffix("]")
    has_port = ":" in bare and not _is_ipv6(bare)
    host, _, port = peer.rpartition(":") if has_port else (bare, "", str(FIRST_PORT))
    host = host.strip("[]")
    if not host or set(host) & set("/ ") or not port.isdecimal() or not 0 < int(port) < 65536:
        raise ValueError(f"invalid peer {peer!r}: use HOST or HOST:PORT, with a port from 1 to 65535")
    return f"{host}:{int(port)}"


def _is_ipv6(text: str) -> bool:
    try:
        IPv6Address(text)
    except ValueError:
        return False
    return True


def given_peers(peers: Collection[str]) -> list[str]:
    """Returns the node names of `peers`, or of the peers in THRIFTY_PEER if `peers` is empty.

    One string may list several peers separated by commas, as in `A,B:9901`.
    """
    for peer in peers:
        if not isinstance(peer, str):
            raise TypeError(f"a peer must be a str such as 'localhost:9900', not {type(peer).__name__}")
    text = ",".join(peers) or os.environ.get("THRIFTY_PEER")
    names = [parse(peer.strip()) for peer in text.split(",")] if text else []
    hosts = [split(name)[0] for name in names]
    # The resolver would read 9901 as the IP address 0.0.38.173.
    if hosts and all(host.isdecimal() and 0 < int(host) < 65536 for host in hosts):
        raise ValueError(f"invalid peer {hosts[0]!r}: a port needs a host, as in localhost:{hosts[0]}")
    return names


def split(name: str) -> tuple[str, int]:
    host, _, port = name.rpartition(":")
    return host, int(port)


def name_of(location: Location) -> str:
    """Returns the node's name on the ring. Thrift's 16-bit port is signed, so it is converted to unsigned."""
    return f"{location.address}:{location.port & 0xFFFF}"


def location_of(name: str) -> Location:
    host, port = split(name)
    return Location(host, port - 65536 if port > 32767 else port)


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def resolve(host: str) -> list[str]:
    """Returns the addresses of a host, with IPv4 first, or an empty list if the name does not resolve."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return []
    return sorted((str(at[0]) for *_, at in found), key=_is_ipv6)


def all_peers(given: Iterable[str]) -> list[str]:
    """Returns the peers that `given` stands for. A host name with several addresses stands for each of them.

    Such a name also stays in the list, after its addresses, because it may have other addresses later.
    """
    peers = []
    for peer in given:
        host, port = split(peer)
        addresses = set(found := resolve(host))
        # One address of each family, as `localhost` has, is a single host. Connecting to the name tries both.
        if len(addresses) > len(set(map(family_of, addresses))):
            peers += [f"{address}:{port}" for address in found]
        peers.append(peer)
    return list(dict.fromkeys(peers))


def is_local(name: str) -> bool:
    """Returns true if the node's address belongs to this host. The check does not send any packets."""
    address, port = split(name)
    try:
        with socket.socket(family_of(address), socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
            # Some hosts allow binding to any address, so also check that there is a route from it.
            probe.connect((address, port))
    except OSError:
        return False
    return True


def matching(peer: str, nodes: Collection[str]) -> set[str]:
    """Returns the nodes that match `peer`, an address that the user gave.

    A loopback address that has no exact match stands for any other address of this host.
    """
    if peer in nodes:
        return {peer}
    host, port = split(parse(peer))
    addresses = resolve(host)
    at_port = [node for node in nodes if split(node)[1] == port]
    exact = {node for node in at_port if split(node)[0] in addresses}
    if exact or not any(ip_address(address).is_loopback for address in addresses):
        return exact
    return {node for node in at_port if is_local(node) and not ip_address(split(node)[0]).is_loopback}


def own_address(peers: Iterable[str]) -> str:
    """Returns the local address that this host uses to reach the peers, or loopback if there is no other."""
    found = []
    for host, port in map(split, peers):
        for address in resolve(host)[:1]:
            with socket.socket(family_of(address), socket.SOCK_DGRAM) as probe:
                if probe.connect_ex((address, port)) == 0:
                    found.append(str(probe.getsockname()[0]))
    return min(found, key=lambda address: ip_address(address).is_loopback, default="127.0.0.1")


def source_for(peer: str, wanted: str) -> str | None:
    """Returns the local address `wanted` if a call to another host must bind to it in order to start there.

    Only a host with several addresses needs that. A bound connection takes up its port for all destinations.
    """
    if ip_address(wanted).is_loopback:
        return None
    usual = own_address([peer])
    is_other = usual != wanted and family_of(usual) == family_of(wanted) and not ip_address(usual).is_loopback
    return wanted if is_other and is_local(f"{wanted}:1") else None
