#!/usr/bin/env python3
"""Measures commands that read and write one key from 51 connections, beside plain SET of that key.

Build the commands with `cargo build --release --bins` first. The script starts its own servers on 127.0.0.1.
"""

from __future__ import annotations

import csv
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from statistics import median

from servers import Server, parser, start_redis, start_store, tool

CONNECTIONS = 51
REQUESTS = 240_000

LIMITER = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 9) end return n"


def run(servers: list[Server], command: list[str]) -> tuple[float, float]:
    """Divides the connections and requests among the servers. Returns the rate and the longest wait in ms."""

    def run_at(server: Server) -> dict[str, str]:
        options = ["-h", "127.0.0.1", "-p", str(server.port), "--csv"]
        options += ["-c", str(CONNECTIONS // len(servers)), "-n", str(REQUESTS // len(servers))]
        output = subprocess.check_output([tool("benchmark"), *options, *command], text=True)
        return next(csv.DictReader(output.splitlines()))

    with ThreadPoolExecutor() as threads:
        rows = list(threads.map(run_at, servers))
    rate = len(rows) * min(float(row["rps"]) for row in rows)
    return rate, max(float(row["max_latency_ms"]) for row in rows)


def print_row(name: str, servers: list[Server], rounds: int) -> None:
    load = [tool("cli"), "-h", "127.0.0.1", "-p", str(servers[0].port), "script", "load", LIMITER]
    sha = subprocess.check_output(load, text=True).strip()
    commands = [["set", "k", "1"], ["getset", "k", "1"], ["evalsha", sha, "1", "k"]]
    sets, *others = zip(*([run(servers, command) for command in commands] for _ in range(rounds)))
    cells = [name, f"{median(rate for rate, _ in sets):,.0f}"]
    cells += [f"{median(one[0] / plain[0] for one, plain in zip(runs, sets)):.2f}" for runs in others]
    cells.append(f"{max(wait for runs in others for _, wait in runs):.0f} ms")
    print(f"| {' | '.join(cells)} |", flush=True)


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("--rounds", type=int, default=5, help="rounds for each row (default: 5)")
    options = choices.parse_args()
    print("| Clients at | `SET` per second | `GETSET` ÷ `SET` | Script ÷ `SET` | Longest wait |")
    print("|---" * 5 + "|")
    with ExitStack() as stack:
        nodes = start_store(stack, options.commands, 3)
        locate = [str(options.commands / "locatekeys"), "-h", nodes[0].thrift]
        owner = subprocess.check_output(locate, input="k\n", text=True).split()
        nodes.sort(key=lambda node: node.thrift not in owner)
        print_row("The key's primary", nodes[:1], options.rounds)
        print_row("Another node", nodes[1:2], options.rounds)
        print_row("All three nodes", nodes, options.rounds)
    with ExitStack() as stack:
        print_row("Valkey with two replicas", start_redis(stack, 3)[:1], options.rounds)


if __name__ == "__main__":
    main()
