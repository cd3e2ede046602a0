"""A TCP relay that puts a delay between servers on one host. Unlike `netem`, it needs no privileges."""

from __future__ import annotations

import socket
import time
from contextlib import ExitStack, suppress
from queue import Queue
from threading import Thread

ADDRESS = "127.0.0.2"


def start_relay(stack: ExitStack, port: int, round_trip: float) -> None:
    """Passes the connections to a port of `ADDRESS` on to the same port of 127.0.0.1."""
    listener = stack.enter_context(socket.create_server((ADDRESS, port)))
    stack.callback(listener.shutdown, socket.SHUT_RDWR)
    Thread(target=accept, args=(listener, port, round_trip / 2), daemon=True).start()


def accept(listener: socket.socket, port: int, delay: float) -> None:
    with suppress(OSError):
        while True:
            client, _ = listener.accept()
            try:
                server = socket.create_connection(("127.0.0.1", port), source_address=(ADDRESS, 0))
            except ConnectionError:
                client.close()
                continue
            for source, target in (client, server), (server, client):
                target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                under_way: Queue[tuple[float, bytes]] = Queue(1_000)
                Thread(target=receive, args=(source, under_way, delay), daemon=True).start()
                Thread(target=deliver, args=(under_way, target), daemon=True).start()


def receive(source: socket.socket, under_way: Queue[tuple[float, bytes]], delay: float) -> None:
    with suppress(OSError):
        while data := source.recv(65_536):
            under_way.put((time.monotonic() + delay, data))
    under_way.put((0, b""))


def deliver(under_way: Queue[tuple[float, bytes]], target: socket.socket) -> None:
    with suppress(OSError):
        for due, data in iter(under_way.get, (0, b"")):
            time.sleep(max(0, due - time.monotonic()))
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)
