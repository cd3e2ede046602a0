#!/usr/bin/env python3
"""Measures how the cost of a write depends on the size of its collection, beside Valkey with two replicas.

Build the commands with `cargo build --release --bins` first. The script starts its own servers on 127.0.0.1.
The bytes on the network are those of the whole loopback interface, so nothing else may use it.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median, quantiles

from data_types import encoded, load
from servers import Connection, Server, parser, resident_bytes, start_redis, start_store

SMALL, LARGE = 100, 1_000_000

# The command that fills each key, and its arguments for one item.
FILLS = {
    "list": ("RPUSH", "{name}"),
    "hash": ("HSET", "{name} {number}"),
    "set": ("SADD", "{name}"),
    "zset": ("ZADD", "{number} {name}"),
}

# The key of each write, the write, and the command that restores the size.
WRITES = {
    "RPUSH": ("list", "RPUSH {key} {name}", "LPOP {key}"),
    "LPOP": ("list", "LPOP {key}", "RPUSH {key} {name}"),
    "HSET": ("hash", "HSET {key} {name} {number}", ""),
    "SADD": ("set", "SADD {key} {name}{number}", "SREM {key} {name}{number}"),
    "ZINCRBY": ("zset", "ZINCRBY {key} {number} {name}", ""),
}

# The same for a stream, all of whose entries are pending at first.
APPEND = "XADD {key} MAXLEN {count} * name {name}"
STREAM_WRITES = {
    "XACK": ("stream", "XACK {key} g {id}", "XCLAIM {key} g c 0 {id} FORCE JUSTID"),
    "XREADGROUP": ("stream", "XREADGROUP GROUP g c COUNT 1 NOACK STREAMS {key} >", APPEND),
    "XADD": ("stream", APPEND, ""),
}

SYSTEMS = ["Store", "Store, `--data`", "Valkey", "Valkey, synced"]


@contextmanager
def running(system: str, commands: Path) -> Iterator[list[Server]]:
    with ExitStack() as stack:
        if system.startswith("Store"):
            yield start_store(stack, commands, 3, *(["--data", "data"] if "data" in system else []))
        else:
            synced = ["--appendonly", "yes", "--appendfsync", "always"]
            yield start_redis(stack, 3, *(synced if "synced" in system else []))


def name_of(index: int) -> str:
    return f"item:{index:011}"


def fill(server: Server, kind: str, count: int) -> None:
    command, item = FILLS[kind]
    items = [item.format(name=name_of(index), number=random.randrange(10**6)) for index in range(count)]
    parts = (" ".join(items[first : first + 1000]) for first in range(0, count, 1000))
    load(server, encoded(f"{command} {kind}{count} {part}" for part in parts))


def fill_stream(server: Server, count: int) -> None:
    key = f"stream{count}"
    commands = [f"XADD {key} {index + 1} name {name_of(index)}" for index in range(count)]
    commands.append(f"XGROUP CREATE {key} g 0")
    commands += [f"XREADGROUP GROUP g c COUNT 100 STREAMS {key} >"] * (count // 100)
    load(server, encoded(commands))


def expect_success(connection: Connection, command: str) -> None:
    reply = connection.receive()
    if reply is None or reply.startswith("-"):
        raise SystemExit(f"{command} has failed: {reply}")
    for _ in range(int(reply[1:]) if reply.startswith("*") else 0):
        expect_success(connection, command)


def step(connections: list[Connection], commands: list[str]) -> float:
    """Sends one command on each connection, and returns the time until the last reply."""
    began = time.perf_counter()
    for connection, command in zip(connections, commands, strict=True):
        connection.send([command])
    for connection in connections:
        expect_success(connection, commands[0])
    return time.perf_counter() - began


def draw(key: str, count: int) -> dict[str, object]:
    index, number = random.randrange(count), random.randrange(10**6)
    return {"key": key, "count": count, "name": name_of(index), "id": index + 1, "number": number}


def write(server: Server, name: str, count: int, clients: int, seconds: float) -> tuple[int, float]:
    """Keeps changing a collection of `count` items. Returns the number of writes, and their rate."""
    kind, change, restore = (WRITES | STREAM_WRITES)[name]
    key, connections = f"{kind}{count}", [Connection(server.port) for _ in range(clients)]
    end, writes, spent = time.monotonic() + seconds, 0, 0.0
    while time.monotonic() < end:
        drawn = [draw(key, count) for _ in connections]
        spent += step(connections, [change.format_map(words) for words in drawn])
        if restore:
            step(connections, [restore.format_map(words) for words in drawn])
        writes += clients
    return writes, writes / spent


def ratio(server: Server, name: str, clients: int, seconds: float) -> float:
    def rate(count: int) -> float:
        return write(server, name, count, clients, seconds)[1]

    return median(rate(LARGE) / rate(SMALL) for _ in range(3))


def bystander(server: Server, count: int, seconds: float) -> float:
    """Returns the 99th percentile of writes to other keys while a sorted set is changed, in milliseconds."""
    writer = threading.Thread(target=write, args=(server, "ZINCRBY", count, 10, seconds))
    writer.start()
    connections, times = [Connection(server.port)], []
    while writer.is_alive():
        times.append(step(connections, [f"SET other{random.randrange(1000)} value"]))
    return quantiles(times, n=100)[98] * 1000


def ratios(server: Server, names: Iterable[str], seconds: float) -> dict[str, str]:
    cells = {}
    for name in names:
        both = [f"{ratio(server, name, clients, seconds):.2f}" for clients in [1, 50]]
        cells[f"`{name}`, 1; 50 connections"] = "; ".join(both)
    return cells


def streams(servers: list[Server], seconds: float) -> dict[str, str]:
    fill_stream(servers[0], SMALL)
    fill_stream(servers[0], LARGE)
    return ratios(servers[0], STREAM_WRITES, seconds)


def rates(servers: list[Server], seconds: float) -> dict[str, str]:
    first = servers[0]
    for kind in FILLS:
        fill(first, kind, SMALL)
        fill(first, kind, LARGE)
    cells = ratios(first, WRITES, seconds)
    delays = [bystander(first, LARGE, 3 * seconds) / bystander(first, SMALL, 3 * seconds) for _ in range(3)]
    return {**cells, "99th percentile of other keys": f"{median(delays):.2f}"}


def traffic(servers: list[Server]) -> list[int]:
    """Returns the bytes so far on the network, and on the disk of each server."""
    disks = [Path(f"/proc/{server.process.pid}/io").read_text() for server in servers]
    loopback = Path("/proc/net/dev").read_text().partition("lo:")[2]
    written = [disk.partition("\nwrite_bytes:")[2] for disk in disks]
    return [int(text.split()[0]) for text in [loopback, *written]]


def curve(servers: list[Server], seconds: float) -> dict[str, str]:
    cells = {}
    for count in [SMALL, 400, 10_000, LARGE]:
        fill(servers[0], "zset", count)
        time.sleep(2)
        before = traffic(servers)
        writes, alone = write(servers[0], "ZINCRBY", count, 1, 3 * seconds)
        network, *disks = ((new - old) / writes for old, new in zip(before, traffic(servers), strict=True))
        _, together = write(servers[0], "ZINCRBY", count, 50, 3 * seconds)
        sizes = f"{network / 1000:.1f} kB" + (f", {max(disks) / 1000:.1f} kB" if any(disks) else "")
        cells[f"{count:,} members"] = f"{alone:,.0f}; {together:,.0f} ({sizes})"
    return cells


def memory(servers: list[Server], seconds: float) -> dict[str, str]:
    def resident() -> int:
        time.sleep(8 * seconds)
        return max(resident_bytes(server.process.pid) for server in servers)

    cells, before = {}, resident()
    for kind in FILLS:
        fill(servers[0], kind, LARGE)
        after = resident()
        cells[f"MB for a {kind}"], before = f"{(after - before) / 1e6:.0f}", after
    return cells


TABLES: dict[str, Callable[[list[Server], float], dict[str, str]]] = {
    "rates": rates,
    "streams": streams,
    "curve": curve,
    "memory": memory,
}


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("table", choices=TABLES)
    choices.add_argument("--seconds", type=float, default=0.5, help="the length of one run (default: 0.5)")
    choices.add_argument("--only", default="", metavar="TEXT", help="measure only the systems with this text")
    options = choices.parse_args()
    columns = {}
    for system in SYSTEMS:
        if options.only in system:
            with running(system, options.commands) as servers:
                columns[system] = TABLES[options.table](servers, options.seconds)
    print(f"| | {' | '.join(columns)} |\n|---|{'---|' * len(columns)}")
    for row in next(iter(columns.values()), {}):
        print(f"| {row} | {' | '.join(cells[row] for cells in columns.values())} |")


if __name__ == "__main__":
    main()
