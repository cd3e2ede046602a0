"""Sends prepared Redis requests from many connections, each of which waits for one request's replies."""

from __future__ import annotations

import random
import selectors
import socket
import time
from contextlib import ExitStack


def send(requests: list[str], ports: list[int], seconds: float) -> tuple[float, float]:
    """Opens a connection for each item of `ports`. A request is one or more lines of commands.

    Returns the requests per second, and the longest wait in seconds.
    """
    # The reply to PING marks the end of a request's replies.
    encoded = [f"{request}\nPING\n".encode() for request in requests]
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        clients = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for port in ports]
        began, done, longest = time.monotonic(), 0, 0.0
        sent_at = dict.fromkeys(clients, began)
        for client in clients:
            selector.register(client, selectors.EVENT_READ, (client, bytearray()))
            client.sendall(random.choice(encoded))
        while selector.get_map():
            for key, _ in selector.select():
                client, replies = key.data
                replies += (received := client.recv(65536))
                if not received or replies.startswith(b"-") or b"\n-" in replies:
                    raise SystemExit(f"a request has failed: {replies.decode()}")
                if not replies.endswith(b"+PONG\r\n"):
                    continue
                replies.clear()
                now = time.monotonic()
                done, longest, sent_at[client] = done + 1, max(longest, now - sent_at[client]), now
                if now < began + seconds:
                    client.sendall(random.choice(encoded))
                else:
                    selector.unregister(client)
        return done / (time.monotonic() - began), longest
