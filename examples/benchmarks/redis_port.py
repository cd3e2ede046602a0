#!/usr/bin/env python3
"""Measures the Redis port with 50 connections: reads beside Redis, and writes beside Thrift."""

from __future__ import annotations

import csv
import json
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

from servers import Server, parser, start_redis, start_store, tool

KEYS = "10000"
VALUE_SIZE = "100"


def redis_rate(server: Server, test: str, requests: int, pipeline: int = 1) -> float:
    command = [tool("benchmark"), "-h", "127.0.0.1", "-p", str(server.port), "--csv", "-c", "50"]
    command += ["-r", KEYS, "-d", VALUE_SIZE, "-t", test, "-n", str(requests), "-P", str(pipeline)]
    return float(next(csv.DictReader(subprocess.check_output(command, text=True).splitlines()))["rps"])


def thrift_rate(commands: Path, node: Server, *options: str) -> float:
    command = [str(commands / "storebench"), "-h", node.thrift, "--json", "--seconds", "3"]
    command += ["--keys", KEYS, *options]
    return float(json.loads(subprocess.check_output(command))["median_rates"]["store"])


def compare(what: str, rounds: int, ours: Callable[[], float], theirs: Callable[[], float]) -> None:
    """Lets the two take turns, so that a slow moment of the machine affects both."""
    rates = [(ours(), theirs()) for _ in range(rounds)]
    our_rate, their_rate = (median(of_one) for of_one in zip(*rates))
    ratio = median(one / other for one, other in rates)
    print(f"{what:<52}{our_rate:>10,.0f}/s{their_rate:>10,.0f}/s{ratio:>7.2f}", flush=True)


def main() -> None:
    options = parser(__doc__)
    options.add_argument("--rounds", type=int, default=3)
    options.add_argument("--requests", type=int, default=100_000, help="requests in one round")
    arguments = options.parse_args()
    commands, rounds, requests = arguments.commands, arguments.rounds, arguments.requests
    print(f"{'':<52}{'Redis port':>12}{'other':>12}{'ratio':>7}")
    with ExitStack() as stack:
        servers = start_store(stack, commands, 1) + start_redis(stack, 1)
        for server in servers:
            redis_rate(server, "set", requests, 16)
        for depth, count in [(1, requests), (16, 10 * requests)]:
            ours, theirs = (partial(redis_rate, server, "get", count, depth) for server in servers)
            what = f"GET, one node, pipelines of {depth}, beside {Path(tool('server')).name}"
            compare(what, rounds, ours, theirs)
    with ExitStack() as stack:
        node = start_store(stack, commands, 3)[0]
        writes = ["--read-ratio", "0", "--value-size", VALUE_SIZE]
        for test, workload in [("set", writes), ("incr", ["--increment"])]:
            ours = partial(redis_rate, node, test, requests)
            theirs = partial(thrift_rate, commands, node, *workload)
            compare(f"{test.upper()}, three nodes, beside Thrift", rounds, ours, theirs)


if __name__ == "__main__":
    main()
