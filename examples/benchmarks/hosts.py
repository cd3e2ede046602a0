"""Hosts for a measurement, each a network namespace. They need root, `ip`, `unshare` and `nsenter`."""

from __future__ import annotations

import ctypes
import os
import subprocess
from contextlib import ExitStack

from servers import spawn, wait_until

CLONE_NEWNET = 0x40000000


def enter_own_network() -> None:
    """Moves this process into a new namespace, with a switch for trusted hosts. No packet can leave it."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        raise SystemExit("cannot create a network namespace; run this as root")
    os.environ["THRIFTY_TRUST"] = "10.99.0.0/24"
    ip([], "link set lo up", "link add switch up type bridge", "address add 10.99.0.254/24 dev switch")
    # A bridge otherwise changes its hardware address when a host is removed.
    ip([], "link set switch address 02:00:00:00:00:fe")


def ip(launcher: list[str], *commands: str) -> None:
    subprocess.run([*launcher, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


class Host:
    """A host at the switch. `launcher` runs a command there."""

    def __init__(self, stack: ExitStack, number: int) -> None:
        pid = spawn(stack, ["unshare", "--net", "sleep", "infinity"]).pid
        namespace, own = f"/proc/{pid}/ns/net", os.readlink("/proc/self/ns/net")
        wait_until("the host has its namespace", lambda: os.readlink(namespace) != own)
        self.address, self.launcher = f"10.99.0.{number}", ["nsenter", f"--net={namespace}"]
        ip([], f"link add host{number} up master switch type veth peer name eth0 netns {pid}")
        stack.callback(ip, [], f"link delete host{number}", "neighbour flush dev switch")
        ip(self.launcher, "link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0")

    def cut(self, stack: ExitStack, other: Host) -> None:
        """Silently drops all packets between two hosts, by sending them to a hardware address of nobody."""
        for source, target in (self, other), (other, self):
            ip(source.launcher, f"neighbour replace {target.address} lladdr 02:00:00:00:00:00 dev eth0")
            stack.callback(ip, source.launcher, f"neighbour delete {target.address} dev eth0")
