//! The consistency checker: a workload that checks whether a store is linearizable.
//!
//! * [`workload`] runs the threads that write and read.
//! * [`history`] records the operations on each key.
//! * [`linearizable`] decides whether a key's operations are linearizable.
//! * [`report`] counts and formats the results.
//! * [`any_node`] is a client that rotates between the nodes of a store.
//! * [`nodes`] tracks which nodes the clients may call.
//!
//! A call counts as failed if it is refused or answered with an exception. It does not count as failed if its
//! node is unreachable and was expected to exit ([`Nodes::expect_exit`]). In that case a read is retried on
//! another node, and a write is recorded with an unknown outcome.

pub mod any_node;
pub mod history;
pub mod linearizable;
pub mod nodes;
pub mod report;
pub mod workload;

pub use any_node::AnyNode;
pub use nodes::Nodes;
pub use report::Report;
pub use workload::{CallError, KeyValueStore, Workload};
