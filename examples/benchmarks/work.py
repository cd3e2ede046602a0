#!/usr/bin/env python3
"""Measures how evenly `storework` spreads tasks, what a task costs beside GNU parallel, and how it scales.

Build the commands with `cargo build --release --bins` first. The script starts its own nodes on 127.0.0.1.
"""

from __future__ import annotations

import random
import shutil
import subprocess
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from statistics import median

from servers import parser, start_store

WORKERS, SLOTS = 3, 4


def run(command: list[str], lists: Sequence[Sequence[object]]) -> tuple[float, list[bytes]]:
    """Starts the command once for each list. Returns the seconds until all have exited, and their output."""
    with ExitStack() as stack:
        output, *inputs = (stack.enter_context(tempfile.TemporaryFile()) for _ in range(1 + len(lists)))
        for file, names in zip(inputs, lists):
            file.write("".join(f"{name}\n" for name in names).encode())
            file.seek(0)
        began = time.monotonic()
        processes = [subprocess.Popen(command, stdin=file, stdout=output) for file in inputs]
        for process in processes:
            stack.callback(process.kill)
        if any(process.wait() for process in processes):
            raise SystemExit(f"{command[0]} has failed")
        seconds = time.monotonic() - began
        output.seek(0)
        return seconds, output.readlines()


def new_job(storework: list[str], slots: int, program: str) -> list[str]:
    return [*storework, f"-j{slots}", uuid.uuid4().hex, "--", program]


def balance(storework: list[str], rounds: int) -> None:
    """Compares a job of tasks that sleep for 0.05 to 2 seconds with a time that no schedule can beat.

    That ideal divides the work evenly, except that nobody can help with a name that is on only one list.
    """
    draw = random.Random(1)
    tasks = [0.05 * 40 ** draw.random() for _ in range(600)]
    for title, lists in {
        "equal lists": [tasks] * WORKERS,
        "each name on two lists": [tasks[:400], tasks[200:], tasks[:200] + tasks[400:]],
        "a whole list, and a third on each other list": [tasks, tasks[:200], tasks[200:400]],
    }.items():
        copies = Counter(task for names in lists for task in names)
        alone = max(sum(task for task in names if copies[task] == 1) for names in lists)
        ideal = max(sum(tasks) / WORKERS, alone) / SLOTS
        times = [run(new_job(storework, SLOTS, "sleep"), lists)[0] for _ in range(rounds)]
        print(f"{title}: {median(times) / ideal:.3f} of the ideal {ideal:.1f} s", flush=True)


def cost(storework: list[str], rounds: int) -> None:
    """Measures the time for each run of `true`. The programs take turns."""
    if shutil.which("parallel") is None:
        raise SystemExit("GNU parallel is not installed")
    names = range(2_000)
    for slots in (1, SLOTS):
        times: dict[str, list[float]] = {}
        for _ in range(rounds):
            for title, command in {
                "storework": new_job(storework, slots, "true"),
                "parallel": ["parallel", f"-j{slots}", "true"],
                "xargs": ["xargs", f"-P{slots}", "-n1", "true"],
            }.items():
                times.setdefault(title, []).append(1000 * run(command, [names])[0] / len(names))
        print(f"-j{slots}:", ", ".join(f"{title} {median(ms):.2f} ms" for title, ms in times.items()))


def scale(storework: list[str], sizes: list[int]) -> None:
    """Gives all workers the same list, and checks that each name is printed once."""
    for size in sizes:
        job = new_job(storework, SLOTS, "echo")
        seconds, lines = run(job, [range(size)] * WORKERS)
        if sorted(map(int, lines)) != list(range(size)):
            raise SystemExit(f"the {len(lines)} lines of output are not the {size} names")
        resumed, _ = run(job, [range(size)])
        print(f"{size:,} names: {seconds:.1f} s, and {resumed:.2f} s to skip them all", flush=True)


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("measure", choices=["balance", "cost", "scale"])
    choices.add_argument("--data", action="store_true", help="sync every write to disk")
    choices.add_argument("--rounds", type=int, default=3, help="rounds for each figure (default: 3)")
    choices.add_argument("--names", type=int, nargs="+", default=[10**4, 10**5, 10**6], help="for scale")
    options = choices.parse_args()
    with ExitStack() as stack:
        disk = ["--data", "data"] if options.data else []
        node = start_store(stack, options.commands, 3, *disk)[0]
        storework = [str(options.commands / "storework"), "-h", node.thrift]
        if options.measure == "balance":
            balance(storework, options.rounds)
        elif options.measure == "cost":
            cost(storework, options.rounds)
        else:
            scale(storework, options.names)


if __name__ == "__main__":
    main()
