"""Tests the client behind a forwarded port, on a slow link, and with a name that has several addresses."""

from __future__ import annotations

import signal
import socket
import threading
import time
import unittest
from contextlib import suppress
from typing import Any
from unittest.mock import patch

from nodes import IS_LONG, Case, eventually

from thrifty_p2p import Store
from thrifty_p2p.address import split

CONNECT = socket.create_connection


class LinkTest(Case):
    def forward(self, node: str, speed: float = float("inf")) -> str:
        """Forwards a new port to `node`, at `speed` bytes per second for each direction of a connection."""
        listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(listener.close)
        self.addCleanup(listener.shutdown, socket.SHUT_RDWR)

        def copy(source: socket.socket, target: socket.socket) -> None:
            with source, suppress(OSError):
                while data := source.recv(16 * 1024):
                    time.sleep(len(data) / speed)
                    target.sendall(data)
                target.shutdown(socket.SHUT_WR)

        def accept() -> None:
            with suppress(OSError):
                while True:
                    near, far = listener.accept()[0], CONNECT(split(node))
                    for ends in ((near, far), (far, near)):
                        threading.Thread(target=copy, args=ends, daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def redirect(self, routes: dict[str, str | None]) -> list[str]:
        """Makes the client's connections to these names go elsewhere, or time out. Returns the attempts."""
        attempts = []

        def connect(address: tuple[str, int], timeout: float, source: None) -> socket.socket:
            name = "{}:{}".format(*address)
            if name in routes:
                attempts.append(name)
            target = routes.get(name, name)
            if target is None:
                raise socket.timeout
            return CONNECT(split(target), timeout, source)

        patched = patch("socket.create_connection", connect)
        patched.start()
        self.addCleanup(patched.stop)
        return attempts

    def test_a_client_that_reaches_only_its_peer_stops_trying_the_members(self) -> None:
        names = self.three()
        port, pairs = self.forward(names[0]), {f"key{number:02}": "value" for number in range(30)}
        for peer, hidden in ((port, names), (names[0], names[1:])):
            attempts = self.redirect(dict.fromkeys(hidden))
            with patch("thrifty_p2p._peers.FAILURE_PAUSE", 0.0):
                store = Store(peer, text=True)
                for key, value in pairs.items():
                    store[key] = value
                self.assertEqual(dict(store.items()), pairs)
            self.assertEqual(len(attempts), 1, attempts)

    def test_a_hidden_member_is_checked_again_before_relaying_ends(self) -> None:
        node = self.node("--bootstrap")
        port = self.forward(node)
        self.redirect({node: None})
        with patch.multiple("thrifty_p2p._peers", RELAY_TIME=3600, RELAY_RENEWAL=3600):
            store = Store(port)
            store["a"] = "apple"
            until = store._peers._relay_until
            eventually("relaying is extended", lambda: store["a"] and store._peers._relay_until > until)

    def test_a_local_cluster_at_the_address_of_a_remote_member_gets_no_call(self) -> None:
        remote, local = self.node("--bootstrap"), self.node("--bootstrap")
        Store(remote)["a"] = "apple"
        port = self.forward(remote)
        self.redirect({remote: local})
        store = Store(port)
        self.assertEqual(store["a"], b"apple")
        store["b"] = "banana"
        self.assertEqual(Store(local).count(), 0)

    def test_every_address_of_a_name_is_a_peer(self) -> None:
        hangs = self.node("--bootstrap")
        port = split(hangs)[1]
        serves = self.node("--bootstrap", at=f"127.0.0.2:{port}")
        self.nodes[hangs].send_signal(signal.SIGSTOP)
        look_up = socket.getaddrinfo

        def resolve(host: str, *arguments: Any, **options: Any) -> list[Any]:
            hosts = ["127.0.0.1", "127.0.0.2"] if host == "store.test" else [host]
            return [found for one in hosts for found in look_up(one, *arguments, **options)]

        with patch("socket.getaddrinfo", resolve):
            self.assertEqual(list(Store(f"store.test:{port}").members()), [serves])

    @unittest.skipUnless(IS_LONG, "a long test")
    def test_many_pairs_cross_a_link_that_takes_longer_than_the_timeout(self) -> None:
        node = self.node("--bootstrap")
        port = self.forward(node, 100_000)
        self.redirect({node: None})
        store, pairs = Store(port, timeout=5), {b"%d" % number: bytes(10_000) for number in range(70)}
        store.put_many(pairs)
        self.assertEqual(dict(store.items()), pairs)
