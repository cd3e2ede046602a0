#!/usr/bin/env python3
"""Measures writes that must keep their order on three nodes, beside Valkey with two replicas and `WAIT 2`.

Build the commands with `cargo build --release --bins` first. The load comes from valkey-benchmark 9, which
sends each request as one pipeline. The script starts its own servers on 127.0.0.1.
"""

from __future__ import annotations

import argparse
import csv
import re
import subprocess
from contextlib import ExitStack
from statistics import median

from servers import Connection, Server, parser, start_redis, start_store, tool

SET = "SET key:__rand_int__ __data__"
COUNT = "for _, key in ipairs(KEYS) do redis.call('incr', key) end"
PUBLISH = "redis.call('publish', 'news', redis.call('incr', KEYS[1]))"

# Each load has the commands of one request. The digests of the two scripts fill the fields.
LOADS = {
    "`SET`": [SET],
    "16 `SET`s in a pipeline": [SET] * 16,
    "`MULTI` of two `SET`s": ["MULTI", SET, SET, "EXEC"],
    "24 times `INCR` and `TTL`": ["INCR n:__rand_int__", "TTL n:__rand_int__"] * 24,
    "A script on 14 keys, five of them shared": ["EVALSHA {count} 14 a b c d e" + " n:__rand_int__" * 9],
    "A script that publishes": ["EVALSHA {publish} 1 n:__rand_int__"],
}


def rate(server: Server, commands: list[str], options: argparse.Namespace) -> float:
    """Returns the requests per second."""
    command = [tool("benchmark"), "-h", "127.0.0.1", "-p", str(server.port), "--csv"]
    command += ["-c", str(options.connections), "-r", str(options.keys), "-d", str(options.size)]
    command += ["--duration", str(options.seconds), "--", *" ; ".join(commands).split()]
    row = next(csv.DictReader(subprocess.check_output(command, text=True).splitlines()))
    return float(row["rps"]) / len(commands)


def load_scripts(server: Server) -> dict[str, str | None]:
    connection = Connection(server.port)
    scripts = {"count": COUNT, "publish": PUBLISH}
    return {name: connection.call(f'SCRIPT LOAD "{source}"') for name, source in scripts.items()}


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("--data", action="store_true", help="sync every write to disk")
    choices.add_argument("--nodes", type=int, default=3, help="nodes of the store (default: 3)")
    choices.add_argument("--connections", type=int, default=50, help="connections (default: 50)")
    choices.add_argument("--keys", type=int, default=10_000, help="number of keys (default: 10000)")
    choices.add_argument("--size", type=int, default=100, help="bytes of a value (default: 100)")
    choices.add_argument("--rounds", type=int, default=3, help="rounds for each row (default: 3)")
    choices.add_argument("--seconds", type=int, default=2, help="the length of one run (default: 2)")
    choices.add_argument("--only", default="", metavar="REGEX", help="measure only the rows that match")
    options = choices.parse_args()
    ours = ["--data", "data"] if options.data else []
    theirs = ["--appendonly", "yes", "--appendfsync", "always"] if options.data else []
    print("| Request | Valkey, per second | Ratio at the first node | Ratio at the last node |")
    print("|---" * 4 + "|")
    with ExitStack() as stack:
        first, *_, last = start_store(stack, options.commands, options.nodes, *ours)
        valkey = start_redis(stack, 3, *theirs)[0]
        digests = load_scripts(first) | load_scripts(valkey)
        for name, templates in LOADS.items():
            if not re.search(options.only, name):
                continue
            commands = [template.format(**digests) for template in templates]
            sides = [(valkey, [*commands, "WAIT 2 0"]), (first, commands), (last, commands)]
            # The three take turns, so that a slow moment affects all of them.
            rounds = [[rate(*side, options) for side in sides] for _ in range(options.rounds)]
            ratios = [f"{median(rates[nth] / rates[0] for rates in rounds):.2f}" for nth in (1, 2)]
            base = median(rates[0] for rates in rounds)
            print(f"| {name} | {base:,.0f} | {' | '.join(ratios)} |", flush=True)


if __name__ == "__main__":
    main()
