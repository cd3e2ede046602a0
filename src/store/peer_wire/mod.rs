//! Encodes and decodes the messages that only nodes exchange. Those that clients use too are in `protocol::wire`.

mod entries;
mod rebalance;

pub use self::entries::{from_copy, from_key_value, from_page, to_copy, to_key_value};
