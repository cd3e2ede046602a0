"""Starts store nodes, Redis and etcd on loopback for a measurement, and kills them afterwards.

With THRIFTY_ONE_LOG=true, the store nodes run on the log. The first of them is then the leader.
"""

from __future__ import annotations

import argparse
import os
import shutil
import socket
import ssl
import subprocess
import tempfile
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

import relay


@dataclass
class Server:
    process: subprocess.Popen[bytes]
    port: int
    thrift: str = ""
    tls: ssl.SSLContext | None = None


class Connection:
    """A Redis connection for commands without spaces in their arguments. It never retries."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1") -> None:
        stream = socket.create_connection((host, port), timeout=30)
        if tls:
            stream = tls.wrap_socket(stream, server_hostname=host)
        self.file = stream.makefile("rwb")

    def call(self, command: str) -> str | None:
        return self.pipeline([command])[0]

    def pipeline(self, commands: list[str]) -> list[str | None]:
        self.send(commands)
        return [self.receive() for _ in commands]

    def send(self, commands: list[str]) -> None:
        self.file.write("".join(f"{command}\r\n" for command in commands).encode())
        self.file.flush()

    def receive(self) -> str | None:
        line = self.file.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionError("the server has closed the connection")
        if line.startswith("$"):
            length = int(line[1:])
            return None if length < 0 else self.file.read(length + 2)[:-2].decode()
        return line.strip()


def parser(description: str | None) -> argparse.ArgumentParser:
    options = argparse.ArgumentParser(description=description)
    release = Path(__file__).resolve().parents[2] / "target/release"
    options.add_argument("--commands", type=Path, default=release, help="the directory of storeserver")
    return options


def tool(name: str) -> str:
    """Returns Valkey's tool of this name, or else the one of Redis."""
    found = shutil.which(f"valkey-{name}") or shutil.which(f"redis-{name}")
    if found is None:
        raise SystemExit(f"neither valkey-{name} nor redis-{name} is installed")
    return found


RECENT_PORTS: deque[int] = deque(maxlen=100)


def free_port() -> int:
    """Returns a port that is free at all addresses, because a relay needs it at a second one."""
    with socket.socket() as probe:
        probe.bind(("", 0))
        port = int(probe.getsockname()[1])
    # The server that has got this port before may not have bound it yet.
    if port in RECENT_PORTS:
        return free_port()
    RECENT_PORTS.append(port)
    return port


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError:
            pass
        time.sleep(0.05)
    raise SystemExit(f"gave up waiting until {what}")


def spawn(stack: ExitStack, command: list[str]) -> subprocess.Popen[bytes]:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    process = subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def address_for_peers(stack: ExitStack, port: int, round_trip: float) -> str:
    """Returns the address at which a server's peers reach its port with this delay, in seconds."""
    if not round_trip:
        return "127.0.0.1"
    relay.start_relay(stack, port, round_trip)
    return relay.ADDRESS


def start_store(
    stack: ExitStack,
    commands: Path,
    size: int,
    *more: str,
    round_trip: float = 0,
    launcher: Sequence[str] = (),
    tls: ssl.SSLContext | None = None,
) -> list[Server]:
    """Starts the nodes of a store. `launcher` is a command that runs each node, such as a profiler.

    `tls` is for the connections of this script, if the options turn TLS on.
    """
    nodes: list[Server] = []
    for _ in range(size):
        thrift, port = free_port(), free_port()
        join = ["-h", nodes[0].thrift] if nodes else ["--bootstrap"]
        options = ["--bind", "127.0.0.1", "-p", str(thrift), "--redis", str(port), *join, *more]
        options += ["--advertise", address_for_peers(stack, thrift, round_trip)]
        process = spawn(stack, [*launcher, str(commands.resolve() / "storeserver"), *options])
        nodes.append(Server(process, port, f"127.0.0.1:{thrift}", tls))
        wait_until("the store has settled", lambda: all(is_settled(node, len(nodes)) for node in nodes))
    return nodes


def is_settled(node: Server, size: int) -> bool:
    # A node counts its keys only while no rebalance is running.
    return Connection(node.port, node.tls).pipeline(["WAIT 0 0", "DBSIZE"]) == [f":{min(size, 3) - 1}", ":0"]


def start_redis(
    stack: ExitStack, size: int, *more: str, launcher: Sequence[str] = (), tls: ssl.SSLContext | None = None
) -> list[Server]:
    """Starts a primary, which comes first in the result, and its replicas."""
    servers: list[Server] = []
    for _ in range(size):
        port = free_port()
        ports = ["--port", "0", "--tls-port", str(port)] if tls else ["--port", str(port)]
        options = ["--bind", "127.0.0.1", *ports, "--save", ""]
        options += ["--repl-diskless-sync-delay", "0", *more]
        if servers:
            options += ["--replicaof", "127.0.0.1", str(servers[0].port)]
        servers.append(Server(spawn(stack, [*launcher, tool("server"), *options]), port, tls=tls))
    probe = ["SET ready 1", f"WAIT {size - 1} 100"]
    wait_until(
        "Redis is ready", lambda: Connection(servers[0].port, tls).pipeline(probe)[1] == f":{size - 1}"
    )
    return servers


def start_etcd(stack: ExitStack, size: int, round_trip: float = 0) -> list[Server]:
    """Starts the members of a cluster. The leader comes first in the result."""
    if shutil.which("etcd") is None:
        raise SystemExit("etcd is not installed")
    ports = {f"member{number}": free_port() for number in range(size)}
    peers = {
        name: f"http://{address_for_peers(stack, port, round_trip)}:{port}" for name, port in ports.items()
    }
    cluster = ",".join(f"{name}={url}" for name, url in peers.items())
    members = []
    for name, peer in peers.items():
        port = free_port()
        client = f"http://127.0.0.1:{port}"
        command = ["etcd", "--name", name, "--initial-cluster", cluster]
        command += ["--listen-peer-urls", f"http://127.0.0.1:{ports[name]}"]
        command += ["--initial-advertise-peer-urls", peer]
        command += ["--listen-client-urls", client, "--advertise-client-urls", client]
        members.append(Server(spawn(stack, command), port))
    wait_until("etcd has a leader", lambda: any(map(is_leader, members)))
    return sorted(members, key=is_leader, reverse=True)


def is_leader(member: Server) -> bool:
    connection = HTTPConnection("127.0.0.1", member.port, timeout=30)
    connection.request("GET", "/metrics")
    return b"\netcd_server_is_leader 1" in connection.getresponse().read()


def processor_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")
