"""Client and node of thrifty-p2p: a location service and a replicated key-value store.

    from thrifty_p2p import Store

    store = Store()  # THRIFTY_PEER, or a node on this host
    store["b"] = "banana"

`Store` reads and writes keys. `Network` tells members, owners and events of any network. `Node` makes
this process a member that takes its share of some work.

The modules, bottom-up: errors, address, keys, ring, share, parallel, tls, connection, peers; on these
network, router, status and store for clients; server and service for nodes. `gen` is generated.
"""

from .errors import Conflict, Error, Refused, Unavailable
from .network import Event, Network
from .ring import Ring
from .service import Node
from .status import NodeStatus, Status
from .store import Entry, ListedKey, Page, Store
from .tls import Tls

__all__ = [
    "Conflict",
    "Entry",
    "Error",
    "Event",
    "ListedKey",
    "Network",
    "Node",
    "NodeStatus",
    "Page",
    "Refused",
    "Ring",
    "Status",
    "Store",
    "Tls",
    "Unavailable",
]
