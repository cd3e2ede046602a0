//! Writing: how a write travels from the node that a client calls to the primary of its key, and how the primary
//! executes it.
//!
//! 1. A client's write arrives through `thrift_port`, or from the Redis port through `access`. It becomes a
//!    `WriteRequest`, which has a deadline and, if the value is to expire, a `Lifetime`. The Rust clients
//!    build the request themselves, in their `execute` methods (`client::store_client` and `client::ring`).
//! 2. The `writer` checks the request, and repeats the next step until there is a result or the deadline has passed.
//! 3. The requests of one caller for one primary form a parcel. It goes to that primary's `inbox`, in one batch with
//!    other parcels (`WriteQueue`). If the primary is another node, `protocol::forwarder` sends the batch to that
//!    node's `thrift_port`. A write without an id gets one as its batch leaves.
//! 4. The `primary` locks the key, so that the writes of one key run one after another. It recognizes a retry,
//!    checks the condition, assigns a larger version, and turns the lifetime into an expiry in cluster time.
//! 5. The module `replication` sends the write to the other replicas and commits it.
//! 6. The primary returns a `WriteReply` for each request of the batch. The writer either passes the result
//!    to the port that is waiting for it, or schedules a retry.
//!
//! A `RingClient` that can reach the primary does steps 2 and 3 itself, with the same queue and forwarder.
//!
//! Two more modules start writes. `expiry` deletes values whose time to live has passed, and `oneway_puts`
//! executes the `put` call of the legacy protocol, which has no reply. With `turns`, nodes whose conditional writes
//! keep failing get a fair chance.
//!
//! A primary holds the lock of a key while it calls other nodes. The other nodes take no key lock to answer
//! those calls, so nodes cannot wait for each other in a cycle. A legacy node is the exception: it may forward
//! a call back to its caller, which then waits until its own call times out.
//!
//! This module calls `replication` and the parts below it.

pub(super) mod expiry;
pub(super) mod inbox;
pub(super) mod oneway_puts;
pub(super) mod primary;
pub(crate) mod turns;
pub(crate) mod writer;
