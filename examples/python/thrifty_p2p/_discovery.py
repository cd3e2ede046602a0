"""Tells whose node listens at a port of this host.

Anybody can take a free port, and would then get the keys of the other users. A program that is given no peer
therefore finds only the nodes of its own user and of the system's services.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from ipaddress import ip_address

from .address import split

# Root and the system accounts, and the ids of systemd's `DynamicUser=`.
SERVICE_USERS = (range(1000), range(61184, 65520))
LISTEN = "0A"


def is_of_other_user(name: str) -> bool:
    """Returns true if the node at this address of this host belongs to another person. Only Linux tells."""
    host, port = split(name)
    if ":" in host:
        user = _listener("tcp6", [host, "::"], port)
    else:
        user = _listener("tcp", [host, "0.0.0.0"], port)
        if user is None:
            user = _listener("tcp6", [f"::ffff:{host}", "::"], port)
    return user is not None and user != os.geteuid() and not any(user in ids for ids in SERVICE_USERS)


def _listener(table: str, addresses: list[str], port: int) -> int | None:
    """Returns the user who listens at one of the addresses, according to this table of the kernel."""
    words = [struct.iter_unpack("=I", ip_address(address).packed) for address in addresses]
    wanted = ["".join(f"{word:08X}" for (word,) in address) + f":{port:04X}" for address in words]
    with suppress(OSError), open(f"/proc/thread-self/net/{table}", encoding="ascii") as lines:
        lines.readline()
        for _, local, _, state, _, _, _, user, *_ in map(str.split, lines):
            if state != LISTEN:  # the listeners come first
                break
            if local in wanted:
                return int(user)
    return None
