"""Client and node of thrifty-p2p: a location service and a replicated key-value store.

    from thrifty_p2p import Store

    store = Store()  # THRIFTY_PEER, or a node on this host
    store["b"] = "banana"

`Store` reads and writes keys. `Network` reports the members of a cluster, the owners of keys and changes in
membership. `Node` makes this process a member of a cluster, so that it takes its share of some work.
`thrifty_p2p.aio.AsyncStore` wraps a `Store` for asyncio.

The modules whose names start with an underscore are private. From the bottom up, the modules are _errors,
address, _keys, _ring, _rendezvous, _share, _cancellation, _parallel, _tls, _connection, _background, _pool,
_liveness and _peers. The clients (_network, _router, _transactions, _updates, _watches, _claim, _local_queue,
_lease, _delivery, _locks, _status, _store, _awaiting, aio) and the node (_server, _calling,
_former_members, _hooks, _node, _peer_variable, service) build on them. `gen` holds the Thrift interfaces and
their stubs.
"""

from ._errors import Conflict, Error, LockBusy, LockLost, RefusalKind, Refused, Unavailable
from ._locks import Lock
from ._network import Event, Network
from ._ring import Ring
from ._status import NodeStatus, Status
from ._store import Change, Entry, ListedKey, Page, Store
from ._tls import Tls
from .service import Node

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
    "Ring",
    "Status",
    "Store",
    "Tls",
    "Unavailable",
]

# Tracebacks and pickles name an exception by its module, so that must be the public one.
for _error in (Error, *Error.__subclasses__()):
    _error.__module__ = __name__
