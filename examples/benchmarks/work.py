#!/usr/bin/env python3
"""Measures how evenly `storework` spreads tasks, what a task costs beside GNU parallel, and how it scales.

Build the commands with `cargo build --release --bins` first. The script starts its own nodes on 127.0.0.1.
"""

from __future__ import annotations

import random
import resource
import shutil
import subprocess
import tempfile
import time
import uuid
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import product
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


def cost(storework: list[str], rounds: int, sizes: list[int]) -> None:
    """Measures how many runs of `true` finish in a second. The programs take turns.

    The workers of `storework` all get the whole list. The others cannot share one, so each gets a part.
    """
    if shutil.which("parallel") is None:
        raise SystemExit("GNU parallel is not installed")
    for size, workers in product(sizes, (1, WORKERS)):
        parts = [range(first, size, workers) for first in range(workers)]
        rates: dict[str, list[float]] = {}
        for _ in range(rounds):
            job = new_job(storework, SLOTS, "true")
            for title, (command, lists) in {
                "storework": (job, [range(size)] * workers),
                "parallel": (["parallel", f"-j{SLOTS}", "true"], parts),
                "xargs": (["xargs", f"-P{SLOTS}", "-n1", "true"], parts),
            }.items():
                rates.setdefault(title, []).append(size / run(command, lists)[0])
        figures = ", ".join(f"{title} {median(rate):,.0f}" for title, rate in rates.items())
        print(f"{size:,} tasks, {workers} x -j{SLOTS}: {figures}", flush=True)


def scale(storework: list[str], sizes: list[int]) -> None:
    """Gives all workers the same list, and checks that each name is printed once and collected in order."""
    for size in sizes:
        job = new_job(storework, SLOTS, "echo")
        seconds, printed = run(job, [range(size)] * WORKERS)
        peak = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss / 1024
        resumed, _ = run(job, [range(size)])
        collecting, collected = run([*job[: job.index("--")], "--output"], [[]])
        if not sorted(map(int, printed)) == list(map(int, collected)) == list(range(size)):
            raise SystemExit(f"the output is not the {size} names")
        print(
            f"{size:,} names: {seconds:.1f} s in at most {peak:.0f} MiB, {resumed:.2f} s to skip them all, "
            f"{collecting:.2f} s to collect them",
            flush=True,
        )


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("measure", choices=["balance", "cost", "scale"])
    choices.add_argument("--data", action="store_true", help="sync every write to disk")
    choices.add_argument("--rounds", type=int, default=3, help="rounds for each figure (default: 3)")
    choices.add_argument("--names", type=int, nargs="+", default=[10**4, 10**5], help="for cost and scale")
    options = choices.parse_args()
    with ExitStack() as stack:
        disk = ["--data", "data"] if options.data else []
        node = start_store(stack, options.commands, 3, *disk)[0]
        storework = [str(options.commands / "storework"), "-h", node.thrift]
        if options.measure == "balance":
            balance(storework, options.rounds)
        elif options.measure == "cost":
            cost(storework, options.rounds, options.names)
        else:
            scale(storework, options.names)


if __name__ == "__main__":
    main()
