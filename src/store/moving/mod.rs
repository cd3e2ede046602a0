//! Moving keys: the calls that carry out what the [`rebalance`](super::rebalance) decides.
//!
//! When the [`members`] change, nodes tell each other how far they are ([`status_exchange`]). The [`puller`]
//! of a new owner copies keys from each [`source`]. The [`sweeper`] of a former owner drops them when all
//! nodes read by the new placement, and no earlier. A node that leaves waits for that in its [`handoff`].
//!
//! Calls `copies` and the parts below it.

pub(super) mod handoff;
pub(super) mod members;
pub(super) mod puller;
pub(super) mod source;
pub(super) mod status_exchange;
pub(super) mod sweeper;
