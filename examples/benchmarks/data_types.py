#!/usr/bin/env python3
"""Measures hashes, sets and sorted sets on three nodes, beside Valkey with two replicas.

Build the commands with `cargo build --release --bins` first. The script starts its own servers on 127.0.0.1.
"""

from __future__ import annotations

import csv
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial
from statistics import median

from busy_key import LIMITER
from servers import Server, parser, resident_bytes, start_redis, start_store, tool

NOW = "local time = redis.call('time') local now = time[1] * 1000000 + time[2] "

# Both limiters admit every request, so that each call is a write.
TOKEN_BUCKET = (
    NOW
    + """local old = redis.call('hmget', KEYS[1], 'tokens', 'at')
    local tokens = math.min(100, (old[1] or 100) + now - (old[2] or now))
    redis.call('hset', KEYS[1], 'tokens', tokens - 1, 'at', now)
    return redis.call('expire', KEYS[1], 600)"""
)
SLIDING_WINDOW = (
    NOW
    + """redis.call('zremrangebyrank', KEYS[1], 0, -100)
    if redis.call('zcard', KEYS[1]) < 100 then redis.call('zadd', KEYS[1], now, now) end
    return redis.call('expire', KEYS[1], 600)"""
)


def encoded(commands: Iterable[str]) -> bytes:
    def request(words: list[str]) -> str:
        return f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)

    return "".join(request(command.split()) for command in commands).encode()


def load(server: Server, requests: bytes) -> float:
    """Sends one pipeline, and returns its duration in seconds."""
    began = time.monotonic()
    pipe = [tool("cli"), "-h", "127.0.0.1", "-p", str(server.port), "--pipe"]
    subprocess.run(pipe, input=requests, check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - began


def rate(server: Server, command: str, keys: int, requests: int = 100_000, connections: int = 50) -> float:
    """Returns the commands per second. Each `#` stands for a random number below `keys`, with 12 digits."""
    options = ["-h", "127.0.0.1", "-p", str(server.port), "--csv", "-r", str(keys), "-n", str(requests)]
    options += ["-c", str(connections), *command.replace("#", "__rand_int__").split()]
    output = subprocess.check_output([tool("benchmark"), *options], text=True)
    return float(next(csv.DictReader(output.splitlines()))["rps"])


def limiter(script: str, keys: int, server: Server) -> float:
    def run(source: str, prefix: str) -> float:
        cli = [tool("cli"), "-h", "127.0.0.1", "-p", str(server.port), "script", "load", source]
        return rate(server, f"evalsha {subprocess.check_output(cli, text=True)} 1 {prefix}#", keys)

    if script == SLIDING_WINDOW:
        entries = " ".join(f"{number} {number:016}" for number in range(100))
        load(server, encoded(f"zadd limit{key:012} {entries}" for key in range(keys)))
    return run(script, "limit") / run(LIMITER, "counter")


def lookup(add: str, read: str, server: Server) -> float:
    load(server, encoded(["set string 1", *(add.replace("#", f"{number:012}") for number in range(10_000))]))
    return rate(server, read, 10_000) / rate(server, "get string", 1)


def fill(members: int, per_command: int, server: Server) -> float:
    names = [f"{number:09}" for number in range(members)]
    parts = (names[first : first + per_command] for first in range(0, members, per_command))
    return load(server, encoded(f"sadd k {' '.join(part)}" for part in parts))


def memory(server: Server) -> float:
    fields = "name user{0} age 42 city Paris plan basic visits {0}"
    load(server, encoded(f"hset user:{number} {fields.format(number)}" for number in range(1_000_000)))
    # The store remembers the results of its writes for 30 seconds.
    time.sleep(35)
    return resident_bytes(server.process.pid) / 1e6


ROWS: dict[str, Callable[[Server], float]] = {
    "Token bucket ÷ counter, one key": partial(limiter, TOKEN_BUCKET, 1),
    "Token bucket ÷ counter, 10,000 keys": partial(limiter, TOKEN_BUCKET, 10_000),
    "Sliding window ÷ counter, one key": partial(limiter, SLIDING_WINDOW, 1),
    "Sliding window ÷ counter, 10,000 keys": partial(limiter, SLIDING_WINDOW, 10_000),
    "`HGET` ÷ `GET`": partial(lookup, "hset k # 1", "hget k #"),
    "`SISMEMBER` ÷ `GET`": partial(lookup, "sadd k #", "sismember k #"),
    "`ZSCORE` ÷ `GET`": partial(lookup, "zadd k #.5 #", "zscore k #"),
    **{
        f"Seconds to add {members:,} members in one {way}": partial(fill, members, per_command)
        for way, per_command in [("pipeline", 1), ("command", 1_000_000)]
        for members in [100_000, 1_000_000]
    },
    "MB for a million hashes of five fields": memory,
}


def main() -> None:
    choices = parser(__doc__)
    choices.add_argument("--rounds", type=int, default=3, help="rounds for each row (default: 3)")
    choices.add_argument("--only", default="", metavar="TEXT", help="measure only the rows with this text")
    options = choices.parse_args()
    print("| Measurement | Store | Valkey |\n|---|---|---|")
    for name, measure in ROWS.items():
        if options.only not in name:
            continue
        ours, theirs = [], []
        for _ in range(options.rounds):
            with ExitStack() as stack:
                ours.append(measure(start_store(stack, options.commands, 3)[0]))
            with ExitStack() as stack:
                theirs.append(measure(start_redis(stack, 3)[0]))
        cells = [f"{figure:,.{2 if figure < 10 else 0}f}" for figure in map(median, [ours, theirs])]
        print(f"| {name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
