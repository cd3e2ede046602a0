"""Compares the throughput of one Python thread against a store and against Redis with two replicas.

The two systems are measured alternately. Each write to Redis is pipelined with `WAIT 2`, so that in both
systems a write is on three nodes after one round trip.

Requires `pip install redis hiredis`. The benchmark writes and deletes the keys benchmark:0 to benchmark:999.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable
from statistics import median

from redis import Redis

from thrifty_p2p import Store

KEYS = [b"benchmark:%d" % number for number in range(1000)]
VALUE = b"v" * 100
Call = Callable[[list[bytes]], object]


def rate(call: Call, batch: int, seconds: float) -> float:
    """Repeats `call` with `batch` keys at a time for `seconds`, and returns the number of keys per second."""
    began, done = time.perf_counter(), 0
    while (passed := time.perf_counter() - began) < seconds:
        first = done % len(KEYS)
        call(KEYS[first : first + batch])
        done += batch
    return done / passed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("store", metavar="STORE_HOST:PORT")
    parser.add_argument("redis", metavar="REDIS_HOST:PORT")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0)
    options = parser.parse_args()
    store, redis = Store(options.store), Redis.from_url(f"redis://{options.redis}")

    def set_and_wait(keys: list[bytes]) -> None:
        pipeline = redis.pipeline(transaction=False).mset(dict.fromkeys(keys, VALUE))
        if pipeline.wait(2, 10_000).execute()[-1] < 2:
            sys.exit("Redis has fewer than two replicas")

    cases: list[tuple[str, int, Call, Call]] = [
        ("get", 1, lambda keys: store.get(keys[0]), lambda keys: redis.get(keys[0])),
        ("put", 1, lambda keys: store.put(keys[0], VALUE), set_and_wait),
        ("get 100", 100, store.get_many, redis.mget),
        ("put 100", 100, lambda keys: store.put_many(dict.fromkeys(keys, VALUE)), set_and_wait),
    ]
    store.put_many(dict.fromkeys(KEYS, VALUE))
    set_and_wait(KEYS)
    print("keys a second     store     Redis  ratio")
    for name, batch, *calls in cases:
        rounds = [[rate(call, batch, options.seconds) for call in calls] for _ in range(options.rounds)]
        ours, theirs = map(median, zip(*rounds))
        print(f"{name:13}{ours:10,.0f}{theirs:10,.0f}{ours / theirs:7.2f}")
    store.delete_many(KEYS)
    redis.delete(*KEYS)


if __name__ == "__main__":
    main()
