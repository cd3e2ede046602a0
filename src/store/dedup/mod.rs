//! Deduplication: a write is executed at most once, however often it is sent.
//!
//! Clients and nodes resend a write whenever its reply is missing, so several *attempts* of one write can
//! arrive, even at different primaries. Every attempt carries the same *write id*. A primary that already has
//! a result for the id returns that result instead of executing the write again.
//!
//! The hard part is to make sure that the current primary of a key can always find the result:
//!
//! | situation | how the primary finds the result | module |
//! |---|---|---|
//! | The retry reaches the same primary. | The primary has cached the result. | [`result_cache`] |
//! | The primary has died. | Every replica cached the result when it stored the write. | [`result_cache`] |
//! | The key has moved. | A new replica copies the results after it has copied the keys. | [`transfer`] |
//! | The cluster has restarted. | The disk keeps the id of the last write of each key. | [`transfer`] |
//! | The result may be elsewhere. | It asks all members before it executes the write. | `deduplicator` |
//!
//! The primary caches nothing for a write that its own process has just started and whose result it returns at once,
//! because nobody else could retry that write. The other replicas cannot know this in advance, and cache every result.
//!
//! Attempts stop before their result is forgotten. Each attempt carries a deadline on the primary's own clock, the
//! primary starts no attempt after its deadline, and results are cached for longer than any deadline.
//!
//! If a result may have been lost, the write is not executed again, and the client is told that the outcome
//! is unknown. This can happen when the cache overflows, and after a restart of the whole cluster. The opposite
//! case exists too: a replica can have a cached result for a write that will never take effect. The module
//! `skipped` removes such results, so that a retry of the write is executed.
//!
//! The result of an increment also has a number. `sums` keeps those numbers, which travel with the results.
//!
//! This module calls `cluster`, `storage` and `replica_reads`.

pub(super) mod deduplicator;
mod records;
pub mod result_cache;
pub(super) mod skipped;
mod sums;
pub mod transfer;
