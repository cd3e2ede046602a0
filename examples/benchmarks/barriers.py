#!/usr/bin/env python3
"""Measures what clients notice when nodes fail, leave, join and return.

Build the commands with `cargo build --release --bins` first. The script starts its own servers on 127.0.0.1.
A stopped process stands for a host that has lost power, because no kernel reports its end.
"""

from __future__ import annotations

import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from servers import Connection, free_port, parser, spawn, wait_until

KEYS = 1_000_000
ITEM, ITEMS = "x" * 1000, 250_000


class Node:
    """A node that keeps its ports and its directory when it starts again."""

    def __init__(self, stack: ExitStack, commands: Path, peer: Node | None) -> None:
        self.stack, self.thrift, self.port = stack, free_port(), free_port()
        directory = stack.enter_context(TemporaryDirectory())
        self.command = [str(commands.resolve() / "storeserver"), "--bind", "127.0.0.1", "--data", directory]
        self.command += ["-p", str(self.thrift), "--redis", str(self.port)]
        self.command += ["-h", f"127.0.0.1:{peer.thrift}"] if peer else ["--bootstrap"]
        self.start()

    def start(self) -> None:
        self.process = spawn(self.stack, self.command)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def wait_for_replicas(self, count: int) -> None:
        wait_until("the keys are copied", lambda: Connection(self.port).call("WAIT 0 0") == f":{count - 1}")

    def peak_bytes(self) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) * 1024


class Cluster:
    """Three nodes. The first is the leader, and the second is the one that clients use."""

    def __init__(self, stack: ExitStack, commands: Path) -> None:
        self.leader = Node(stack, commands, None)
        self.leader.wait_for_replicas(1)
        self.add = partial(Node, stack, commands, self.leader)
        self.origin, self.other = self.add(), self.add()
        self.origin.wait_for_replicas(3)
        time.sleep(1)

    def write(self, command: Callable[[int], str], count: int) -> None:
        connection = Connection(self.origin.port)
        for first in range(0, count, 500):
            replies = connection.pipeline([command(number) for number in range(first, first + 500)])
            assert not any(reply is None or reply.startswith("-") for reply in replies), replies[0]

    def longest_pause(self, command: str, event: Callable[[], object]) -> float:
        """Repeats a command until a second after `event` has returned. Its replies must count up."""
        connection, longest = Connection(self.origin.port), 0.0
        count = int((connection.call(command) or "")[1:])
        with ThreadPoolExecutor(1) as pool:
            steps = [pool.submit(step) for step in (partial(time.sleep, 0.2), event, partial(time.sleep, 1))]
            while not steps[-1].done():
                began, count = time.monotonic(), count + 1
                reply = connection.call(command)
                assert reply == f":{count}", reply
                longest = max(longest, time.monotonic() - began)
        steps[1].result()
        return longest


def leave(cluster: Cluster) -> None:
    cluster.leader.process.send_signal(signal.SIGINT)
    cluster.leader.process.wait()


def join(cluster: Cluster) -> None:
    cluster.add().wait_for_replicas(3)


EVENTS: dict[str, Callable[[Cluster], object]] = {
    "nothing happens": lambda _: None,
    "the leader is killed": lambda it: it.leader.kill(),
    "another member is killed": lambda it: it.other.kill(),
    "the leader's host fails": lambda it: it.leader.process.send_signal(signal.SIGSTOP),
    "another member's host fails": lambda it: it.other.process.send_signal(signal.SIGSTOP),
    "the leader leaves on ctrl-C": leave,
    "a node joins": join,
}


def measure_pauses(commands: Path) -> None:
    for name, event in EVENTS.items():
        pauses = []
        for _ in range(3):
            with ExitStack() as stack:
                cluster = Cluster(stack, commands)
                pauses.append(1000 * cluster.longest_pause("INCR n", partial(event, cluster)))
        print(f"longest pause when {name}: {median(pauses):.0f} ms, at worst {max(pauses):.0f} ms")


def restart(node: Node) -> float:
    """Returns the seconds until the node is a holder again."""
    began = time.monotonic()
    node.start()
    node.wait_for_replicas(3)
    return time.monotonic() - began


def measure_large_key(commands: Path) -> None:
    with ExitStack() as stack:
        cluster = Cluster(stack, commands)
        cluster.write(lambda _: f"RPUSH list {ITEM}", ITEMS)
        cluster.other.kill()
        cluster.origin.wait_for_replicas(2)
        pause = cluster.longest_pause("RPUSH list x", partial(restart, cluster.other))
        print(f"longest pause of a list of 250 MB while a replica copies it: {1000 * pause:.0f} ms")
        ratio = cluster.other.peak_bytes() / cluster.origin.peak_bytes()
        print(f"peak memory of that replica, against one that has stayed: {ratio:.2f}")


def measure_return(commands: Path) -> None:
    with ExitStack() as stack:
        cluster = Cluster(stack, commands)
        cluster.write(lambda number: f"SET key:{number} {number:0100}", KEYS)
        cluster.other.kill()
        cluster.write(lambda number: f"SET key:{100 * number} new", KEYS // 100)
        print(f"a node with a million keys, 1 % of them changed, is back in {restart(cluster.other):.1f} s")


PARTS = {"pauses": measure_pauses, "large": measure_large_key, "return": measure_return}

if __name__ == "__main__":
    options = parser(__doc__)
    options.add_argument("parts", nargs="*", choices=PARTS, help="what to measure [default: all]")
    arguments = options.parse_args()
    for part in arguments.parts or PARTS:
        PARTS[part](arguments.commands)
