"""Runs a command for each task, on many machines, until all tasks are done although machines die.

Each machine has a store node and runs the same line with the same tasks, one a line:

    find /data -name '*.gz' | python work_queue.py sums sha256sum

A task has the key JOB/TASK. No value: it is open. "running WORKER", which expires unless it is renewed:
it is claimed. "done OUTPUT" or "failed STATUS": it is finished. Each step is a conditional write, so a
task is finished once in the store. Its command runs again if a worker dies or hangs before that.

A worker takes the share of its node first, as `locatekeys --mine` prints it, so workers seldom compete.
Then it helps with what is left. It prints the tasks that it has finished, and ends when all are: with 1
if one has failed.
"""

from __future__ import annotations

import argparse
import os
import random
import socket
import subprocess
import sys
import time

from thrifty_p2p import Conflict, Error, Store

CLAIM = f"running {socket.gethostname()}/{os.getpid()}"
MAX_OUTPUT = 1024 * 1024  # bytes that are kept
HELPED = 20  # tasks of others between two looks at the store
PAUSE = 0.5  # seconds, while all tasks that are left are claimed


def run(store: Store[bytes], key: str, command: list[str], lease: float) -> None:
    """Claims a task, runs it and stores its result. Raises `Conflict` if another worker has it."""
    version = store.put(key, CLAIM, ttl=lease, if_version=0)
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            while True:
                try:
                    output, _ = process.communicate(timeout=lease / 3)
                    break
                except subprocess.TimeoutExpired:
                    version = store.put(key, CLAIM, ttl=lease, if_version=version)
        finally:
            process.kill()
    status = process.returncode
    result = b"failed %d" % status if status else b"done " + output[:MAX_OUTPUT].rstrip(b"\n")
    store.put(key, result, if_version=version)


def share(store: Store[bytes], tasks: list[str], node: str | None) -> list[str]:
    """None of them if the worker has no node just now: it can still help."""
    try:
        return store.share_of(tasks, node)
    except Error:
        return []


def work(store: Store[bytes], tasks: list[str], options: argparse.Namespace) -> int:
    """Works until all tasks are finished. Returns how many have failed."""
    failed = 0
    while tasks:
        states = dict(zip(tasks, store.get_many(f"{options.job}/{task}" for task in tasks)))
        failed += sum(state.startswith(b"failed") for state in states.values() if state)
        tasks = [task for task, state in states.items() if state is None or state.startswith(b"running")]
        free = [task for task in tasks if states[task] is None]
        for task in share(store, free, options.of) or random.sample(free, min(len(free), HELPED)):
            try:
                run(store, f"{options.job}/{task}", [*options.command, task], options.lease)
            except Conflict:
                continue
            except Error as e:  # the next look tells what became of it
                print(f"{task}: {e}", file=sys.stderr)
                time.sleep(PAUSE)
                break
            os.write(sys.stdout.fileno(), os.fsencode(f"{task}\n"))
        if tasks and not free:
            time.sleep(PAUSE)
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--of", metavar="HOST:PORT", help="this worker's node; by default that of this host")
    parser.add_argument("--lease", type=float, default=10, help="seconds until a dead worker's claim expires")
    parser.add_argument("job", help="the prefix of the keys")
    parser.add_argument("command", nargs=argparse.PARSER, help="gets the task as its last argument")
    options = parser.parse_args()
    tasks = [os.fsdecode(line) for line in sys.stdin.buffer.read().splitlines() if line]
    try:
        failed = work(Store(), tasks, options)
    except (Error, OSError, ValueError) as e:
        sys.exit(str(e))
    if failed:
        sys.exit(f"{failed} of the tasks failed: delete their keys to run them again")


if __name__ == "__main__":
    main()
