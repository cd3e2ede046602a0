"""`Connection`: a socket to one process, and what its failures mean."""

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

CONNECT_TIMEOUT = 1.0  # seconds, like all times
CLOCK_AGE = 30.0  # after which the clock of a node is asked for again
MAX_VALUE = 16 * 1024 * 1024
BUFFER = 64 * 1024

FAILURES = (TTransportException, TApplicationException, TProtocolException, OSError, UnicodeError)

# Goes on while a laptop sleeps, as the clocks of the nodes do. Linux's `time.monotonic` stands still.
_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))


def now() -> float:
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)


class CallFailed(Exception):
    """One node gave no result. If that `is_final`, another attempt there would end the same way."""

    def __init__(self, reason: str, is_final: bool = False) -> None:
        super().__init__(reason)
        self.is_final = is_final

    @staticmethod
    def of(node: str, cause: Exception) -> CallFailed:
        """What one of `FAILURES` means."""
        if isinstance(cause, ConnectionRefusedError):
            return CallFailed(f"nothing listens at {node}", True)
        if isinstance(cause, (socket.gaierror, UnicodeError)):
            return CallFailed(f"cannot resolve {node}: {cause}", True)
        if isinstance(cause, socket.timeout):
            return CallFailed(f"{node} does not answer in time")
        if isinstance(cause, ssl.SSLError) and not isinstance(cause, ssl.SSLEOFError):
            return CallFailed(f"no trust between {node} and this program: {cause}", True)
        if isinstance(cause, TProtocolException):
            hint = (
                "check that this is the node's --port, not its --http port or another program's; "
                "if it has TLS, give tls=Tls(cert, key, ca) or set THRIFTY_TLS_CERT, _KEY and _CA"
            )
            return CallFailed(f"{node} does not answer in Thrift: {hint}", True)
        if is_unknown_method(cause):
            return CallFailed(f"{node} is a node of another kind: {cause}", True)
        return CallFailed(f"the call to {node} failed: {cause}")


def is_unknown_method(error: BaseException | None) -> bool:
    return isinstance(error, TApplicationException) and error.type == TApplicationException.UNKNOWN_METHOD


class Stream:
    """A socket as Thrift's buffer needs it. Thrift's own sockets log failures and hide their causes."""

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
        """`write` has sent everything."""


class Connection:
    """A connection to the node `name`, for one thread at a time. Its methods raise one of `FAILURES`."""

    def __init__(self, name: str, tls: ssl.SSLContext | None, timeout: float) -> None:
        host, port = split(name)
        plain = socket.create_connection((host, port), min(timeout, CONNECT_TIMEOUT))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.settimeout(timeout)
        try:
            self._socket = tls.wrap_socket(plain, server_hostname=host) if tls else plain
        except (ssl.SSLEOFError, ConnectionError) as e:
            raise ssl.SSLError(ssl.SSL_ERROR_EOF, "it ends the handshake, as a node without TLS does") from e
        transport = TBufferedTransport(Stream(self._socket), BUFFER)
        protocol = TBinaryProtocolAccelerated(transport, strictRead=True, string_length_limit=MAX_VALUE)
        self.name = name
        self.stub = Store.Client(protocol)
        self.used_at = now()
        self.is_reusable = True  # not with a node of the original, which serves one connection at a time
        self._clock, self._clock_at = 0, float("-inf")

    def set_timeout(self, timeout: float) -> None:
        if timeout != self._socket.gettimeout():
            self._socket.settimeout(timeout)

    def by_its_clock(self, moment: float) -> int:
        """A time of `now` in the milliseconds of a store's process, or a little earlier."""
        if now() - self._clock_at > CLOCK_AGE:
            self._clock, self._clock_at = self.stub.write_as_primary([], 0).clock, now()
        return self._clock + int((moment - self._clock_at) * 1000) - 1

    def close(self) -> None:
        """Sends nothing, so a forked process can close what its parent still uses."""
        self._socket.close()
