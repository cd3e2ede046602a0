"""Tests that a client picks up a renewed certificate, accepts the same CAs as nodes, and reports denials."""

from __future__ import annotations

import os
import shutil
import socket
import ssl
import subprocess
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

from nodes import SOON, Case, eventually

from thrifty_p2p import Network, Node, RefusalKind, Refused, Store, Tls, Unavailable
from thrifty_p2p._connection import FAILURES, CallFailed, Connection
from thrifty_p2p._tls import VARIABLES

EXTENSIONS = {
    "ca": "basicConstraints = critical, CA:true",
    "node": "extendedKeyUsage = serverAuth, clientAuth",
    "server": "extendedKeyUsage = serverAuth",
    "client": "extendedKeyUsage = clientAuth",
}


@unittest.skipUnless(shutil.which("openssl"), "openssl is not installed")
class TlsTest(Case):
    def issue(self, name: str, role: str, ca: str | None, group: str = "") -> Tls:
        """Creates a key and a certificate, which is self-signed if there is no `ca`."""
        (self.directory / "extensions").write_text(EXTENSIONS[role])
        signer = f"-CA {ca}.pem -CAkey {ca}.key -CAcreateserial" if ca else f"-signkey {name}.key"
        for command in (
            f"genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out {name}.key",
            f"req -new -key {name}.key -subj {group}/CN={name} -out request",
            f"x509 -req -in request {signer} -extfile extensions -out {name}.pem",
        ):
            subprocess.run(["openssl", *command.split()], cwd=self.directory, check=True, capture_output=True)
        return Tls(*(self.directory / file for file in (f"{name}.pem", f"{name}.key", f"{ca}.pem")))

    def node_of(self, ca: str, *options: str, at: str = "127.0.0.1:0") -> str:
        cert, key, authority = map(str, self.issue(f"node-of-{ca}", "node", ca))
        return self.node(
            "--bootstrap", "--tls-cert", cert, "--tls-key", key, "--tls-ca", authority, *options, at=at
        )

    def test_a_python_node_serves_only_the_holders_of_a_certificate(self) -> None:
        self.issue("root", "ca", None)
        self.issue("other", "ca", None)
        files, client = self.issue("python", "node", "root"), self.issue("client", "client", "root")
        with patch.dict(os.environ, zip(VARIABLES, map(str, client))):
            self.assertRaisesRegex(ValueError, "not valid for a node", Node.start, bootstrap=True, port=0)
        with (
            patch.dict(os.environ, zip(VARIABLES, map(str, files))),
            Node.start(bootstrap=True, port=0) as node,
        ):
            rust = self.node("-h", node.name, command="location")
            with Node.start(rust, port=0) as last:
                node.wait_for(3, SOON)
                self.assertEqual(set(Network(node.name, tls=client).members()), {node.name, rust, last.name})
            stranger = self.issue("stranger", "client", "other")._replace(ca=client.ca)
            for context in None, stranger.context():
                with self.assertRaises(FAILURES):
                    Connection(node.name, context, SOON).stub.ping()
            with patch.dict(os.environ, dict.fromkeys(VARIABLES, "")):
                self.assertRaisesRegex(Unavailable, "if the node uses TLS", Network, node.name)

    def test_every_call_reports_a_denial_by_its_kind(self) -> None:
        self.issue("root", "ca", None)
        users = self.directory / "users"
        users.write_text("shop write=shop:*")
        node = self.node_of("root", "--users", str(users))
        shop = Store(node, tls=self.issue("shop", "client", "root"))
        with self.assertRaisesRegex(Refused, "exactly one common name"):
            Store(node, tls=self.issue("blog", "client", "root", group="/CN=shop"))
        calls: list[Callable[[str], object]] = [
            lambda key: shop.put(key, "1"),
            shop.get,
            shop.increment,
            lambda key: list(shop.keys(key)),
            lambda key: next(shop.watch(key)),
            lambda key: next(shop.watch_prefix(key)),
            lambda key: shop.lock(key + ":lock").release(),
        ]

        def is_denied(call: Callable[..., object], *arguments: str) -> bool:
            try:
                call(*arguments)
            except Refused as e:
                return e.kind is RefusalKind.DENIED and not e.may_have_taken_effect
            return False

        for call in calls:
            call("shop:a")
            self.assertTrue(is_denied(call, "blog:a"))
        self.assertTrue(is_denied(shop.status))
        users.write_text("blog read=*")
        eventually("the user is removed", lambda: is_denied(shop.get, "shop:a"))
        for call in calls:
            self.assertTrue(is_denied(call, "shop:a"))

    def test_the_ca_may_be_an_intermediate_one(self) -> None:
        self.issue("root", "ca", None)
        self.issue("middle", "ca", "root")
        store = Store(self.node_of("middle"), tls=self.issue("client", "client", "middle"))
        self.assertIsNone(store.get("a"))

    def test_a_rejected_certificate_is_explained(self) -> None:
        self.issue("root", "ca", None)
        self.issue("middle", "ca", "root")
        node, server = self.node_of("root"), self.issue("server", "server", "root")
        without_chain = self.issue("client", "client", "middle")._replace(ca=server.ca)
        self.assertRaisesRegex(Unavailable, "usage clientAuth", Store, node, tls=server)
        self.assertRaisesRegex(Unavailable, "intermediate CA", Store, node, tls=without_chain)

    def test_renewed_files_take_effect_when_all_of_them_have_been_replaced(self) -> None:
        self.issue("old", "ca", None)
        self.issue("new", "ca", None)
        node, files = self.node_of("old"), self.issue("client", "client", "old")
        files = files._replace(ca=shutil.copy(files.ca, self.directory / "trusted.pem"))
        renewed = self.issue("renewed", "client", "new")
        store = Store(node, tls=files)
        for source, target in (renewed.cert, files.cert), (renewed.key, files.key):
            shutil.copy(source, target)
            store.close()
            with self.assertLogs("thrifty_p2p", "WARNING"):
                self.assertIsNone(store.get("a"))
        shutil.copy(renewed.ca, files.ca)
        self.kill(node)
        self.node_of("new", at=node)
        store.close()
        self.assertIsNone(store.get("a"))

    def connected_pair(self) -> tuple[Connection, ssl.SSLSocket]:
        """Returns a connection and its other end, whose reads fail if close_notify is missing."""
        self.issue("root", "ca", None)
        files, context = self.issue("node", "node", "root"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files.cert, files.key)
        context.options &= ~getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)
        with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
            near = pool.submit(Connection, f"127.0.0.1:{listener.getsockname()[1]}", files.context(), SOON)
            far = context.wrap_socket(listener.accept()[0], server_side=True, suppress_ragged_eofs=False)
        self.addCleanup(far.close)
        return near.result(), far

    def test_a_connection_ends_with_close_notify(self) -> None:
        near, far = self.connected_pair()
        near.close()
        self.assertEqual(far.recv(1), b"")

    def test_a_call_may_be_repeated_after_the_close_notify_of_a_node(self) -> None:
        near, far = self.connected_pair()
        far.setblocking(False)
        self.assertRaises(ssl.SSLWantReadError, far.unwrap)
        far.close()
        for _ in range(2):  # first the read fails, and then the write
            with self.assertRaises(FAILURES) as raised:
                near.stub.ping()
            self.assertFalse(CallFailed.of("node", raised.exception).is_final)
