"""A Thrift connection to one node, and the error messages for the ways in which it can fail."""

from __future__ import annotations

import os
import socket
import ssl
import struct
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from thrift.protocol.TBinaryProtocol import TBinaryProtocolAccelerated
from thrift.protocol.TProtocol import TProtocolException
from thrift.Thrift import TApplicationException
from thrift.transport.TTransport import TBufferedTransport, TTransportException

from ._cancellation import is_from_signal
from .address import split
from .gen.diststore import Store
from .gen.locator.ttypes import Gossip

CONNECT_TIMEOUT = 1.0  # in seconds, like all durations in this module
CLOCK_AGE = 30.0  # how long a reading of a node's clock is used before the node is asked again
SLOW_CALL = 0.2  # a call that has waited for this long checks whether its node still serves
VERDICT_POLL = 0.05  # how often a slow call then looks for the result of the check
ROUND_TRIPS = 4  # a call to a distant node is slow only after this many round trips
MAX_VALUE = 16 * 1024 * 1024
BUFFER = 64 * 1024
UNTRUSTED = "access denied: the node does not trust "  # the interface fixes these words

FAILURES = (TTransportException, TApplicationException, TProtocolException, OSError, UnicodeError)
TLS_CLOSED = (ssl.SSLEOFError, ssl.SSLZeroReturnError)  # without and with close_notify
TLS_HINTS = {
    "TLSV1_ALERT_UNKNOWN_CA": "; the client's certificate is from another CA, or lacks its intermediate CA",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "; check that the client's certificate has the usage clientAuth",
}

# Takes the name of a node and the time for which a call has waited for it. Returns true to end the call.
ShouldLeave = Callable[[str, float], bool]
T = TypeVar("T")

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
        self.was_connected = True  # false if no connection could be opened

    @property
    def is_untrusted(self) -> bool:
        return UNTRUSTED in str(self)

    @staticmethod
    def of(node: str, cause: Exception) -> CallFailed:
        """Converts one of the exceptions in `FAILURES` into a `CallFailed` that explains it."""
        if isinstance(cause, ConnectionRefusedError):
            is_loopback = node.startswith(("localhost:", "127.", "::1:"))
            hint = "" if is_loopback else "; if that node's log shows 127.0.0.1, restart it with --advertise"
            return CallFailed(f"nothing listens at {node}{hint}", True)
        if isinstance(cause, (socket.gaierror, UnicodeError)):
            return CallFailed(f"cannot resolve {node}: {cause}", True)
        if isinstance(cause, socket.timeout):
            return CallFailed(f"{node} did not answer in time")
        if (
            isinstance(cause, ssl.SSLError)
            and not isinstance(cause, TLS_CLOSED)
            and cause.errno != ssl.SSL_ERROR_SYSCALL
        ):
            hint = TLS_HINTS.get(getattr(cause, "reason", ""), "")
            return CallFailed(f"cannot establish a trusted TLS connection to {node}: {cause}{hint}", True)
        if isinstance(cause, TProtocolException):
            hint = (
                "check that this is the node's --port, and not its --http port or another service's port; "
                "if the node uses TLS, pass tls=Tls(cert, key, ca) or set THRIFTY_TLS_CERT, THRIFTY_TLS_KEY "
                "and THRIFTY_TLS_CA"
            )
            return CallFailed(f"{node} did not answer with a Thrift message: {hint}", True)
        if is_untrusted(cause):
            return CallFailed(f"cannot connect to {node}: {cause}", True)
        if is_unknown_method(cause):
            return CallFailed(f"{node} is a different kind of node and lacks this method: {cause}", True)
        return CallFailed(f"the call to {node} failed: {cause}")


def is_unknown_method(error: BaseException | None) -> bool:
    return isinstance(error, TApplicationException) and error.type == TApplicationException.UNKNOWN_METHOD


def is_denial(error: BaseException) -> bool:
    """Recognizes a denial by a method that cannot throw `Refused`. The interface fixes these words."""
    return isinstance(error, TApplicationException) and str(error).startswith("access denied: ")


def is_untrusted(error: BaseException) -> bool:
    """Recognizes the denial with which a node turns this host away, before it has read the call."""
    return is_denial(error) and str(error).startswith(UNTRUSTED)


class Stream:
    """Adapts a socket to the interface that Thrift's buffered transport needs.

    Thrift's own socket classes are not used, because they log failures and hide the causes.
    """

    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        # The locks that are released at exit still need their connections.
        weakref.finalize(self, _close, connected, os.getpid()).atexit = False

    def wait_for(self, operation: Callable[..., T], *arguments: object) -> T:
        """Performs a socket operation, which blocks for the socket's timeout at most."""
        return operation(*arguments)

    def write(self, data: bytes) -> None:
        self.socket.sendall(data)

    def read(self, size: int) -> bytes:
        data = self.wait_for(self.socket.recv, min(size, BUFFER))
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


class WatchedStream(Stream):
    """A stream to the node `name`. Once blocked for `interval`, it keeps asking whether to give up."""

    def __init__(self, name: str, connected: socket.socket, interval: float) -> None:
        super().__init__(connected)
        self._name, self._interval = name, interval
        self._timeout = interval
        self._should_leave: ShouldLeave | None = None

    def set_limits(self, timeout: float, should_leave: ShouldLeave | None) -> None:
        """Sets how long each read and write may block, and the function that can end the wait earlier."""
        self._timeout, self._should_leave = timeout, should_leave
        self._block_for(timeout, self._interval)

    def wait_for(self, operation: Callable[..., T], *arguments: object) -> T:
        """Repeats a socket operation until it completes. Raises `socket.timeout` if the call gives up."""
        started = now()
        while True:
            try:
                return operation(*arguments)
            except socket.timeout as e:
                if is_from_signal(e) or not self._keeps_waiting(started):
                    raise

    def write(self, data: bytes) -> None:
        # `sendall` cannot be repeated after a timeout, because it does not say how much it has sent.
        deadline, rest = now() + self._timeout, memoryview(data)
        while rest := rest[self.wait_for(self.socket.send, rest) :]:
            if now() > deadline:
                raise socket.timeout

    def _keeps_waiting(self, started: float) -> bool:
        waited, deadline = now() - started, started + self._timeout
        if self._should_leave and waited >= self._interval and self._should_leave(self._name, waited):
            return False
        left = deadline - now()
        if left <= 0:
            return False
        self._block_for(left, VERDICT_POLL)
        return True

    def _block_for(self, timeout: float, interval: float) -> None:
        if self._should_leave:
            timeout = min(timeout, interval)
        if timeout != self.socket.gettimeout():
            self.socket.settimeout(timeout)


class Connection:
    """A connection to the node `name`. Only one thread may use it at a time.

    When the connection fails, its methods raise one of the exceptions in `FAILURES`. It starts at the address
    `source`, or else at one that the kernel chooses.
    """

    def __init__(
        self,
        name: str,
        tls: ssl.SSLContext | None,
        timeout: float,
        should_leave: ShouldLeave | None = None,
        source: str | None = None,
    ) -> None:
        host, port = split(name)
        started, self._process = now(), os.getpid()
        plain = socket.create_connection(
            (host, port), min(timeout, CONNECT_TIMEOUT), (source, 0) if source else None
        )
        if self._process != os.getpid():  # a greenlet lives on in a forked child
            plain.close()
            raise ConnectionAbortedError("the connection belongs to the parent process")
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # The kernel accepts connections even for a process that hangs, so connecting takes one round trip.
        interval = max(SLOW_CALL, ROUND_TRIPS * (now() - started))
        try:
            secure = tls and tls.wrap_socket(plain, server_hostname=host, do_handshake_on_connect=False)
            self._stream = WatchedStream(name, secure or plain, interval)
            _connections.add(self)
            self.set_limits(timeout, should_leave)
            if secure:
                self._stream.wait_for(secure.do_handshake)
        except (*TLS_CLOSED, ConnectionError) as e:
            reason = "the node closed the connection during the handshake; it may be running without TLS"
            raise ssl.SSLError(ssl.SSL_ERROR_EOF, reason) from e
        transport = TBufferedTransport(self._stream, BUFFER)
        protocol = TBinaryProtocolAccelerated(transport, strictRead=True, string_length_limit=MAX_VALUE)
        self.name = name
        self.protocol = protocol
        self.stub = Store.Client(protocol)
        self.used_at = now()
        self.is_reusable = True  # false for a legacy node, which serves only one connection at a time
        self.needs_clock = False  # true once the connection has been used for a write
        self._clock, self._clock_at = 0, float("-inf")

    def set_limits(self, timeout: float, should_leave: ShouldLeave | None) -> None:
        self._stream.set_limits(timeout, should_leave)

    def by_its_clock(self, moment: float) -> int:
        """Converts a time from `now()` to the store node's clock, in milliseconds.

        The result may be slightly early, but it is never late.
        """
        self.needs_clock = True
        if now() - self._clock_at > CLOCK_AGE:
            self._clock, self._clock_at = self.stub.write_as_primary([], 0).clock, now()
        return self._clock + int((moment - self._clock_at) * 1000) - 1

    def gossip(self) -> Gossip:
        """Returns what the node knows about the members, which is nothing for a legacy node."""
        try:
            return self.stub.members()
        except TApplicationException as e:
            if not is_unknown_method(e):
                raise
        self.is_reusable = False
        return Gossip(network="", members=[])

    def close(self) -> None:
        _close(self._stream.socket, self._process)

    def interrupt(self) -> None:
        """Makes the call fail that another thread is making."""
        connected = self._stream.socket
        with suppress(OSError):  # the socket may be closed already
            if isinstance(connected, ssl.SSLSocket):
                # Its own method first turns TLS off, and the other thread could then send plain text.
                super(ssl.SSLSocket, connected).shutdown(socket.SHUT_RDWR)
            else:
                connected.shutdown(socket.SHUT_RDWR)

    def abort(self) -> None:
        """Closes the socket after a failed call, and discards what it has not sent.

        The kernel would otherwise deliver an abandoned write when a network partition heals.
        """
        with suppress(OSError):  # the socket may be closed already
            self._stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._stream.socket.close()


def _close(connected: socket.socket, process: int) -> None:
    """Closes a socket that `process` has opened. A forked child sends nothing, as its parent uses it."""
    if isinstance(connected, ssl.SSLSocket) and process == os.getpid():
        # This sends close_notify, and then fails instead of waiting for the node's answer.
        with suppress(OSError, ValueError):
            connected.setblocking(False)
            connected.unwrap()
    connected.close()


def _close_inherited_connections() -> None:
    """Keeps the greenlets that live on in a forked child from reading their parent's replies."""
    for connection in list(_connections):
        with suppress(OSError):
            connection.close()


_connections: weakref.WeakSet[Connection] = weakref.WeakSet()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_connections)
