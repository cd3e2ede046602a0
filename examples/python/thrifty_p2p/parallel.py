"""Several calls at the same time, so that nodes that hang are waited for once."""

from __future__ import annotations

from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

MAX_THREADS = 32
T = TypeVar("T")


def at_each(nodes: Collection[str], call: Callable[[str], T]) -> dict[str, T]:
    """The result for each node. Raises `RuntimeError` if no thread can be started, as when Python exits."""
    with ThreadPoolExecutor(MAX_THREADS) as threads:
        return dict(zip(nodes, threads.map(call, nodes)))
