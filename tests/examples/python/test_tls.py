"""Tests that a client picks up a renewed certificate, and accepts the same CAs as the nodes."""

from __future__ import annotations

import shutil
import subprocess
import unittest

from nodes import Case

from thrifty_p2p import Store, Tls

EXTENSIONS = {
    "ca": "basicConstraints = critical, CA:true",
    "node": "extendedKeyUsage = serverAuth, clientAuth",
    "client": "extendedKeyUsage = clientAuth",
}


@unittest.skipUnless(shutil.which("openssl"), "openssl is not installed")
class TlsTest(Case):
    def issue(self, name: str, role: str, ca: str | None) -> Tls:
        """Creates a key and a certificate, which is self-signed if there is no `ca`."""
        (self.directory / "extensions").write_text(EXTENSIONS[role])
        signer = f"-CA {ca}.pem -CAkey {ca}.key -CAcreateserial" if ca else f"-signkey {name}.key"
        for command in (
            f"genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out {name}.key",
            f"req -new -key {name}.key -subj /CN={name} -out request",
            f"x509 -req -in request {signer} -extfile extensions -out {name}.pem",
        ):
            subprocess.run(["openssl", *command.split()], cwd=self.directory, check=True, capture_output=True)
        return Tls(*(self.directory / file for file in (f"{name}.pem", f"{name}.key", f"{ca}.pem")))

    def node_of(self, ca: str, at: str = "127.0.0.1:0") -> str:
        cert, key, authority = map(str, self.issue(f"node-of-{ca}", "node", ca))
        return self.node("--bootstrap", "--tls-cert", cert, "--tls-key", key, "--tls-ca", authority, at=at)

    def test_the_ca_may_be_an_intermediate_one(self) -> None:
        self.issue("root", "ca", None)
        self.issue("middle", "ca", "root")
        store = Store(self.node_of("middle"), tls=self.issue("client", "client", "middle"))
        self.assertIsNone(store.get("a"))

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
