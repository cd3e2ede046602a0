#!/usr/bin/env python3
"""Counts the acknowledged writes that Redis with replicas and the store lose when a server is killed."""

from __future__ import annotations

import re
import signal
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

from servers import Connection, Server, parser, start_redis, start_store, tool

WRITERS = 8
PIPELINE = 16
VALUE = "x" * 1000


def write(port: int, prefix: str, acknowledged: list[str], stop: threading.Event) -> None:
    """Writes new keys until it is stopped or the connection breaks."""
    with suppress(OSError):
        connection = Connection(port)
        for first in count(0, PIPELINE):
            keys = [f"{prefix}:{number}" for number in range(first, first + PIPELINE)]
            connection.send([f"SET {key} {VALUE}" for key in keys])
            for key in keys:
                if connection.receive() == "+OK":
                    acknowledged.append(key)
            if stop.is_set():
                return


def write_during(server: Server, acknowledged: list[str], action: Callable[[], None]) -> None:
    stop = threading.Event()
    writers = [
        threading.Thread(target=write, args=(server.port, f"{server.port}:{number}", acknowledged, stop))
        for number in range(WRITERS)
    ]
    for writer in writers:
        writer.start()
    try:
        action()
    finally:
        stop.set()
        for writer in writers:
            writer.join()


def promote(replicas: list[Server]) -> Server:
    """Does what Sentinel would: makes the replica that has the most data the new primary."""

    def offset(replica: Server) -> int:
        found = re.search(r"master_repl_offset:(\d+)", Connection(replica.port).call("INFO") or "")
        return int(found[1]) if found else 0

    # The replicas first apply what they have already received.
    time.sleep(1)
    other, best = sorted(replicas, key=offset)
    Connection(best.port).call("REPLICAOF NO ONE")
    Connection(other.port).call(f"REPLICAOF 127.0.0.1 {best.port}")
    return best


def measure(
    name: str, servers: list[Server], stall: float, replace: Callable[[list[Server]], Server]
) -> None:
    first, *others = servers

    def kill_later() -> None:
        time.sleep(2)
        if stall:
            for other in others:
                other.process.send_signal(signal.SIGSTOP)
            time.sleep(stall)
        first.process.kill()
        for other in others:
            other.process.send_signal(signal.SIGCONT)

    acknowledged: list[str] = []
    write_during(first, acknowledged, kill_later)
    successor = replace(others)
    write_during(successor, acknowledged, lambda: time.sleep(1))
    connection, lost = Connection(successor.port), 0
    for start in range(0, len(acknowledged), 500):
        for reply in connection.pipeline([f"GET {key}" for key in acknowledged[start : start + 500]]):
            if reply not in (VALUE, None):
                raise SystemExit(f"{name}: cannot read a key: {reply}")
            lost += reply is None
    print(f"{name}: {len(acknowledged):,} writes acknowledged, {lost:,} of them lost", flush=True)


def main() -> None:
    options = parser(__doc__)
    options.add_argument("--stall", type=float, default=0, help="seconds for which the other servers pause")
    arguments = options.parse_args()
    with ExitStack() as stack:
        measure(Path(tool("server")).name, start_redis(stack, 3), arguments.stall, promote)
    with ExitStack() as stack:
        nodes = start_store(stack, arguments.commands, 3)
        measure("storeserver", nodes, arguments.stall, lambda others: others[0])


if __name__ == "__main__":
    main()
