#!/usr/bin/env python3
"""Compares the store with Valkey (or Redis) and etcd, and prints the table of the guide's performance page.

Build the commands with `cargo build --release --bins` first. The script needs Linux, because it reads /proc.
It starts its own servers on 127.0.0.1, and writes the figures of each round to stderr.
"""

from __future__ import annotations

import csv
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from many_keys import seconds_of, write_input
from production import client_options, start_secure_redis, start_secure_store
from servers import (
    Server,
    parser,
    processor_seconds,
    resident_bytes,
    start_etcd,
    start_redis,
    start_store,
    tool,
)

COLUMNS = ["Rate", "Processor time", "99th percentile", "Memory"]


@dataclass
class Run:
    operations: int
    rate: float
    p99: float | None


Start = Callable[[ExitStack, Path], list[Server]]
Workload = Callable[[Path, list[Server]], Run]


@dataclass
class Side:
    """How to start a system, and how to put load on its servers. Both get the store's commands."""

    start: Start
    workload: Workload


def store(size: int, *options: str, round_trip: float = 0) -> Start:
    return lambda stack, commands: start_store(stack, commands, size, *options, round_trip=round_trip)


def valkey(size: int, *options: str) -> Start:
    return lambda stack, _: start_redis(stack, size, *options)


def etcd(round_trip: float) -> Start:
    return lambda stack, _: start_etcd(stack, 3, round_trip)


def redis_benchmark(test: str, count: int, *options: str) -> Workload:
    def run(_: Path, servers: list[Server]) -> Run:
        command = [tool("benchmark"), "-h", "127.0.0.1", "-p", str(servers[0].port), "--csv", "-r", "10000"]
        command += ["-d", "100", "-t", test, "-n", str(count), *options]
        if servers[0].tls:
            command += client_options(servers[0])
        row = next(csv.DictReader(subprocess.check_output(command, text=True).splitlines()))
        return Run(count, float(row["rps"]), float(row["p99_latency_ms"]))

    return run


def with_keys(start: Start) -> Start:
    """Writes the keys that `redis_benchmark` reads."""

    def start_and_fill(stack: ExitStack, commands: Path) -> list[Server]:
        servers = start(stack, commands)
        redis_benchmark("set", 100_000, "-P", "16")(commands, servers)
        return servers

    return start_and_fill


def storebench(protocol: str, count: int, *options: str, spread_over: int = 1) -> Workload:
    def run(commands: Path, servers: list[Server]) -> Run:
        command = [str(commands / "storebench"), "--json", "--warm-up=0", f"--operations={count}", *options]
        with ExitStack() as stack:
            if protocol == "store":
                command += ["-h", servers[0].thrift]
            else:
                # storebench always measures a store first. That work must not count as the server's.
                spare = start_store(stack, commands, 1)[0]
                addresses = ",".join(f"127.0.0.1:{server.port}" for server in servers[:spread_over])
                command += ["-h", spare.thrift, f"--{protocol}", addresses]
            runs = {run["run"]: run for run in json.loads(subprocess.check_output(command))["runs"]}
        return Run(
            count + int(runs[f"load-{protocol}"]["keys"]), runs[protocol]["rate"], runs[protocol]["p99"]
        )

    return run


def load(commands: Path, servers: list[Server]) -> Run:
    server, count = servers[0], 1_000_000
    with tempfile.TemporaryDirectory() as directory:
        write_input(Path(directory), count)
        if server.thrift:
            command, source = [str(commands / "storeload"), "-h", server.thrift, "-"], "pairs.tsv"
        else:
            command, source = [tool("cli"), "-h", "127.0.0.1", "-p", str(server.port), "--pipe"], "pairs.resp"
        return Run(count, count / seconds_of(command, Path(directory) / source), None)


def cases() -> list[tuple[str, str, Side, Side]]:
    """Returns each row's description of the store and of its peer, and how to measure the two."""
    rows = []
    for name, size, workload in [
        ("`GET`, one node", 1, redis_benchmark("get", 200_000)),
        ("`GET` in pipelines, one node", 1, redis_benchmark("get", 2_000_000, "-P", "16")),
        ("`SET` in pipelines, one node", 1, redis_benchmark("set", 1_000_000, "-P", "16")),
        ("`GET`", 3, redis_benchmark("get", 200_000)),
        ("`GET` in pipelines", 3, redis_benchmark("get", 2_000_000, "-P", "16")),
        ("`SET`", 3, redis_benchmark("set", 200_000)),
        ("`GET`, one connection", 3, redis_benchmark("get", 30_000, "-c", "1")),
        ("`SET`, one connection", 3, redis_benchmark("set", 15_000, "-c", "1")),
    ]:
        rows.append(
            (name, "Valkey", Side(with_keys(store(size)), workload), Side(with_keys(valkey(size)), workload))
        )
    # Only the primary of Valkey takes writes and has current values, so it gets all connections.
    zipf = ["--zipf", "--read-ratio=0.95", "--redis-wait=0"]
    at_all, at_one = (storebench("redis", 200_000, *zipf, spread_over=count) for count in (3, 1))
    rows.append(("95% `GET`, Zipf, at all nodes", "Valkey", Side(store(3), at_all), Side(valkey(3), at_one)))
    rows.append(("Loading a million keys, one node", "Valkey", Side(store(1), load), Side(valkey(1), load)))

    writes, counter = "--read-ratio=0", ["--increment", "--keys=1"]
    sets, waits = (storebench("redis", 60_000, writes, f"--redis-wait={count}") for count in (0, 2))
    for name, ours, theirs in [
        ("`SET`", sets, waits),
        ("Thrift writes", storebench("store", 60_000, writes), waits),
        ("Thrift writes, shared client", storebench("store", 60_000, writes, "--routing=shared"), waits),
        (
            "One counter, shared client",
            storebench("store", 60_000, *counter, "--routing=shared"),
            storebench("redis", 60_000, *counter),
        ),
    ]:
        rows.append((name, "Valkey, `WAIT 2`", Side(store(3), ours), Side(valkey(3), theirs)))

    durable = ["--data=data"]
    synced = store(3, *durable)
    always = valkey(3, "--appendonly", "yes", "--appendfsync", "always")
    rows.append(("`SET`, synced", "Valkey, `appendfsync always`", Side(synced, sets), Side(always, sets)))
    rows.append(("`SET`, synced", "The same with `WAIT 2`", Side(synced, sets), Side(always, waits)))
    for name, workload in [
        ("`GET`, production", redis_benchmark("get", 100_000)),
        ("`SET`, production", redis_benchmark("set", 60_000)),
        ("`SET` in pipelines, production", redis_benchmark("set", 300_000, "-P", "16")),
    ]:
        ours_secure, theirs_secure = (
            Side(with_keys(it), workload) for it in (start_secure_store, start_secure_redis)
        )
        rows.append((name, "Valkey, the same", ours_secure, theirs_secure))
    alone, pairs = ["--keys=100", "--connections=1"], [writes, "--batch=2", "--atomic"]
    for name, count, round_trip, options in [
        ("Thrift writes, synced", 30_000, 0, [writes]),
        ("Thrift transactions on two keys, synced", 30_000, 0, pairs),
        ("The same with receipts, shared client", 30_000, 0, [*pairs, "--routing=shared"]),
        ("Thrift reads", 50_000, 0, ["--keys=100"]),
        ("Thrift writes, synced, one connection", 2_000, 0, [writes, *alone]),
        ("Thrift reads, one connection", 10_000, 0, alone),
        ("The same, 1 ms between nodes", 3_000, 0.001, alone),
    ]:
        nodes = Side(store(3, *durable, round_trip=round_trip), storebench("store", count, *options))
        rows.append((name, "etcd", nodes, Side(etcd(round_trip), storebench("etcd", count, *options))))
    return rows


def measure(side: Side, commands: Path) -> list[float | None]:
    """Runs the workload on new servers. Returns the columns in operations per second, µs, ms and MB."""
    with ExitStack() as stack:
        servers = side.start(stack, commands)
        pids = [server.process.pid for server in servers]
        before = sum(map(processor_seconds, pids))
        run = side.workload(commands, servers)
        seconds = sum(map(processor_seconds, pids)) - before
        return [run.rate, seconds * 1e6 / run.operations, run.p99, sum(map(resident_bytes, pids)) / 1e6]


def compare(ours: tuple[Side, Path], theirs: tuple[Side, Path], rounds: int) -> list[str]:
    """Returns the median ratio for each column. The two take turns, so that a slow moment affects both."""
    ratios: list[list[float]] = [[] for _ in COLUMNS]
    for _ in range(rounds):
        shown = []
        for name, column, one, other in zip(COLUMNS, ratios, measure(*ours), measure(*theirs)):
            if one and other:
                column.append(one / other)
                shown.append(f"{name} {one:,.2f} / {other:,.2f}")
        print("; ".join(shown), file=sys.stderr)
    return [f"{median(column):.2f}" if column else "" for column in ratios]


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("--rounds", type=int, default=5, help="rounds for each row (default: 5)")
    choices.add_argument("--only", default="", metavar="REGEX", help="measure only the rows that match")
    choices.add_argument("--against", type=Path, help="compare with the commands in this directory instead")
    options = choices.parse_args()
    print(f"| Store | Divided by | {' | '.join(COLUMNS)} |")
    print("|---" * (len(COLUMNS) + 2) + "|", flush=True)
    for name, peer, ours, theirs in cases():
        if re.search(options.only, f"{name} | {peer}"):
            other = (ours, options.against) if options.against else (theirs, options.commands)
            cells = compare((ours, options.commands), other, options.rounds)
            print(f"| {name} | {options.against or peer} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
