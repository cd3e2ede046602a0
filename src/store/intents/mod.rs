//! Intents: what a node does with the intents and commit records of rounds that it does not run itself.
//!
//! [`transactions`](super::transactions) describes the protocol. The coordinator of a round normally releases its
//! intents within a few messages. If it does not, any node can end the round:
//!
//! 1. It reads the commit record that the intent names, and compares their numbers.
//!
//!    | The record | The round |
//!    |---|---|
//!    | has the same number | has committed. |
//!    | has a higher number, or is missing | is aborted, or else it has no intents left. |
//!    | has a lower number | is undecided. |
//!
//! 2. It aborts an undecided round that is overdue, by deleting the record on condition that it is unchanged. The
//!    coordinator's commit has the same condition, so only one of them succeeds.
//! 3. It releases the intent, on condition that the key still holds it.
//!
//! The `resolver` does this for readers. The `cleaner` does it for writers, and for keys that nobody asks for.

pub(super) mod cleaner;
pub(super) mod resolver;
