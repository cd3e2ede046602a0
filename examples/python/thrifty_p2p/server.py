"""`Server`: serves a Thrift processor with a thread for each connection. Unlike Thrift's own servers it
can be stopped, so a notebook can start a node again."""

from __future__ import annotations

import logging
import socket
import threading
from collections.abc import Iterable
from contextlib import suppress

from thrift.protocol.TBinaryProtocol import TBinaryProtocol
from thrift.Thrift import TProcessor
from thrift.transport.TTransport import TBufferedTransport

from .address import family_of
from .connection import FAILURES, MAX_VALUE, Stream
from .errors import Error

MAX_CONNECTIONS = 512  # beyond it the oldest is closed
IDLE_TIMEOUT = 600.0  # seconds
STOP_CHECK = 0.1  # how often the listener looks whether it is to stop

log = logging.getLogger("thrifty_p2p")


class Server:
    """Listens at the first free one of `ports`, as `name`. Calls wait until it is started."""

    def __init__(self, address: str, ports: Iterable[int]) -> None:
        self._listener = _listen(address, ports)
        self._listener.settimeout(STOP_CHECK)
        self.name = "{}:{}".format(*self._listener.getsockname())
        self._open: dict[socket.socket, None] = {}  # oldest first; changed by single, atomic operations
        self._stopping, self._stopped = threading.Event(), threading.Event()

    def start(self, processor: TProcessor) -> None:
        threading.Thread(target=self._accept, args=(processor,), daemon=True).start()

    def stop(self) -> None:
        """Frees the port and ends all connections."""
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
            except (OSError, RuntimeError) as e:  # no descriptor, no thread
                log.debug("cannot serve a connection: %s", e)
                self._stopping.wait(STOP_CHECK)
            self._end(list(self._open.copy())[:-MAX_CONNECTIONS])
        self._end([self._listener, *self._open.copy()])
        self._listener.close()
        self._stopped.set()

    def _end(self, sockets: list[socket.socket]) -> None:
        for one in sockets:
            self._open.pop(one, None)
            with suppress(OSError):  # it is closed already
                one.shutdown(socket.SHUT_RDWR)

    def _serve(self, connection: socket.socket, processor: TProcessor) -> None:
        protocol = TBinaryProtocol(TBufferedTransport(Stream(connection)), string_length_limit=MAX_VALUE)
        try:
            connection.settimeout(IDLE_TIMEOUT)
            while True:
                processor.process(protocol, protocol)
        except FAILURES as e:
            log.debug("a connection has ended: %s", e)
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
    raise Error(f"cannot listen at {address}: {failure}")
