"""Runs a command once per task, spread over many machines, and finishes all tasks even if machines fail.

Each machine runs a store node and the same command line. Every worker reads the same list of tasks from
stdin, one task per line:

    find /data -name '*.gz' | python work_queue.py sums sha256sum

The state of a task is stored under the key JOB/TASK:

    no value                        The task has not been claimed.
    "running WORKER"                A worker has claimed the task. The claim expires unless it is renewed.
    "done OUTPUT", "failed STATUS"  The task is finished.

Every change of state is a conditional write, so only one result is stored for each task. The command itself
may run more than once, if a worker dies or hangs before it has stored the result.

A worker starts with the tasks that its own node owns (the tasks that `locatekeys --mine` prints), so workers
rarely compete for a task. Then it helps with the remaining tasks. It prints each task that it finishes, and
exits when all tasks are finished. The exit status is 1 if any task failed.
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
MAX_OUTPUT = 1024 * 1024  # how many bytes of a command's output are stored
HELPED = 20  # how many tasks of other nodes a worker tries before it rereads the task states
PAUSE = 0.5  # how many seconds to wait when all remaining tasks are claimed


def run(store: Store[bytes], key: str, command: list[str], lease: float) -> None:
    """Claims a task, runs it and stores its result. Raises `Conflict` if another worker holds the claim."""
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
    """Returns the tasks that this worker's node owns.

    Returns an empty list if the node is unavailable, so that the worker can still help with other tasks.
    """
    try:
        return store.share_of(tasks, node)
    except Error:
        return []


def work(store: Store[bytes], tasks: list[str], options: argparse.Namespace) -> int:
    """Runs tasks until all of them are finished, and returns the number of failed tasks."""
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
            except Error as e:  # the next round rereads the task's state from the store
                print(f"{task}: {e}", file=sys.stderr)
                time.sleep(PAUSE)
                break
            os.write(sys.stdout.fileno(), os.fsencode(f"{task}\n"))
        if tasks and not free:
            time.sleep(PAUSE)
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--of", metavar="HOST:PORT", help="this worker's node (default: a node on this host)")
    parser.add_argument("--lease", type=float, default=10, help="seconds until a dead worker's claim expires")
    parser.add_argument("job", help="name of the job, which is used as the prefix of its keys")
    parser.add_argument(
        "command", nargs=argparse.PARSER, help="command to run, with the task added as its last argument"
    )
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
