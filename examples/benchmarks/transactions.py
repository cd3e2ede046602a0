#!/usr/bin/env python3
"""Measures transactions on several keys at three nodes, each beside a simpler workload in the same run.

Build the commands with `cargo build --release --bins` first. The script starts its own servers on 127.0.0.1.
"""

from __future__ import annotations

import random
import re
from contextlib import ExitStack
from dataclasses import dataclass
from statistics import median

from servers import Connection, Server, parser, start_store
from traffic import send

KEYS = 10_000
SECONDS = 1.0
VALUE = "v" * 100

SCRIPT = "for _, key in ipairs(KEYS) do redis.call('incr', key) end"


@dataclass
class Load:
    """Requests that connections send one after another. Each `{}` stands for a random key."""

    servers: list[Server]
    request: str
    connections: int = 50


def draw(request: str) -> str:
    return request.format(*(f"key{number}" for number in random.sample(range(KEYS), request.count("{}"))))


def run(load: Load) -> tuple[float, float]:
    ports = [load.servers[number % len(load.servers)].port for number in range(load.connections)]
    return send([draw(load.request) for _ in range(2_000)], ports, SECONDS)


def rows(servers: list[Server]) -> dict[str, tuple[Load, Load]]:
    """Returns each workload with the one that it is divided by."""
    one, put = servers[:1], f"SET {{}} {VALUE}\n"
    pair = f"MULTI\n{put * 2}EXEC"
    script = f"EVALSHA {Connection(one[0].port).call(f'SCRIPT LOAD {SCRIPT!r}')} 14 a b c d e" + " n:{}" * 9
    return {
        "`MGET` of ten keys | ten `GET`s": (Load(one, "MGET" + " {}" * 10), Load(one, "GET {}\n" * 10)),
        "`MULTI` of two `SET`s, one connection | `SET`": (Load(one, pair, 1), Load(one, put, 1)),
        "`MULTI` of two `SET`s | `SET`": (Load(one, pair), Load(one, put)),
        "A script on 14 keys, five of them shared | `SET`": (Load(one, script), Load(one, put)),
        "The same at all nodes | `SET`": (Load(servers, script), Load(servers, put)),
    }


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("--rounds", type=int, default=5, help="rounds for each row (default: 5)")
    choices.add_argument("--data", action="store_true", help="sync to disk")
    choices.add_argument("--only", default="", metavar="REGEX", help="select rows")
    options = choices.parse_args()
    more = ["--data", "data"] if options.data else []
    print("| Workload | Divided by | Per second | Ratio | Longest wait |")
    print("|---" * 5 + "|")
    with ExitStack() as stack:
        servers = start_store(stack, options.commands, 3, *more)
        Connection(servers[0].port).pipeline([f"SET key{number} {VALUE}" for number in range(KEYS)])
        for name, (load, base) in rows(servers).items():
            if not re.search(options.only, name):
                continue
            rounds = [(*run(load), run(base)[0]) for _ in range(options.rounds)]
            rates, waits, _ = zip(*rounds)
            ratio = median(rate / base_rate for rate, _, base_rate in rounds)
            print(f"| {name} | {median(rates):,.0f} | {ratio:.2f} | {max(waits) * 1000:.0f} ms |", flush=True)


if __name__ == "__main__":
    main()
