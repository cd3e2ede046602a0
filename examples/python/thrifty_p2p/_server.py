"""A Thrift server that uses one thread per connection.

Unlike Thrift's own servers it can be stopped, so that a node can be restarted from a notebook.
"""

from __future__ import annotations

import logging
import socket
import threading
from collections.abc import Iterable
from contextlib import suppress

from thrift.protocol.TBinaryProtocol import TBinaryProtocol
from thrift.Thrift import TProcessor
from thrift.transport.TTransport import TBufferedTransport

from ._connection import FAILURES, MAX_VALUE, Stream
from ._errors import Error
from .address import family_of

MAX_CONNECTIONS = 512  # above this limit, the oldest connection is closed
IDLE_TIMEOUT = 600.0  # seconds
STOP_CHECK = 0.1  # how often the listening thread checks for a stop request, in seconds

log = logging.getLogger("thrifty_p2p")


class Server:
    """Listens on the first free port in `ports`. The attribute `name` holds the resulting `address:port`.

    Clients can connect immediately, but their calls wait until `start` is called.
    """

    def __init__(self, address: str, ports: Iterable[int]) -> None:
        self._listener = _listen(address, ports)
        self._listener.settimeout(STOP_CHECK)
        self.name = "{}:{}".format(*self._listener.getsockname())
        # The open connections, oldest first. No lock is needed, because each change is one atomic operation.
        self._open: dict[socket.socket, None] = {}
        self._stopping, self._stopped = threading.Event(), threading.Event()

    def start(self, processor: TProcessor) -> None:
        threading.Thread(target=self._accept, args=(processor,), daemon=True).start()

    def stop(self) -> None:
        """Releases the port and closes all connections."""
        self._stopping.set()
        self._stopped.wait(50 * STOP_CHECK)

    def _accept(self, processor: TProcessor) -> None:
        while not self._stopping.is_set():
            try:
                connection, _ = self._listener.accept()
                self._open[connection] = None
                threading.Thread(target=self._serve, args=(connection, processor), daemon=True).start()
            except socket.timeout:
                continue
            except (OSError, RuntimeError) as e:  # out of file descriptors or threads
                log.debug("cannot serve a connection: %s", e)
                self._stopping.wait(STOP_CHECK)
            self._end(list(self._open.copy())[:-MAX_CONNECTIONS])
        self._end([self._listener, *self._open.copy()])
        self._listener.close()
        self._stopped.set()

    def _end(self, sockets: list[socket.socket]) -> None:
        for one in sockets:
            self._open.pop(one, None)
            with suppress(OSError):  # the socket may already be closed
                one.shutdown(socket.SHUT_RDWR)

    def _serve(self, connection: socket.socket, processor: TProcessor) -> None:
        protocol = TBinaryProtocol(TBufferedTransport(Stream(connection)), string_length_limit=MAX_VALUE)
        try:
            connection.settimeout(IDLE_TIMEOUT)
            while True:
                processor.process(protocol, protocol)
        except FAILURES as e:
            log.debug("connection closed: %s", e)
        finally:
            self._end([connection])
            connection.close()


def _listen(address: str, ports: Iterable[int]) -> socket.socket:
    failure = None
    for port in ports:
        try:
            return socket.create_server((address, port), family=family_of(address))
        except OSError as e:
            failure = e
    raise Error(f"cannot listen on {address}: {failure}")
