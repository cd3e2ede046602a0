#!/usr/bin/env python3
"""Measures pipelines on random keys, beside Valkey.

Build the commands with `cargo build --release --bins` first. The script starts its own servers on 127.0.0.1.
"""

from __future__ import annotations

import random
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from servers import parser, start_redis, start_store
from traffic import send

COMMANDS = 48
KEYS = 10_000
SECONDS = 0.5

# Each workload draws from its list. {0} stands for a random key.
WORKLOADS = {
    "`GET`": ["GET {0}"],
    "`SET`": ["SET {0} 1"],
    "`INCR`, `EXPIRE` for each key": ["INCR {0}\nEXPIRE {0} 600"],
    "`INCR`, `TTL` for each key": ["INCR {0}\nTTL {0}"],
    "`GET` or `SET` at random": ["GET {0}", "SET {0} 1"],
    "A script": ["EVAL \"redis.call('incr', KEYS[1])\" 1 {0}"],
    "A script that publishes": ["EVAL \"redis.call('publish', 'c', redis.call('incr', KEYS[1]))\" 1 {0}"],
    "`MULTI`, `SET`, `PUBLISH`, `EXEC`": ["MULTI\nSET {0} 1\nPUBLISH c 1\nEXEC"],
    "`PUBLISH`": ["PUBLISH c {0}"],
}


def pipeline(workload: list[str]) -> str:
    text = ""
    while text.count("\n") < COMMANDS:
        text += random.choice(workload).format(f"key{random.randrange(KEYS)}") + "\n"
    return text.rstrip()


def rate(port: int, pipelines: list[str], connections: int) -> float:
    return COMMANDS * send(pipelines, [port] * connections, SECONDS)[0]


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("--rounds", type=int, default=5, help="rounds for each row (default: 5)")
    choices.add_argument("--connections", type=int, default=50, help="connections to one node (default: 50)")
    choices.add_argument("--beside", type=Path, help="compare with the storeserver in this directory instead")
    options = choices.parse_args()
    print(f"| Pipeline | {options.beside or 'Valkey'}, per second | Ratio |")
    print("|---" * 3 + "|")
    with ExitStack() as stack:
        base = start_store(stack, options.beside, 3) if options.beside else start_redis(stack, 3)
        clusters = [base, start_store(stack, options.commands, 3)]
        for name, workload in WORKLOADS.items():
            pipelines = [pipeline(workload) for _ in range(500)]
            rounds = [
                [rate(servers[0].port, pipelines, options.connections) for servers in clusters]
                for _ in range(options.rounds)
            ]
            ratio = median(ours / theirs for theirs, ours in rounds)
            print(f"| {name} | {median(theirs for theirs, _ in rounds):,.0f} | {ratio:.3f} |", flush=True)


if __name__ == "__main__":
    main()
