"""A Thrift server that uses one thread per connection.

Unlike Thrift's own servers it can be stopped, so that a node can be restarted from a notebook.
"""

from __future__ import annotations

import logging
import socket
import ssl
import threading
from collections.abc import Iterable
from contextlib import suppress

from thrift.protocol.TBinaryProtocol import TBinaryProtocol
from thrift.Thrift import TApplicationException, TMessageType, TProcessor
from thrift.transport.TTransport import TBufferedTransport, TMemoryBuffer

from ._connection import BUFFER, FAILURES, MAX_VALUE, Stream
from ._errors import Error
from ._tls import Renewing, Tls
from ._trust import Trust
from .address import family_of

MAX_CONNECTIONS = 512  # above this limit, the oldest connection is closed
IDLE_TIMEOUT = 600.0  # seconds
HANDSHAKE_TIMEOUT = 10.0
TLS_HANDSHAKE = b"\x16"  # the first byte that a client sends
TLS_ALERT = b"\x15\x03\x03\x00\x02\x02\x32"  # fatal: decode_error
MAX_STRANGERS = 16  # how many unknown hosts have a thread at a time; any more are refused without one
LINGER = 1.0  # how long a stranger has to read the refusal
STOP_CHECK = 0.1  # how often the listening thread checks for a stop request, in seconds

log = logging.getLogger("thrifty_p2p")


class Server:
    """Listens on the first free port in `ports`. The attribute `name` holds the resulting `address:port`.

    Clients can connect immediately, but their calls wait until `start` is called. With `tls`, they need a
    certificate of its CA, and otherwise they must be trusted.
    """

    def __init__(self, address: str, ports: Iterable[int], tls: Tls | None) -> None:
        self._contexts = Renewing(tls, is_server=True) if tls else None
        self._strangers = threading.Semaphore(MAX_STRANGERS)
        self._listener = _listen(address, ports)
        self._listener.settimeout(STOP_CHECK)
        self.name = "{}:{}".format(*self._listener.getsockname())
        # The open connections, oldest first. No lock is needed, because each change is one atomic operation.
        self._open: dict[socket.socket, None] = {}
        self._stopping, self._stopped = threading.Event(), threading.Event()

    def start(self, processor: TProcessor, trust: Trust) -> None:
        threading.Thread(target=self._accept, args=(processor, trust), daemon=True).start()

    def stop(self) -> None:
        """Releases the port and closes all connections."""
        self._stopping.set()
        self._stopped.wait(50 * STOP_CHECK)

    def _accept(self, processor: TProcessor, trust: Trust) -> None:
        while not self._stopping.is_set():
            try:
                connection, (host, *_) = self._listener.accept()
                if self._contexts:
                    context = self._contexts.context()
                    secure = context.wrap_socket(connection, server_side=True, do_handshake_on_connect=False)
                    self._admit(secure, processor)
                elif trust.knows(host):
                    self._admit(connection, processor)
                elif self._strangers.acquire(blocking=False):
                    self._examine_in_thread(connection, host, processor, trust)
                else:
                    _refuse(connection, trust.deny(host), linger=0)
            except socket.timeout:
                continue
            except (OSError, RuntimeError) as e:  # out of file descriptors or threads
                log.debug("cannot serve a connection: %s", e)
                self._stopping.wait(STOP_CHECK)
            self._end(list(self._open.copy())[:-MAX_CONNECTIONS])
        self._end([self._listener, *self._open.copy()])
        self._listener.close()
        self._stopped.set()

    def _admit(self, connection: socket.socket, processor: TProcessor) -> None:
        self._open[connection] = None
        threading.Thread(target=self._serve, args=(connection, processor), daemon=True).start()

    def _examine_in_thread(
        self, connection: socket.socket, host: str, processor: TProcessor, trust: Trust
    ) -> None:
        """Admits or refuses an unknown host, and then releases its place among the strangers."""

        def examine() -> None:
            try:
                if trust.accepts(host):
                    self._admit(connection, processor)
                else:
                    _refuse(connection, trust.deny(host), LINGER)
            finally:
                self._strangers.release()

        try:
            threading.Thread(target=examine, daemon=True).start()
        except RuntimeError:
            self._strangers.release()
            raise

    def _end(self, sockets: list[socket.socket]) -> None:
        for one in sockets:
            self._open.pop(one, None)
            with suppress(OSError):  # the socket may already be closed
                # The method of an `SSLSocket` first turns TLS off, and its thread could then send plain text.
                socket.socket.shutdown(one, socket.SHUT_RDWR)

    def _serve(self, connection: socket.socket, processor: TProcessor) -> None:
        protocol = TBinaryProtocol(TBufferedTransport(Stream(connection)), string_length_limit=MAX_VALUE)
        try:
            if isinstance(connection, ssl.SSLSocket):
                _shake_hands(connection)
            connection.settimeout(IDLE_TIMEOUT)
            while True:
                processor.process(protocol, protocol)
        except FAILURES as e:
            log.debug("connection closed: %s", e)
        finally:
            self._end([connection])
            connection.close()


def _shake_hands(connection: ssl.SSLSocket) -> None:
    connection.settimeout(HANDSHAKE_TIMEOUT)
    if socket.socket.recv(connection, 1, socket.MSG_PEEK) != TLS_HANDSHAKE:
        # OpenSSL would just hang up. The alert tells a client without TLS what it lacks.
        socket.socket.recv(connection, BUFFER)
        socket.socket.send(connection, TLS_ALERT)
        raise ConnectionError("the client does not use TLS")
    connection.do_handshake()


def _refuse(connection: socket.socket, reason: str, linger: float) -> None:
    """Sends the refusal that locator.thrift describes, and closes the connection."""
    message = TMemoryBuffer()
    protocol = TBinaryProtocol(message)
    protocol.writeMessageBegin("service_types", TMessageType.EXCEPTION, 1)
    TApplicationException(message=reason).write(protocol)
    with connection, suppress(OSError):
        connection.settimeout(linger)
        connection.send(message.getvalue())
        connection.shutdown(socket.SHUT_WR)
        # Closing with an unread call would reset the connection, and the refusal could be lost.
        connection.recv(BUFFER)


def _listen(address: str, ports: Iterable[int]) -> socket.socket:
    failure = None
    for port in ports:
        try:
            return socket.create_server((address, port), family=family_of(address))
        except OSError as e:
            failure = e
    raise Error(f"cannot listen on {address}: {failure}")
