"""Calls several nodes in parallel, so that the timeouts of unresponsive nodes do not add up."""

from __future__ import annotations

from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

MAX_THREADS = 32
T = TypeVar("T")


def at_each(nodes: Collection[str], call: Callable[[str], T]) -> dict[str, T]:
    """Runs `call` for each node in parallel, and returns the results by node name.

    Raises `RuntimeError` if no thread can be started, for example while Python is exiting.
    """
    with ThreadPoolExecutor(MAX_THREADS) as threads:
        return dict(zip(nodes, threads.map(call, nodes)))
