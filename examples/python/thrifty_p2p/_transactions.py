"""Makes the calls that read or write several keys at one instant."""

from __future__ import annotations

from thrift.Thrift import TApplicationException

from ._connection import MAX_VALUE, Connection, is_unknown_method
from ._router import Router, size_of
from .gen.diststore import ttypes

OVERHEAD = 40  # the bytes that each key takes in a message, in addition to its name and its value
UNSUPPORTED = "transactions on several keys are not supported while the cluster has legacy nodes"


def read(router: Router, keys: list[bytes]) -> list[ttypes.ReadResult]:
    """Returns what these keys have held at one instant."""
    if not keys:
        return []

    def fetch(node: Connection) -> list[ttypes.ReadResult]:
        try:
            return list(node.stub.fetch_atomically(keys))
        except TApplicationException as e:
            if is_unknown_method(e):
                raise ttypes.Refused(UNSUPPORTED, ttypes.RefusalKind.UNSUPPORTED) from None
            raise

    return router.ask(keys[0], fetch, _checked_size(list(map(len, keys))))


def write(router: Router, comparisons: list[ttypes.Comparison], writes: list[ttypes.Write]) -> bytes | None:
    """Makes all writes if all comparisons hold. Otherwise returns the key of a comparison that does not."""
    _checked_size([len(it.key) + len(it.value or b"") for it in [*comparisons, *writes]])
    # The router takes this for the write that it retries. It chooses the id, the node and the timeout.
    largest = max(writes, key=size_of, default=ttypes.Write(b""))
    carrier = ttypes.Write(largest.key, largest.value)
    differing: bytes | None = None

    def send(node: Connection, _: list[ttypes.Write]) -> list[ttypes.WriteResult]:
        nonlocal differing
        try:
            result = node.stub.write_atomically(comparisons, writes, carrier.id)
        except ttypes.Refused as e:
            if e.kind != ttypes.RefusalKind.OUTCOME_UNKNOWN:
                raise
            return [ttypes.WriteResult(0, refused=e.reason, refusal_kind=e.kind)]
        differing = result.key if result.differs else None
        return [ttypes.WriteResult(0)]

    router.write([carrier], send)
    return differing


def _checked_size(sizes: list[int]) -> int:
    """A node closes the connection when a message is too large, which would look like a node failure."""
    total = sum(sizes) + OVERHEAD * len(sizes)
    if total > MAX_VALUE:
        raise ValueError(f"the transaction has {total} bytes, but the limit is {MAX_VALUE} bytes")
    return total
