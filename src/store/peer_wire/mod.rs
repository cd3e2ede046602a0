//! Encodes and decodes the messages that only nodes exchange. Those that clients use too are in `protocol::wire`.

mod entries;
mod lineage;
mod rebalance;
pub(crate) mod replicate;

pub use self::entries::{decode_replicated, from_page};
