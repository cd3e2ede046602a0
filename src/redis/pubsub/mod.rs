//! Brings messages to their subscribers. A subscriber gets every message, or loses its connection.
//!
//! A subscription exists only at its own node, and every message goes to all members over the store's bus. A
//! subscription is therefore in force everywhere as soon as it is made. A publisher gets its reply once all members
//! have its message, so no later message can overtake it.
//!
//! | part | job |
//! |---|---|
//! | `announcement`, `board` | Keep the messages of a key's writes in order, at the sender and at each member. |
//! | `broadcast` | Sends to all members. |
//! | `subscriber`, `hub`, `inbox` | Hold the subscriptions of a connection and of the node, and the waiting messages. |
//! | `names` | Names the subscriptions. |

pub(super) mod announcement;
pub(super) mod board;
pub(super) mod broadcast;
pub(super) mod directory;
pub(super) mod hub;
pub(super) mod inbox;
pub(super) mod names;
pub(super) mod subscriber;
