#!/usr/bin/env python3
"""Compares one store node with Valkey or Redis on many keys: loading, memory and listing.

Build the commands with `cargo build --release --bins` first. The script needs Linux, because it reads /proc.
It starts its own servers on 127.0.0.1, one after the other, and prints a Markdown table.
"""

import argparse
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from servers import free_port, parser, processor_seconds, resident_bytes, tool

VALUE = b"v" * 100
# Memory is measured this many seconds after the last write, because a node caches results for 30 seconds.
REST = 35
Column = dict[str, str]


def key(number: int) -> str:
    """Returns a key of 16 bytes."""
    return f"key:{number:012}"


def seconds_of(command: list[str], source: Path | None = None) -> float:
    """Runs a command with `source` as its input, and returns how long it took."""
    with open(source or os.devnull, "rb") as lines:
        began = time.monotonic()
        subprocess.run(command, stdin=lines, stdout=subprocess.DEVNULL, check=True)
        return time.monotonic() - began


def seconds_to_first_line(command: list[str]) -> float:
    """Returns the time that `command | head -1` takes."""
    began = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
    return time.monotonic() - began


@contextmanager
def server(command: list[str], probe: list[str]) -> Iterator[int]:
    """Starts a server, waits until the command `probe` succeeds, and yields the server's process id."""
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            deadline = time.monotonic() + 30
            while subprocess.run(probe, capture_output=True).returncode != 0:
                if process.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"the server did not start: {' '.join(command)}")
                time.sleep(0.1)
            yield process.pid
        finally:
            process.kill()


def resident(pid: int) -> str:
    return f"{resident_bytes(pid) / 1e6:.0f} MB"


def measure_loads(pid: int, command: list[str], source: Path, overwrites: int) -> Column:
    """Loads and overwrites the keys, and measures the first load and the server's memory."""
    before = processor_seconds(pid)
    column = {"Loading": f"{seconds_of(command, source):.1f} s"}
    column["Processor time of the server for it"] = f"{processor_seconds(pid) - before:.1f} s"
    time.sleep(REST)
    column["Resident memory at rest"] = resident(pid)
    if overwrites:
        for _ in range(overwrites):
            seconds_of(command, source)
        time.sleep(REST)
        column[f"The same after overwriting all keys {overwrites} times"] = resident(pid)
    return column


def measure_store(options: argparse.Namespace, scratch: Path, more: list[str]) -> Column:
    port = free_port()

    def command(name: str, *arguments: str) -> list[str]:
        return [str(options.commands / name), "-h", f"127.0.0.1:{port}", *arguments]

    start = [str(options.commands / "storeserver"), "--bootstrap", "--replicas=1", f"--port={port}", *more]
    with server([*start, "--bind=127.0.0.1"], command("storestatus")) as pid:
        column = measure_loads(pid, command("storeload", "-"), scratch / "pairs.tsv", options.overwrites)
        middle = key(options.keys // 2)
        for row, prefix in [("Ten keys by prefix", middle[:-1]), ("100 keys by prefix", middle[:-2])]:
            times = sorted(seconds_of(command("storelist", prefix)) for _ in range(5))
            column[row] = f"{times[2] * 1000:.1f} ms"
        column["The first key of a listing"] = f"{seconds_to_first_line(command('storelist')) * 1000:.0f} ms"
        column["Listing all keys"] = f"{seconds_of(command('storelist')):.1f} s"
        return column


def measure_peer(options: argparse.Namespace, scratch: Path) -> Column:
    port = str(free_port())
    client = [tool("cli"), "-h", "127.0.0.1", "-p", port]
    start = [tool("server"), "--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", str(scratch)]
    with server(start, [*client, "ping"]) as pid:
        column = measure_loads(pid, [*client, "--pipe"], scratch / "pairs.resp", options.overwrites)
        middle = key(options.keys // 2)
        for row, prefix in [("Ten keys by prefix", middle[:-1]), ("100 keys by prefix", middle[:-2])]:
            column[row] = f"{seconds_of([*client, 'keys', prefix + '*']) * 1000:.1f} ms"
        column["Listing all keys"] = f"{seconds_of([*client, 'keys', '*']):.1f} s"
        return column


def write_input(scratch: Path, count: int) -> None:
    with open(scratch / "pairs.tsv", "wb") as tsv, open(scratch / "pairs.resp", "wb") as resp:
        for number in range(count):
            pair = (key(number).encode(), VALUE)
            tsv.write(b"%s\t%s\n" % pair)
            resp.write(b"*3\r\n$3\r\nSET\r\n$16\r\n%s\r\n$100\r\n%s\r\n" % pair)


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("--keys", type=int, default=1_000_000, help="number of keys (default: a million)")
    choices.add_argument("--overwrites", type=int, default=3, help="number of further loads (default: 3)")
    options = choices.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        scratch = Path(directory)
        write_input(scratch, options.keys)
        columns = {
            "Store": measure_store(options, scratch, []),
            "Store with `--data`": measure_store(options, scratch, [f"--data={scratch / 'data'}"]),
            Path(tool("server")).name: measure_peer(options, scratch),
        }
    print(f"| {options.keys:,} keys | {' | '.join(columns)} |")
    print("|---" * (len(columns) + 1) + "|")
    for row in columns["Store"]:
        print(f"| {row} | {' | '.join(column.get(row, '') for column in columns.values())} |")


if __name__ == "__main__":
    main()
