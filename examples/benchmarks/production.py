"""Starts three nodes as the guide recommends for production, or Valkey with the closest settings."""

from __future__ import annotations

import ssl
import subprocess
import tempfile
from contextlib import ExitStack
from functools import cache
from pathlib import Path

from servers import Server, start_redis, start_store

PASSWORD = "secret"


@cache
def certificates() -> tempfile.TemporaryDirectory[str]:
    """Creates a CA, certificates for the servers and for the user `shop`, and the store's file of users."""
    directory = tempfile.TemporaryDirectory()
    for name in ("ca", "node", "shop"):
        command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name}"
        command += f" -keyout {name}.key -out {name}.pem"
        if name == "ca":
            # Python 3.13 and later insist on this extension.
            command += " -addext keyUsage=critical,keyCertSign"
        else:
            command += " -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
            command += " -addext subjectAltName=IP:127.0.0.1"
        subprocess.run(command.split(), cwd=directory.name, check=True, capture_output=True)
    Path(directory.name, "users").write_text("node node\nshop write=key:*\n")
    return directory


def path(file: str = "") -> Path:
    return Path(certificates().name, file)


def tls_options(directory: Path, name: str, options: str = "--tls-cert --tls-key --tls-ca") -> list[str]:
    """Pairs the options for a certificate, its key and the CA with those files."""
    files = [directory.resolve() / file for file in (f"{name}.pem", f"{name}.key", "ca.pem")]
    return [str(word) for pair in zip(options.split(), files) for word in pair]


def operator() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=path("ca.pem"))
    context.load_cert_chain(path("node.pem"), path("node.key"))
    return context


def start_secure_store(stack: ExitStack, commands: Path) -> list[Server]:
    options = ["--data=data", f"--users={path('users')}"]
    options += tls_options(path(), "node")
    return start_store(stack, commands, 3, *options, tls=operator())


def start_secure_redis(stack: ExitStack, _: Path) -> list[Server]:
    options = ["--min-replicas-to-write", "1", "--appendonly", "yes", "--appendfsync", "always"]
    options += ["--user", "shop", "on", f">{PASSWORD}", "+@all", "~key:*", "--tls-replication", "yes"]
    options += tls_options(path(), "node", "--tls-cert-file --tls-key-file --tls-ca-cert-file")
    return start_redis(stack, 3, *options, tls=operator())


def client_options(server: Server) -> list[str]:
    """Returns the options with which redis-benchmark acts as `shop`, whom the store knows by certificate."""
    login = [] if server.thrift else ["--user", "shop", "-a", PASSWORD]
    return ["--tls", *tls_options(path(), "shop", "--cert --key --cacert"), *login]
