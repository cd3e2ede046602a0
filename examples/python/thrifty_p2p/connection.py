"""A Thrift connection to one node, and the error messages for the ways in which it can fail."""

from __future__ import annotations

import socket
import ssl
import time
import weakref

from thrift.protocol.TBinaryProtocol import TBinaryProtocolAccelerated
from thrift.protocol.TProtocol import TProtocolException
from thrift.Thrift import TApplicationException
from thrift.transport.TTransport import TBufferedTransport, TTransportException

from .address import split
from .gen.diststore import Store

CONNECT_TIMEOUT = 1.0  # in seconds, like all durations in this module
CLOCK_AGE = 30.0  # how long a reading of a node's clock is used before the node is asked again
MAX_VALUE = 16 * 1024 * 1024
BUFFER = 64 * 1024

FAILURES = (TTransportException, TApplicationException, TProtocolException, OSError, UnicodeError)

# This clock keeps running while the machine is suspended, as the nodes' clocks do. On Linux,
# `time.monotonic` stops during a suspend.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


def now() -> float:
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)


class CallFailed(Exception):
    """A call to one node failed. If `is_final` is true, retrying on that node would fail in the same way."""

    def __init__(self, reason: str, is_final: bool = False) -> None:
        super().__init__(reason)
        self.is_final = is_final

    @staticmethod
    def of(node: str, cause: Exception) -> CallFailed:
        """Converts one of the exceptions in `FAILURES` into a `CallFailed` that explains it."""
        if isinstance(cause, ConnectionRefusedError):
            return CallFailed(f"nothing listens at {node}", True)
        if isinstance(cause, (socket.gaierror, UnicodeError)):
            return CallFailed(f"cannot resolve {node}: {cause}", True)
        if isinstance(cause, socket.timeout):
            return CallFailed(f"{node} did not answer in time")
        if isinstance(cause, ssl.SSLError) and not isinstance(cause, ssl.SSLEOFError):
            return CallFailed(f"cannot establish a trusted TLS connection to {node}: {cause}", True)
        if isinstance(cause, TProtocolException):
            hint = (
                "check that this is the node's --port, and not its --http port or another service's port; "
                "if the node uses TLS, pass tls=Tls(cert, key, ca) or set THRIFTY_TLS_CERT, THRIFTY_TLS_KEY "
                "and THRIFTY_TLS_CA"
            )
            return CallFailed(f"{node} did not answer with a Thrift message: {hint}", True)
        if is_unknown_method(cause):
            return CallFailed(f"{node} is a different kind of node and lacks this method: {cause}", True)
        return CallFailed(f"the call to {node} failed: {cause}")


def is_unknown_method(error: BaseException | None) -> bool:
    return isinstance(error, TApplicationException) and error.type == TApplicationException.UNKNOWN_METHOD


class Stream:
    """Adapts a socket to the interface that Thrift's buffered transport needs.

    Thrift's own socket classes are not used, because they log failures and hide the causes.
    """

    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        self.write = connected.sendall
        weakref.finalize(self, connected.close)

    def read(self, size: int) -> bytes:
        data = self.socket.recv(min(size, BUFFER))
        if not data:
            raise ConnectionResetError("the connection was closed")
        return data

    def readAll(self, size: int) -> bytes:
        parts = []
        while size > 0:
            parts.append(self.read(size))
            size -= len(parts[-1])
        return b"".join(parts)

    def flush(self) -> None:
        """Does nothing, because `write` sends all data immediately."""


class Connection:
    """A connection to the node `name`. Only one thread may use it at a time.

    When the connection fails, its methods raise one of the exceptions in `FAILURES`.
    """

    def __init__(self, name: str, tls: ssl.SSLContext | None, timeout: float) -> None:
        host, port = split(name)
        plain = socket.create_connection((host, port), min(timeout, CONNECT_TIMEOUT))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.settimeout(timeout)
        try:
            self._socket = tls.wrap_socket(plain, server_hostname=host) if tls else plain
        except (ssl.SSLEOFError, ConnectionError) as e:
            reason = "the node closed the connection during the handshake; it may be running without TLS"
            raise ssl.SSLError(ssl.SSL_ERROR_EOF, reason) from e
        transport = TBufferedTransport(Stream(self._socket), BUFFER)
        protocol = TBinaryProtocolAccelerated(transport, strictRead=True, string_length_limit=MAX_VALUE)
        self.name = name
        self.stub = Store.Client(protocol)
        self.used_at = now()
        self.is_reusable = True  # false for a legacy node, which serves only one connection at a time
        self._clock, self._clock_at = 0, float("-inf")

    def set_timeout(self, timeout: float) -> None:
        if timeout != self._socket.gettimeout():
            self._socket.settimeout(timeout)

    def by_its_clock(self, moment: float) -> int:
        """Converts a time from `now()` to the store node's clock, in milliseconds.

        The result may be slightly early, but it is never late.
        """
        if now() - self._clock_at > CLOCK_AGE:
            self._clock, self._clock_at = self.stub.write_as_primary([], 0).clock, now()
        return self._clock + int((moment - self._clock_at) * 1000) - 1

    def close(self) -> None:
        """Closes the socket without sending anything, so a forked child does not disturb its parent."""
        self._socket.close()
