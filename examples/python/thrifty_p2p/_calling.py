"""`calling`, with which a node and the clients of its service call another node."""

from __future__ import annotations

from typing import Any

from ._connection import Connection
from ._tls import context_of_environment
from .address import parse, source_for

TIMEOUT = 1.0  # the timeout for a call to another node, in seconds


# `contextmanager` would not do: it assigns to the exceptions that pass through, and Thrift's are immutable.
class calling:
    """Connects to the node `name` for a `with` block, and gives the block a Thrift client.

    To call the methods of your own service, pass its generated `Client` class as `client`. A call raises one
    of the exceptions in `FAILURES` if it fails, or if the node is silent for `timeout` seconds. It is not
    retried. Keep the block short, because a legacy node serves only one connection at a time.
    """

    _advertised = "127.0.0.1"  # the address of this process's latest node, by which the members recognize it

    def __init__(self, name: str, client: type | None = None, *, timeout: float = TIMEOUT) -> None:
        self._name = name if ":" in name else parse(name)
        self._client, self._timeout = client, timeout

    def __enter__(self) -> Any:
        tls = context_of_environment()
        source = None if tls else source_for(self._name, calling._advertised)
        self._connection = Connection(self._name, tls, self._timeout, source=source)
        return self._client(self._connection.protocol) if self._client else self._connection.stub

    def __exit__(self, *_: object) -> None:
        self._connection.close()
