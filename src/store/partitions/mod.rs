//! Network partitions: which requests a node refuses during a partition, and which writes a partition loses.
//!
//! A member that this node cannot reach may still be serving clients on the other side of a partition. By
//! default both sides keep serving. When the partition heals, the higher version of each key wins, and
//! [`losses`] counts the keys that lost a value.
//!
//! Letting the higher version win is acceptable only between two writes of clients. The deletion of an expired
//! value therefore ranks just above that value (`writing::primary::preparation`). A rollback cannot rank that low,
//! so a primary does not give up on a write while another side may exist. A node that cannot report a key as
//! missing executes no write that depends on the key's value (`rebalance::gaps`), and neither does any node while
//! the sides merge (`rebalance::merge`).
//!
//! With `--on-split stop`, a node serves only while it holds a lease from the
//! [`consensus`](super::consensus). Until the consensus has started, every member must be in reach instead.
//!
//! In both modes, `guard` refuses the calls that this node may not serve, and `hidden_keys` recognizes the keys that
//! absent members may hold. This module depends on `cluster`.

pub(super) mod guard;
pub(super) mod hidden_keys;
pub mod losses;
