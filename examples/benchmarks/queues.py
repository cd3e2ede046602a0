#!/usr/bin/env python3
"""Measures job queues on three nodes, beside Valkey with two replicas.

The table `speed` has the jobs a second of one worker, where each job adds the next. `waiters` has the cost of
blocked clients. `faults` counts lost jobs as lost_jobs.py describes, and needs root.

Build the commands with `cargo build --release --bins` first. Install the versions of Celery, RQ, BullMQ and
ioredis that tests/redis lists, and set NODE_PATH to the directory `node_modules`. The script starts its own
servers, on 127.0.0.1 or in network namespaces of its own.
"""

from __future__ import annotations

import argparse
import os
import re
import resource
import signal
import time
from collections.abc import Iterable
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from statistics import median
from subprocess import Popen

import lost_jobs
from hosts import enter_own_network
from queue_processes import Clients
from servers import Connection, Server, parser, processor_seconds, start_redis, start_store

SMALL_BACKLOG = 100
SYSTEMS = ["Store", "Valkey"]
DURABILITIES = ["in memory", "synced"]


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def print_heading(*cells: str) -> None:
    print_row(*cells)
    print("|---" * len(cells) + "|", flush=True)


def selected(options: argparse.Namespace, *choices: Iterable[str]) -> list[tuple[str, ...]]:
    return [row for row in product(*choices) if re.search(options.only, " | ".join(row))]


def start(stack: ExitStack, commands: Path, system: str, durability: str) -> list[Server]:
    if system == "Store":
        synced = ["--data", "data"] if durability == "synced" else []
        return start_store(stack, commands, 3, *synced)
    synced = ["--appendonly", "yes", "--appendfsync", "always"] if durability == "synced" else []
    return start_redis(stack, 3, "--maxclients", "20000", *synced)


def start_worker(clients: Clients) -> Popen[bytes]:
    """Fills a queue, and returns its worker, which is paused once it has run a job."""
    clients.run("fill")
    worker, deadline = clients.start("cycle"), time.monotonic() + 60
    while not clients.lines("runs") and worker.poll() is None and time.monotonic() < deadline:
        time.sleep(0.05)
    os.killpg(worker.pid, signal.SIGSTOP)
    return worker


def job_rate(clients: Clients, worker: Popen[bytes], seconds: float) -> float:
    """Lets a paused worker run for a while. Stopping it instead could take half a minute, or lose jobs."""
    os.killpg(worker.pid, signal.SIGCONT)
    # The first second warms the worker up.
    time.sleep(1)
    began, before = time.monotonic(), len(clients.lines("runs"))
    time.sleep(seconds)
    spent, runs = time.monotonic() - began, len(clients.lines("runs")) - before
    if not runs or worker.poll() is not None:
        raise clients.failure("the worker runs no jobs")
    os.killpg(worker.pid, signal.SIGSTOP)
    return runs / spent


def speed(options: argparse.Namespace) -> None:
    small, large = f"{SMALL_BACKLOG} waiting", f"{options.backlog:,} waiting"
    print("Each backlog has the jobs a second of the store and of Valkey, and their ratio.\n")
    print_heading("Library", "Data", small, large, f"Store, {large} divided by {small}")
    for library, durability in selected(options, ["Celery", "RQ", "BullMQ"], DURABILITIES):
        with ExitStack() as stack:
            queues = []
            for backlog, system in product([SMALL_BACKLOG, options.backlog], SYSTEMS):
                port = start(stack, options.commands, system, durability)[0].port
                queues.append(Clients(stack, library, f"redis://127.0.0.1:{port}", backlog))
            workers = [(one, start_worker(one)) for one in queues]
            # The four take turns, so that a slow moment affects all of them.
            rounds = [[job_rate(*one, options.seconds) for one in workers] for _ in range(options.rounds)]
        ours_small, theirs_small, ours_large, theirs_large = zip(*rounds)
        cells = [
            f"{median(ours):,.0f}; {median(theirs):,.0f}; {ratio(ours, theirs)}"
            for ours, theirs in [(ours_small, theirs_small), (ours_large, theirs_large)]
        ]
        print_row(library, durability, *cells, ratio(ours_large, ours_small))


def ratio(ones: Iterable[float], others: Iterable[float]) -> str:
    return f"{median(one / other for one, other in zip(ones, others)):.2f}"


def expect_item(waiter: Connection) -> None:
    if (header := waiter.receive()) != "*2":
        raise SystemExit(f"a waiter got {header} instead of an item")
    waiter.receive()
    waiter.receive()


def wake_up(servers: list[Server], seconds: float) -> list[str]:
    """Returns how long an item takes from the first server to a waiter at the last, also in `SET`s."""
    pusher, waiter = Connection(servers[0].port), Connection(servers[-1].port)
    wakes: list[float] = []
    sets: list[float] = []
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        # Each key has another primary. The pauses let the waiter block, and both commands find idle servers.
        key = f"key{len(wakes) % 100}"
        waiter.send([f"BLPOP list:{key} 0"])
        time.sleep(0.01)
        began = time.perf_counter()
        pusher.send([f"RPUSH list:{key} item"])
        expect_item(waiter)
        wakes.append(time.perf_counter() - began)
        pusher.receive()
        time.sleep(0.01)
        began = time.perf_counter()
        pusher.call(f"SET {key} item")
        sets.append(time.perf_counter() - began)
    wake, put = median(wakes), median(sets)
    return [f"{wake * 1000:.2f} ms", f"{wake / put:.1f}"]


def idle_cost(servers: list[Server], entrances: list[Server], keys: list[str], seconds: float) -> str:
    """Returns the share of one processor that all servers take while a client waits for each of the keys."""

    def spent() -> float:
        return sum(processor_seconds(server.process.pid) for server in servers)

    waiters = [Connection(entrances[number % len(entrances)].port) for number in range(len(keys))]
    for waiter, key in zip(waiters, keys):
        waiter.send([f"BLPOP {key} 0"])
    time.sleep(seconds / 2)
    before = spent()
    time.sleep(seconds)
    share = (spent() - before) / seconds
    # This shows that the clients were still waiting.
    pusher = Connection(entrances[0].port)
    for first in range(0, len(keys), 100):
        pusher.pipeline([f"RPUSH {key} item" for key in keys[first : first + 100]])
    for waiter in waiters:
        expect_item(waiter)
    return f"{share:.1%}"


def waiters(options: argparse.Namespace) -> None:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    count, seconds = options.waiters, 3 * options.seconds
    idle = ["Processor without waiters", f"With {count:,} on one key", "With each on its own key"]
    print_heading("System", "Data", "From a push to a waiter", "In `SET`s", *idle)
    for system, durability in selected(options, SYSTEMS, DURABILITIES):
        with ExitStack() as stack:
            servers = start(stack, options.commands, system, durability)
            # Only the primary of Valkey takes waiters.
            entrances = servers if system == "Store" else servers[:1]
            cells = wake_up(entrances, seconds)
            for keys in [], ["shared"] * count, [f"own{number}" for number in range(count)]:
                cells.append(idle_cost(servers, entrances, keys, seconds))
            print_row(system, durability, *cells)


def faults(options: argparse.Namespace) -> None:
    enter_own_network()
    print_heading("Library", "Fault", "System", *lost_jobs.COLUMNS)
    kinds = {"Anything": lost_jobs.disturb_for(options.minutes)} if options.minutes else lost_jobs.FAULTS
    for library, fault, system in selected(options, ["BullMQ", "Celery"], kinds, SYSTEMS):
        cells = lost_jobs.measure(library, kinds[fault], system, options.commands, options.backlog)
        print_row(library, fault, system, *cells)


TABLES = {"speed": speed, "waiters": waiters, "faults": faults}


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("table", choices=TABLES)
    choices.add_argument("--only", default="", metavar="REGEX", help="measure only the rows that match")
    choices.add_argument("--backlog", type=int, default=100_000, help="jobs that wait (default: 100000)")
    choices.add_argument("--minutes", type=float, help="in `faults`, cause random ones for this long")
    choices.add_argument("--waiters", type=int, default=10_000, help="idle clients (default: 10000)")
    choices.add_argument("--rounds", type=int, default=3, help="rounds for each row of `speed` (default: 3)")
    choices.add_argument("--seconds", type=float, default=3, help="the length of one run (default: 3)")
    options = choices.parse_args()
    TABLES[options.table](options)


if __name__ == "__main__":
    main()
