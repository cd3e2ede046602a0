"""Calls several nodes in parallel, so that the timeouts of unresponsive nodes do not add up."""

from __future__ import annotations

from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from ._cancellation import Scope, cancellable

MAX_THREADS = 32
T = TypeVar("T")


def at_each(nodes: Collection[str], call: Callable[[str], T]) -> dict[str, T]:
    """Runs `call` for each node in parallel, and returns the results by node name.

    Raises `RuntimeError` if no thread can be started, for example while Python is exiting.
    """
    threads, scope = ThreadPoolExecutor(MAX_THREADS), Scope()
    try:
        results = threads.map(lambda node: scope.run(lambda: call(node)), nodes)
        return cancellable(lambda: dict(zip(nodes, results)), scope.cancel)
    finally:
        # An interrupted caller must not wait for a node that hangs.
        scope.cancel()
        threads.shutdown(wait=False, cancel_futures=True)
