#!/usr/bin/env python3
"""Counts the instructions and atomic operations that the store and Valkey (or Redis) execute for one command.

A count shows a gain of one percent, which timing on a shared machine cannot. The servers run under valgrind's
callgrind, which does not see the kernel's work. Build the commands with `cargo build --release --bins` first.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from servers import Connection, Server, parser, start_redis, start_store, tool

KEYS = 10_000


@dataclass
class Case:
    name: str
    nodes: int
    command: str
    pipeline: int
    count: int


CASES = [
    Case("`GET` in pipelines, one node", 1, "get", 16, 32_000),
    Case("`SET` in pipelines, one node", 1, "set", 16, 32_000),
    Case("`SET` in pipelines", 3, "set", 16, 16_000),
    Case("`SET`", 3, "set", 1, 5_000),
]


def send(server: Server, command: str, pipeline: int, count: int) -> None:
    options = ["-h", "127.0.0.1", "-p", str(server.port), "-q", "-r", str(KEYS), "-d", "100"]
    options += ["-t", command, "-P", str(pipeline), "-n", str(count)]
    subprocess.run([tool("benchmark"), *options], check=True, capture_output=True)


def tell(servers: list[Server], *order: str) -> None:
    for server in servers:
        subprocess.run(["vgdb", f"--pid={server.process.pid}", *order], check=True, capture_output=True)


def totals(profile: Path) -> tuple[int, int]:
    found = re.search(r"^totals: (\d+) (\d+)", profile.read_text(), re.MULTILINE)
    if found is None:
        raise SystemExit(f"{profile} has no totals")
    return int(found[1]), int(found[2])


def count(case: Case, commands: Path | None, profiles: Path) -> tuple[float, float]:
    """Returns the instructions and atomic operations of all servers: of Valkey if there are no commands."""
    name = re.sub(r"\W+", "-", f"{case.name} {'store' if commands else 'valkey'}").strip("-")
    callgrind = [
        "valgrind",
        "--tool=callgrind",
        "--collect-bus=yes",
        "--fair-sched=yes",
        "--instr-atstart=no",
    ]
    # A node executes itself once more, to configure its allocator.
    callgrind += ["--trace-children=yes", f"--callgrind-out-file={profiles}/{name}.%p"]
    with ExitStack() as stack:
        if commands:
            servers = start_store(stack, commands, case.nodes, launcher=callgrind)
        else:
            servers = start_redis(stack, case.nodes, launcher=callgrind)
        # Under valgrind, all commands would count as slow.
        setup = ["CONFIG SET slowlog-log-slower-than -1"]
        Connection(servers[0].port).pipeline(
            setup + [f"SET key:{number:012} {'x' * 100}" for number in range(KEYS)]
        )
        tell(servers, "instrumentation", "on")
        send(servers[0], case.command, case.pipeline, case.count)
        tell(servers, "dump")
    counts = [totals(profiles / f"{name}.{server.process.pid}.1") for server in servers]
    instructions, atomics = (sum(column) / case.count for column in zip(*counts))
    return instructions, atomics


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("--only", default="", metavar="REGEX", help="measure only the rows that match")
    choices.add_argument(
        "--profiles", type=Path, help="keep the files for callgrind_annotate in this directory"
    )
    options = choices.parse_args()
    if shutil.which("valgrind") is None:
        raise SystemExit("valgrind is not installed")
    print("| Command | Instructions | Valkey | Ratio | Atomic operations | Valkey |")
    print("|---" * 6 + "|", flush=True)
    with tempfile.TemporaryDirectory() as scratch:
        profiles = Path(options.profiles or scratch).resolve()
        profiles.mkdir(parents=True, exist_ok=True)
        for case in CASES:
            if re.search(options.only, case.name):
                ours, our_atomics = count(case, options.commands, profiles)
                theirs, their_atomics = count(case, None, profiles)
                instructions = f"{ours:,.0f} | {theirs:,.0f} | {ours / theirs:.2f}"
                print(
                    f"| {case.name} | {instructions} | {our_atomics:.0f} | {their_atomics:.0f} |", flush=True
                )


if __name__ == "__main__":
    main()
