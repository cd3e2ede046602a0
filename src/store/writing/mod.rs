//! Writing: how a write travels from the node that a client calls to the primary of its key, and how the primary
//! executes it.
//!
//! 1. The `writer` on the node that the client called checks the write, and gives it an id and a deadline.
//!    It repeats the next step until the write has a result or the deadline has passed.
//! 2. The write reaches the `inbox` of the key's primary. If that is another node, `protocol::forwarder` sends it
//!    there, in one batch with other writes and with its deadline on the primary's clock.
//! 3. The `primary` locks the key, so that the writes of one key run one after another. It recognizes a
//!    retry, checks the write's condition, and assigns a version that is larger than the previous version.
//! 4. The module `replication` sends the write to the other replicas and commits it.
//!
//! Two more modules start writes. `expiry` deletes values whose time to live has passed, and `oneway_puts`
//! executes the `put` call of the legacy protocol, which has no reply.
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
pub(crate) mod writer;

// A released path.
pub use crate::protocol::primary_clocks;
