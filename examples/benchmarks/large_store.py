#!/usr/bin/env python3
"""Times the operations that touch all keys of a large store, and measures how they slow down a reader.

The store has up to three nodes, two replicas of each key, and data directories.
The script needs the Python package.
"""

from __future__ import annotations

import json
import random
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from servers import free_port, parser, spawn

from thrifty_p2p import Store

VALUE = "v" * 100
EXPIRING = 1_000_000
TIMEOUT = 1_800
# With more than 200 calls a second, the nodes would slow their own work down to spare the reader.
READ_PAUSE = 0.006


def key(number: int) -> str:
    return f"key:{number:012}"


class Cluster:
    def __init__(self, stack: ExitStack, commands: Path) -> None:
        self.stack, self.commands = stack, commands.resolve()
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.ports = [free_port() for _ in range(3)]
        self.address = f"127.0.0.1:{self.ports[0]}"
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}

    def run(self, name: str, *arguments: str, stdout: int = subprocess.DEVNULL) -> bytes:
        command = [str(self.commands / name), "-h", self.address, *arguments]
        return subprocess.run(command, stdout=stdout, stderr=subprocess.DEVNULL).stdout

    def start(self, number: int) -> None:
        options = ["-h", self.address] if number else ["--bootstrap", "--replicas", "2"]
        options += ["--bind", "127.0.0.1", "-p", str(self.ports[number])]
        options += ["--data", str(self.directory / str(number))]
        self.nodes[number] = spawn(self.stack, [str(self.commands / "storeserver"), *options])
        self.wait_until(lambda nodes: len(nodes) == len(self.nodes))

    def restart(self, number: int) -> None:
        self.nodes[number].kill()
        self.nodes[number].wait()
        self.start(number)

    def leave(self, number: int) -> None:
        node = self.nodes.pop(number)
        node.terminate()
        node.wait(TIMEOUT)

    def wait_until(self, condition: Callable[[list[int]], bool]) -> None:
        """Waits until all nodes have settled, and their numbers of keys meet the condition."""
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline:
            report = json.loads(self.run("storestatus", "--json", stdout=subprocess.PIPE) or "{}")
            nodes = report.get("nodes", [])
            if all(node["state"] == "settled" for node in nodes) and condition([n["keys"] for n in nodes]):
                return
            time.sleep(0.5)
        raise SystemExit("the store has not settled")

    def load(self, numbers: range, suffix: str = "") -> None:
        path = self.directory / "pairs.tsv"
        with path.open("w") as lines:
            lines.writelines(f"{key(number)}\t{VALUE}{suffix}\n" for number in numbers)
        self.run("storeload", str(path))
        path.unlink()


def measure(what: str, store: Store[bytes], keys: int, operation: Callable[[], object]) -> None:
    """Reads random keys during an operation, and prints a row of the table."""
    latencies: list[float] = []
    worker, began = threading.Thread(target=operation), time.monotonic()
    worker.start()
    while worker.is_alive():
        asked = time.monotonic()
        if store.get(key(random.randrange(keys))) is None:
            raise SystemExit(f"{what}: a key is missing")
        latencies.append(time.monotonic() - asked)
        time.sleep(READ_PAUSE)
    percentile = sorted(latencies)[len(latencies) * 99 // 100]
    print(f"| {what} | {time.monotonic() - began:.1f} s | {percentile * 1000:.1f} ms |", flush=True)


def page_time(store: Store[bytes], keys: int) -> float:
    """Returns the median time for a page of 100 keys from a random position."""
    times = []
    for _ in range(200):
        cursor, began = key(random.randrange(keys - 100)).encode(), time.monotonic()
        store.page(cursor=cursor, limit=100)
        times.append(time.monotonic() - began)
    return median(times)


def main() -> None:
    options = parser(__doc__)
    options.add_argument("--keys", type=int, default=1_000_000)
    arguments = options.parse_args()
    keys = arguments.keys
    with ExitStack() as stack:
        cluster = Cluster(stack, arguments.commands)
        cluster.start(0)
        cluster.load(range(keys))
        store = Store(cluster.address)
        print(f"| {keys:,} keys | Time | Reads, 99th percentile |\n|---|---|---|")
        measure("At rest", store, keys, lambda: time.sleep(10))
        measure("A second node joins", store, keys, lambda: cluster.start(1))
        measure("A third node joins", store, keys, lambda: cluster.start(2))
        cluster.wait_until(lambda counts: sum(counts) == 2 * keys)
        print(f"| A page of 100 keys | {page_time(store, keys) * 1000:.1f} ms | |")
        measure("A dump", store, keys, lambda: cluster.run("storedump"))
        measure("A node is killed and restarts", store, keys, lambda: cluster.restart(2))
        measure("A node leaves", store, keys, lambda: cluster.leave(2))
        expiry = time.time() + 45
        cluster.load(range(keys, keys + EXPIRING), f"\texpires={int(expiry * 1000)}")
        time.sleep(max(expiry - time.time(), 0))
        measure("A million keys expire", store, keys, lambda: cluster.wait_until(lambda n: max(n) == keys))


if __name__ == "__main__":
    main()
