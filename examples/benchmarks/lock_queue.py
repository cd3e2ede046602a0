#!/usr/bin/env python3
"""Measures how long a queue of commands takes to pass through one lock, beside `etcdctl lock`.

Build the commands with `cargo build --release --bins` first. The script starts its own servers on 127.0.0.1.
"""

from __future__ import annotations

import subprocess
import time
from contextlib import ExitStack
from statistics import median

from servers import parser, start_etcd, start_store

START_PAUSE = 0.02  # seconds between the starts of two waiters


def drain(lock: list[str], count: int) -> float:
    """Queues the waiters behind a holder. Returns the seconds from its release until the last has exited."""
    with ExitStack() as stack:

        def start(*command: str, stdout: int = subprocess.DEVNULL) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen([*lock, "--", *command], stdout=stdout))
            stack.callback(process.kill)
            return process

        # The holder's command fills the pipe, and ends when the pipe is closed.
        holder = start("sh", "-c", "yes; true", stdout=subprocess.PIPE)
        if not holder.stdout or not holder.stdout.readline():
            raise SystemExit(f"{lock[0]} could not take the lock")
        waiters = []
        for _ in range(count):
            waiters.append(start("true"))
            time.sleep(START_PAUSE)
        time.sleep(2)
        began = time.monotonic()
        holder.stdout.close()
        if failures := sum(waiter.wait() != 0 for waiter in waiters):
            raise SystemExit(f"{failures} waiters of {lock[0]} have failed")
        return time.monotonic() - began


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("waiters", type=int, nargs="*", default=[50, 300], help="(default: 50 300)")
    choices.add_argument("--rounds", type=int, default=3, help="rounds for each row (default: 3)")
    choices.add_argument(
        "--alone", action="store_true", help="leave out etcd, whose waiters need more memory"
    )
    options = choices.parse_args()
    with ExitStack() as stack:
        node = start_store(stack, options.commands, 3, "--data", "data", "--sync", "always")[0]
        locks = {"storelock": [str(options.commands / "storelock"), "-h", node.thrift, "l"]}
        if not options.alone:
            leader = start_etcd(stack, 3)[0]
            locks["etcdctl lock"] = ["etcdctl", "--endpoints", f"127.0.0.1:{leader.port}", "lock", "l"]
        print("| Waiters |" + "".join(f" `{name}` |" for name in locks))
        print("|---" * (1 + len(locks)) + "|")
        for count in options.waiters:
            rounds = [[drain(lock, count) for lock in locks.values()] for _ in range(options.rounds)]
            print(
                f"| {count:,} |" + "".join(f" {median(times):.2f} s |" for times in zip(*rounds)), flush=True
            )


if __name__ == "__main__":
    main()
