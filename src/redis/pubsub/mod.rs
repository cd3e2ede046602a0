//! Subscriptions, and the way of a message to them.

pub(super) mod hub;
pub(super) mod inbox;
pub(super) mod names;
pub(super) mod subscriber;
