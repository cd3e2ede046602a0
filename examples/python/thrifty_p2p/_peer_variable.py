"""`PeerVariable`, which finds out whether THRIFTY_PEER names a service's own cluster.

A service may also be a client of a store, and the variable may be meant for that client. Only an answer from
one of the peers settles the question, so a service must be able to start while they are all down.
"""

from __future__ import annotations

import socket
import time
from contextlib import closing

from ._connection import CONNECT_TIMEOUT, FAILURES, UNTRUSTED, Connection, is_untrusted
from ._errors import RefusalKind, Refused
from ._parallel import at_each
from ._peers import pause
from ._server import log
from ._tls import context_of_environment
from .address import all_peers, given_peers


class PeerVariable:
    """What a node knows about the peers in THRIFTY_PEER. `awaited` lists them until one has answered."""

    def __init__(self, service_type: str) -> None:
        self._service_type = service_type
        try:
            self.awaited = all_peers(given_peers([]))
        except ValueError as e:
            log.warning("ignoring THRIFTY_PEER: %s", e)
            self.awaited = []

    def find_member(self, timeout: float = 0) -> str | None:
        """Returns a peer that runs the service, if there is one. Waits up to `timeout` for any answer."""
        deadline = time.monotonic() + timeout
        while self.awaited:
            types = at_each(self.awaited, _service_type_of)
            answers = {peer: found for peer, found in types.items() if found}
            if answers:
                self.awaited = []
                return self._member_among(answers)
            if time.monotonic() >= deadline:
                break
            pause()
        return None

    def _member_among(self, answers: dict[str, str]) -> str | None:
        for peer, found in answers.items():
            if found == self._service_type:
                return peer
        for peer, found in answers.items():
            if found.startswith(UNTRUSTED):
                raise Refused(
                    f"cannot connect to {peer} (from THRIFTY_PEER): {found}", kind=RefusalKind.DENIED
                )
        others = " and a ".join(sorted(set(answers.values())))
        log.warning("THRIFTY_PEER names a %s, which this node cannot join; name its peers with -h", others)
        return None


def _service_type_of(peer: str) -> str | None:
    """Returns what kind of server the peer is, or why it refuses this host, or None if it does not answer."""
    try:
        connection = Connection(peer, context_of_environment(), CONNECT_TIMEOUT)
    except FAILURES:
        return None
    with closing(connection):
        try:
            return str(connection.stub.service_type())
        except socket.timeout:
            return None
        except FAILURES as e:
            return str(e) if is_untrusted(e) else "server with other TLS settings or another protocol"
