#!/usr/bin/env python3
"""Measures reads by a restricted user, beside reads by a caller whose rights are not checked, over TLS.

Build the commands with `cargo build --release --bins` first, and create the certificates with
`cargo run --example certificates -- certificates node --client shop`. The script starts its own servers.
"""

from __future__ import annotations

import csv
import json
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

from production import tls_options
from servers import Connection, free_port, parser, spawn, start_redis, tool

KEY = "sb/key"


def thrift_rate(commands: Path, options: list[str]) -> float:
    command = [str(commands / "storebench"), "--json", "--warm-up=0", "--keys=100", "--operations=50000"]
    return float(json.loads(subprocess.check_output([*command, *options]))["median_rates"]["store"])


def redis_rate(port: int, depth: int, options: list[str]) -> float:
    options = ["-h", "127.0.0.1", "-p", str(port), "--tls", *options]
    subprocess.check_output([tool("cli"), *options, "set", KEY, "x" * 100], stderr=subprocess.DEVNULL)
    load = ["--csv", "-P", str(depth), "-n", str(50_000 * depth), "get", KEY]
    output = subprocess.check_output([tool("benchmark"), *options, *load], text=True)
    return float(next(csv.DictReader(output.splitlines()))["rps"])


def print_row(
    name: str, rate: Callable[[list[str]], float], unchecked: list[str], user: list[str], rounds: int
) -> None:
    # In this order, a steady drift of the machine's speed affects both callers alike.
    runs = [[rate(caller) for caller in (unchecked, user, user, unchecked)] for _ in range(rounds)]
    ratio = median((second + third) / (first + last) for first, second, third, last in runs)
    print(f"| {name} | {median(run[0] for run in runs):,.0f} | {ratio:.3f} |", flush=True)


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("--certificates", type=Path, default="certificates", help="their directory")
    choices.add_argument("--rights", type=int, default=5, help="prefixes of the user (default: 5)")
    choices.add_argument("--rounds", type=int, default=15, help="rounds for each row (default: 15)")
    options = choices.parse_args()
    commands, tls = options.commands.resolve(), partial(tls_options, options.certificates)
    prefixes = [f"{number}/*" for number in range(1, options.rights)] + ["sb/*"]
    print("| Reads | Unchecked, per second | User ÷ unchecked |\n|---|---|---|")
    with ExitStack() as stack:
        users = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "users"
        users.write_text(" write=".join(["shop", *prefixes]))
        thrift, ours, theirs = free_port(), free_port(), free_port()
        node = ["--bootstrap", "--replicas=1", "--bind=127.0.0.1", f"--port={thrift}", f"--redis={ours}"]
        spawn(stack, [str(commands / "storeserver"), *node, f"--users={users}", *tls("node")])
        unchecked, user = ([f"--host=127.0.0.1:{thrift}", *tls(name)] for name in ("node", "shop"))
        subprocess.check_output([str(commands / "storestatus"), "--wait", "--timeout=60", *unchecked])
        print_row("Thrift `fetch`", partial(thrift_rate, commands), unchecked, user, options.rounds)

        files = tls("node", "--tls-cert-file --tls-key-file --tls-ca-cert-file")
        (valkey,) = start_redis(stack, 1, "--tls-port", str(theirs), *files)
        Connection(valkey.port).call(" ~".join(["ACL SETUSER shop on >secret +@all", *prefixes]))
        unchecked, user = (tls(name, "--cert --key --cacert") for name in ("node", "shop"))
        login = [*user, "--user", "shop", "-a", "secret"]
        for name, rate, restricted in (
            ("`GET`", partial(redis_rate, ours, 1), user),
            ("`GET` in pipelines of 16", partial(redis_rate, ours, 16), user),
            ("Valkey, in pipelines of 16", partial(redis_rate, theirs, 16), login),
        ):
            print_row(name, rate, unchecked, restricted, options.rounds)


if __name__ == "__main__":
    main()
