"""Runs a `Node` as a program, with a command line, a log, signals and an exit status.

To write your own service, define a Thrift interface that extends `locator.Locator`. Derive its handler from
`Node`, set `service_chain`, add your methods, and pass the class to `serve`. A method can look up the owner
of a key with `ring()`, and call the owner with `calling`. The hooks of `Node` move state when the ring
changes, and `option_parser` takes options of your own. The guide's page on Python has a complete example.
"""

from __future__ import annotations

import argparse
import logging
import os
import signal
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from pathlib import Path

from ._calling import calling
from ._connection import FAILURES
from ._errors import Error, Refused, Unavailable
from ._node import JOIN_TIMEOUT, PROBE_PAUSE, Node, is_on_loopback
from ._peer_variable import PeerVariable
from ._server import STOP_CHECK, log
from .address import FIRST_PORT, matching, own_address
from .gen.locator import Locator

__all__ = ["FAILURES", "Node", "calling", "main", "option_parser", "options", "serve"]

DENIED = 7  # the exit status of a node that its peers do not trust
INTERRUPTED = 130  # the exit status after a second signal
REPEATED_AFTER = 0.5  # an earlier second signal is a duplicate, such as the `timeout` command sends
INCLUDE_DIR = Path(__file__).with_name("gen")  # holds locator.thrift and diststore.thrift, for `thrift -I`


def serve(
    handler: type[Node],
    processor: type,
    options: argparse.Namespace,
    *,
    arguments: Mapping[str, object] | None = None,
) -> None:
    """Runs a node as the main program. Logs to stderr, and serves until Ctrl-C, SIGTERM or a `die()` call.

    `arguments` are passed by keyword to the constructor of `handler`. The program exits with status 1 if the
    handoff fails, and with status 130 if a second signal ends it early.
    """
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    _interrupt_on_signals()
    try:
        with suppress(KeyboardInterrupt):
            node, variable = _start(handler, processor, options, arguments)
            with node:
                if variable:
                    _join_later(node, variable)
                # A signal may reach another thread. Its handler then runs only when this thread wakes up.
                while not node._has_left.wait(STOP_CHECK):
                    pass
    except (Error, ValueError) as e:
        print(e, file=sys.stderr)
        sys.exit(DENIED if isinstance(e, Refused) else 1)
    log.info("done.")


def _interrupt_on_signals() -> None:
    """Makes the first Ctrl-C or SIGTERM raise `KeyboardInterrupt`, and a later one exit the program."""
    first_at: float | None = None

    def interrupt(*_: object) -> None:
        nonlocal first_at
        if first_at is None:
            first_at = time.monotonic()
            raise KeyboardInterrupt
        if time.monotonic() >= first_at + REPEATED_AFTER:
            log.error("exiting immediately, without waiting for the handoff")
            sys.exit(INTERRUPTED)

    for name in (signal.SIGINT, signal.SIGTERM):
        signal.signal(name, interrupt)


def _start(
    handler: type[Node], processor: type, options: argparse.Namespace, arguments: Mapping[str, object] | None
) -> tuple[Node, PeerVariable | None]:
    """Starts the node. Also returns THRIFTY_PEER if the node had to start without the peers in it."""
    trust = getattr(options, "trust", None) or ()  # a program's own parser may lack the newer options
    start = partial(
        handler.start,
        port=options.port,
        advertise=options.advertise,
        trust=trust,
        processor=processor,
        arguments=arguments,
    )
    has_variable = bool(os.environ.get("THRIFTY_PEER"))
    if getattr(options, "bootstrap", False):
        if has_variable:
            log.warning("--bootstrap ignores the peers in THRIFTY_PEER, and starts a separate cluster")
        return start(bootstrap=True), None
    if options.host is not None or not has_variable:
        return start(options.host or ""), None

    variable = PeerVariable(handler.service_chain[-1])
    address = options.advertise or own_address(variable.awaited)
    name = f"{address}:{FIRST_PORT if options.port is None else options.port}"
    is_named = any(matching(peer, [name]) for peer in variable.awaited)
    if variable.find_member(0 if is_named else JOIN_TIMEOUT):
        return start(), None
    # A node leaves loopback only if it is one of the missing peers, and not because a store is elsewhere.
    node = start(search=True, advertise=address if is_named and variable.awaited else options.advertise)
    variable.awaited = node._others_among(variable.awaited)
    node._trust.add_peers(variable.awaited)
    if variable.awaited:
        log.warning("no peer in THRIFTY_PEER answers, so this node runs without them and keeps trying")
    return node, variable


def _join_later(node: Node, variable: PeerVariable) -> None:
    """Waits until a peer in THRIFTY_PEER answers, and joins it if it runs the same service."""
    while variable.awaited and not node.leaving.wait(PROBE_PAUSE):
        if peer := variable.find_member():
            if is_on_loopback(node) and not ip_address(own_address([peer])).is_loopback:
                raise Unavailable(f"{peer} is up now, but this node is on loopback; restart it to join")
            node._join_any([peer], must_join=True)


def options(description: str = "Runs a location node.") -> argparse.Namespace:
    """Parses the command line of a node for `serve`. `description` is shown by `--help`."""
    return option_parser(description).parse_args()


def option_parser(description: str = "Runs a location node.") -> argparse.ArgumentParser:
    """Returns the parser behind `options`, to which a service can add options of its own."""
    parser = argparse.ArgumentParser(description=description, add_help=False)
    cluster = parser.add_mutually_exclusive_group()
    cluster.add_argument(
        "-h",
        "--host",
        metavar="PEER",
        help="join the cluster of the node at HOST:PORT (default: THRIFTY_PEER, or a node on this host)",
    )
    cluster.add_argument("--bootstrap", action="store_true", help="start a new cluster, and look for no peer")
    parser.add_argument("-p", "--port", type=int, help="port to listen on (default: first free from 9900)")
    parser.add_argument(
        "--advertise",
        metavar="ADDRESS",
        help="address of this node (default: the local address that is used to reach PEER, or 127.0.0.1)",
    )
    parser.add_argument(
        "--trust",
        metavar="CIDR",
        action="append",
        help="also accept the hosts of this network without TLS (default: THRIFTY_TRUST, or as the cluster)",
    )
    parser.add_argument("--help", action="help", help="show this help and exit")
    return parser


def main() -> None:
    parser = option_parser()
    parser.add_argument("--include-dir", action="store_true", help="print the path for `thrift -I` and exit")
    given = parser.parse_args()
    if given.include_dir:
        print(INCLUDE_DIR)
    else:
        serve(Node, Locator.Processor, given)
