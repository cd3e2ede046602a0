"""Client and node of thrifty-p2p: a location service and a replicated key-value store.

    from thrifty_p2p import Store

    store = Store()  # THRIFTY_PEER, or a node on this host
    store["b"] = "banana"

`Store` reads and writes keys. `Network` reports the members of a cluster, the owners of keys and changes in
membership. `Node` makes this process a member of a cluster, so that it takes its share of some work.
`thrifty_p2p.aio.AsyncStore` wraps a `Store` for asyncio.

The modules, from the bottom up, are errors, address, keys, ring, rendezvous, share, cancellation, parallel,
tls, connection, background, pool, liveness and peers. The clients (network, router, transactions,
watches, claim, local_queue, lease, delivery, locks, status, store, awaiting, aio) and the node (server,
peer_variable, service) build on them. `gen` holds the Thrift interfaces and their stubs.
"""

from .errors import Conflict, Error, LockBusy, LockLost, RefusalKind, Refused, Unavailable
from .locks import Lock
from .network import Event, Network
from .rendezvous import Rendezvous
from .ring import Ring
from .service import Node
from .status import NodeStatus, Status
from .store import Change, Entry, ListedKey, Page, Store
from .tls import Tls

__all__ = [
    "Change",
    "Conflict",
    "Entry",
    "Error",
    "Event",
    "ListedKey",
    "Lock",
    "LockBusy",
    "LockLost",
    "Network",
    "Node",
    "NodeStatus",
    "Page",
    "RefusalKind",
    "Refused",
    "Rendezvous",
    "Ring",
    "Status",
    "Store",
    "Tls",
    "Unavailable",
]
