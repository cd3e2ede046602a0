//! Supports clusters that contain legacy nodes, which run the Python program of 2009.
//!
//! Legacy nodes are on the hash ring, so they own some keys, and legacy clients look for those keys on them. A
//! legacy node never counts as a replica: our nodes keep the full number of replicas of every key. The key's
//! primary, which is always one of our nodes, keeps the legacy owner up to date:
//!
//! * It sends every write to the legacy node ([`calls`]).
//! * It also asks the legacy node on a read, because a legacy client may have put another value there.
//! * It resends writes that the legacy node may have missed ([`sync`]). Legacy nodes never acknowledge a put,
//!   and they miss puts while they hang or restart.
//! * Until the resend is complete, it trusts our own entry for the affected keys ([`lag_tracker`]).
//! * It keeps tombstones for longer ([`retention`]).
//!
//! When a legacy node hands a key over, it sends a one-way `put` to the new owner and deletes the key
//! immediately. A put that arrives before this node is serving must therefore be queued ([`puts`]).
//!
//! This module depends on `cluster` and `storage`.

mod calls;
mod lag_tracker;
mod puts;
mod retention;
pub(crate) mod ring;
mod sync;

pub(super) use calls::LegacyNodes;
pub(super) use puts::WaitingPut;
pub(super) use retention::{LEGACY_RETENTION, Retention};
pub(super) use sync::{Checker, SYNC_INTERVAL};
