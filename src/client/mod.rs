//! Clients for the key-value store.
//!
//! Most applications should use [`RingClient`], which supports every operation and sends each call directly
//! to the key's primary. [`StoreClient`] sends all calls through one node, and also works with legacy nodes
//! (nodes that run the Python program of 2009).
//!
//! # Failed writes
//!
//! A write that returns an error may still have taken effect. This is possible after these errors:
//!
//! * [`Error::Timeout`] and [`Error::ConnectionLost`].
//! * [`Error::Remote`] with the refusal kind [`RefusalKind::OutcomeUnknown`].
//! * [`Error::Remote`] without a refusal kind, unless the node does not know the method.
//!
//! After any other error, the write has not taken effect and never will. [`Error::may_have_taken_effect`]
//! makes this distinction for you. If it returns true, read the key before you repeat a write that must not
//! be applied twice.
//!
//! [`RingClient::write_many`] is not atomic, and its error describes only one failed write. The other writes
//! may have taken effect even if `may_have_taken_effect` returns false. A [`Transaction`] takes effect as a whole or
//! not at all.

pub(crate) mod bulk;
mod by_node;
mod large_values;
mod listing;
mod liveness;
pub(crate) mod local_scan;
mod lock;
mod operations;
mod pace;
mod prefix_watch;
mod refusals;
pub mod ring;
mod router;
pub(crate) mod scan;
pub(crate) mod snapshot;
mod store_client;
pub(crate) mod topology;
mod transaction;
pub(crate) mod unwritten;
mod values;
mod watch;
pub(crate) mod work;

#[cfg(doc)]
use crate::base::{error::Error, refusal::RefusalKind};

pub(crate) use self::lock::Claim;
pub use self::lock::Lock;
pub use self::prefix_watch::{Change, PrefixWatch};
pub use self::ring::RingClient;
pub use self::store_client::StoreClient;
pub use self::transaction::{Commit, Transaction};
pub use self::values::{Conditional, Versioned};
pub use self::watch::KeyWatch;
