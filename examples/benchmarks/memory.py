#!/usr/bin/env python3
"""Runs a rate limiter's load and a cache's load on three nodes and on Valkey, and plots memory and hit rate.

Each load has servers of its own, and both stores get the same requests. Valkey's cache uses `allkeys-lru`,
and its `maxmemory` is adjusted so that it holds as many keys as the cluster does. The memory and the
directory of a cluster are those of its largest node.

Build the commands with `cargo build --release --bins` first. The script starts its own servers on 127.0.0.1.
"""

from __future__ import annotations

import argparse
import random
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import accumulate, count
from pathlib import Path
from statistics import mean
from threading import Event

from plots import Plot, picture
from servers import Connection, Server, parser, resident_bytes, start_redis, start_store

BATCHES_PER_SECOND = 20
SAMPLES = 120
VALUE = "v" * 200
ZIPF_EXPONENT = 0.99
MB = 1e6


@dataclass
class Sample:
    """The state of a store at one time. The requests and hits are those since the previous sample."""

    seconds: float
    resident: int
    disk: int
    keys: int
    requests: int
    hits: int


class Store:
    """The servers of one store under one load, and their measurements."""

    def __init__(self, name: str, servers: list[Server]) -> None:
        self.name = name
        self.servers = servers
        self.connections = [Connection(server.port) for server in servers]
        self.samples: list[Sample] = []
        self.errors: Counter[str] = Counter()
        self.requests = self.hits = self.keys = 0

    def send(self, commands: list[str], batch: int = 0) -> list[str | None]:
        """Sends a pipeline to the server whose turn it is, and counts the errors by their first word."""
        replies = self.connections[batch % len(self.connections)].pipeline(commands)
        self.errors.update(reply[1:].split()[0] for reply in replies if reply and reply.startswith("-"))
        return replies

    def info(self, name: str) -> int:
        """Returns the sum of a field of `INFO` over all servers."""
        lines = [line for server in self.connections for line in (server.call("INFO") or "").splitlines()]
        return sum(int(line.partition(":")[2]) for line in lines if line.startswith(f"{name}:"))

    def count_keys(self) -> int:
        """Returns the number of keys, or the last known number after an error."""
        reply = self.send(["DBSIZE"])[0] or ""
        if reply.startswith(":"):
            self.keys = int(reply[1:])
        return self.keys

    def sample(self, seconds: float) -> None:
        resident = max(resident_bytes(server.process.pid) for server in self.servers)
        disk = max(map(directory_bytes, self.servers))
        self.samples.append(Sample(seconds, resident, disk, self.count_keys(), self.requests, self.hits))
        self.requests = self.hits = 0


def directory_bytes(server: Server) -> int:
    total = 0
    for file in Path(f"/proc/{server.process.pid}/cwd/data").rglob("*"):
        # A compaction may delete the file at any time.
        with suppress(FileNotFoundError):
            total += file.stat().st_blocks * 512
    return total


def limiter_load(stores: list[Store], rate: int) -> Callable[[int], None]:
    """Returns a function that sends a batch of new keys, each of which lives for a second."""
    size = max(1, rate // BATCHES_PER_SECOND)

    def send(batch: int) -> None:
        commands = [f"SET limit:{batch * size + number} 1 EX 1" for number in range(size)]
        for store in stores:
            store.send(commands, batch)
            store.requests += size

    return send


def cache_load(stores: list[Store], rate: int, key_count: int) -> Callable[[int], None]:
    """Returns a function that reads a batch of keys at one server, and writes the missing keys."""
    size = max(1, rate // BATCHES_PER_SECOND)
    weights = list(accumulate(rank**-ZIPF_EXPONENT for rank in range(1, key_count + 1)))
    choices = random.Random(0).choices

    def send(batch: int) -> None:
        keys = [f"cache:{rank:08}" for rank in choices(range(key_count), cum_weights=weights, k=size)]
        for store in stores:
            values = store.send([f"GET {key}" for key in keys])
            store.send([f"SET {key} {VALUE}" for key, value in zip(keys, values) if value is None], batch)
            store.requests += size
            store.hits += values.count(VALUE)
        if batch % BATCHES_PER_SECOND == 0:
            match_keys(*stores)

    return send


def match_keys(cluster: Store, valkey: Store) -> None:
    """Moves Valkey's limit towards the memory in which it holds as many keys as the cluster."""
    missing = cluster.count_keys() - valkey.count_keys()
    if missing != 0:
        # A key takes more than its value, so the correction never overshoots.
        valkey.send([f"CONFIG SET maxmemory {valkey.info('used_memory') + missing * len(VALUE)}"])


def run(stores: list[Store], send: Callable[[int], None], seconds: float, stopped: Event) -> None:
    """Sends batches at a steady pace, or as fast as the slower store allows, and takes the samples."""
    began = time.monotonic()
    for batch in count():
        if stopped.wait(began + batch / BATCHES_PER_SECOND - time.monotonic()):
            return
        send(batch)
        elapsed = time.monotonic() - began
        if elapsed >= seconds * len(stores[0].samples) / SAMPLES:
            for store in stores:
                store.sample(elapsed)
        if elapsed >= seconds:
            return


def figures(load: str, store: Store) -> dict[str, str]:
    samples, last = store.samples, store.samples[-1]
    late = [sample for sample in samples if sample.seconds >= last.seconds / 2]
    hits = sum(sample.hits for sample in late)
    return {
        "Load": load,
        "Store": store.name,
        "Requests per second": f"{sum(sample.requests for sample in samples) / last.seconds:,.0f}",
        "Peak memory": f"{max(sample.resident for sample in samples) / MB:.0f} MB",
        "Final memory": f"{last.resident / MB:.0f} MB",
        "Peak directory": f"{max(sample.disk for sample in samples) / MB:.0f} MB" if last.disk else "",
        "Final directory": f"{last.disk / MB:.0f} MB" if last.disk else "",
        "Keys held": f"{mean(sample.keys for sample in late):,.0f}",
        "Hit rate": f"{hits / sum(sample.requests for sample in late):.1%}" if hits else "",
        "Evictions": f"{store.info('evicted_keys'):,}",
        "Errors": ", ".join(f"{number:,} {kind}" for kind, number in store.errors.items()) or "0",
    }


def print_table(rows: list[dict[str, str]]) -> None:
    columns = [column for column in rows[0] if any(row[column] for row in rows)]
    print(f"| {' | '.join(columns)} |")
    print("|---" * len(columns) + "|")
    for row in rows:
        print(f"| {' | '.join(row[column] for column in columns)} |")
    print("\nThe keys held and the hit rate are averages over the second half of the run.")


def plot(title: str, stores: list[Store], value: Callable[[Sample], float]) -> Plot:
    return Plot(title, [[(one.seconds / 60, value(one)) for one in store.samples] for store in stores])


def draw(limiters: list[Store], caches: list[Store], options: argparse.Namespace) -> None:
    plots = [
        plot("Rate limiter: resident memory, MB", limiters, lambda sample: sample.resident / MB),
        plot("Cache: resident memory, MB", caches, lambda sample: sample.resident / MB),
        plot("Cache: thousands of keys held", caches, lambda sample: sample.keys / 1000),
        plot("Cache: hit rate, %", caches, lambda sample: 100 * sample.hits / sample.requests),
    ]
    if options.data:
        plots.append(plot("Rate limiter: directory, MB", limiters[:1], lambda sample: sample.disk / MB))
        plots.append(plot("Cache: directory, MB", caches[:1], lambda sample: sample.disk / MB))
    options.picture.write_text(picture(plots, [store.name for store in caches], options.minutes))


def parse_options() -> argparse.Namespace:
    options = parser(__doc__)
    for name, default, text in [
        ("--minutes", 10.0, "the length of the run"),
        ("--limiter-rate", 10_000, "new keys per second"),
        ("--cache-rate", 5_000, "reads per second"),
        ("--cache-keys", 1_000_000, "different keys that the cache is asked for"),
        ("--max-memory", 16_000_000, "the limit of the cache's nodes, in bytes"),
        ("--picture", Path("memory.svg"), "where to write the plots"),
    ]:
        options.add_argument(name, type=type(default), default=default, help=f"{text} (default: {default})")
    options.add_argument("--data", action="store_true", help="give the nodes directories, and measure them")
    return options.parse_args()


def main() -> None:
    options = parse_options()
    data = ["--data", "data"] if options.data else []
    with ExitStack() as stack:

        def start(of_nodes: list[str], of_valkey: list[str]) -> list[Store]:
            nodes = start_store(stack, options.commands, 3, *data, *of_nodes)
            valkey = Store("Valkey", start_redis(stack, 1, *of_valkey))
            # The check that Valkey is ready has left a key.
            valkey.send(["FLUSHALL"])
            return [Store("thrifty-p2p", nodes), valkey]

        limiters = start([], [])
        eviction = ["--max-memory", str(options.max_memory), "--evict-prefix", "cache:"]
        caches = start(eviction, ["--maxmemory-policy", "allkeys-lru"])
        loads = [
            (limiters, limiter_load(limiters, options.limiter_rate)),
            (caches, cache_load(caches, options.cache_rate, options.cache_keys)),
        ]
        threads, stopped = stack.enter_context(ThreadPoolExecutor()), Event()
        stack.callback(stopped.set)
        runs = [threads.submit(run, *load, 60 * options.minutes, stopped) for load in loads]
        for ended in as_completed(runs):
            ended.result()
        rows = [figures("Rate limiter", store) for store in limiters]
        print_table(rows + [figures("Cache", store) for store in caches])
        draw(limiters, caches, options)


if __name__ == "__main__":
    main()
