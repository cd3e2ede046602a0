//! Subscriptions, and the way of a message to them.

pub(super) mod hub;
