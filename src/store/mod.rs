//! diststore: a replicated key-value store on the location service.
//!
//! A key is held by its *owners*: its first N nodes on the ring (N copies, three by default), of
//! distinct zones as far as there are any ([`placement`]).
//! The first owner is the *primary*, which orders the key's writes. An acknowledged write is
//! on all owners, so any N−1 of them may die at once. While nodes come and go, keys move to
//! where the ring places them and can be read and written throughout.
//!
//! The [crate's first page](crate) follows a read and a write through the files.
//!
//! # Parts
//!
//! A part uses only those in the rows below its own; a test checks that. Its constructor names the parts
//! that it calls, and the first lines of its folder say what it promises.
//!
//! | part | what it does |
//! |---|---|
//! | `released_paths` | keeps the old paths of renamed modules and types working |
//! | `handler` | decodes calls, and tells monitoring of this node |
//! | `threads` | the loops of the store's own threads |
//! | `store` | puts the parts together |
//! | `reading`, `moving`, `restart` | reads and listings of clients; pulls, drops and hands over keys; starts from a disk |
//! | `writing` | takes a write to its primary, which gives it a version; deletes what has expired |
//! | `replication` | brings a write to all owners, also after its primary has died |
//! | `dedup` | recognizes a write that is repeated |
//! | `lookup` | finds the latest entry of a key, here or at another owner |
//! | `partitions`, `legacy` | refuses calls in a split; keeps nodes of the original in step |
//! | `cluster` | the routing snapshot, and the connections to other nodes |
//! | `storage` | what this node holds, and whether there is room |
//! | `consensus`, `durable`, `status` | which side of a split serves; the data directory; what `storestatus` collects |
//! | `wire` | converts to and from the Thrift interface |
//! | `rebalance` | the steps from one placement to the next: no calls, no threads |
//! | `table`, `request` | the entries in memory; a write and its outcome |
//! | `types` | timeouts and aliases |
//! | `placement`, `versions`, `limits` | who owns a key; an entry; the largest sizes |
//!
//! # A node joins, leaves, dies, hangs
//!
//! * **Joins.** It adopts the list of placements from an admitted node, serves clients when
//!   all members have confirmed it, and copies what it owns, slowly while clients keep it or
//!   its source busy (`cluster::throttle`). Then all switch to the new placement and drop what they do
//!   not own any more.
//! * **Leaves** (ctrl-C, SIGTERM, `die()`). It is off the ring at once, and serves copies and
//!   reads until all members have switched to a placement without it (`moving::handoff`).
//! * **Dies.** The other owners have all it held. Reads and writes of the keys whose primary it
//!   was wait until it is declared down, about 200 ms if its host refuses connections. The next
//!   nodes on the ring copy what it held.
//! * **Cannot reach another one.** The `cluster::watchdog` reports calls without a reply, and the membership
//!   finds out who reaches that node. Calls go by way of that one.
//! * **Hangs.** Like a death, after the seconds that it takes to distinguish a hanging node
//!   from a slow one. When it continues, it joins again with the table it has, in which
//!   larger versions replace what it missed.
//!
//! # Assumptions and limits
//!
//! A member that is declared down is down, or joins again. If the network splits, both sides go on,
//! or the smaller one stops (`splits`, `consensus`). Tombstones are kept for sixty sweeps, and as long
//! as a member may return that is out of reach. An unanswered write takes effect for good, or not
//! at all. A rebalance involves every member: a store is for dozens of nodes. There are no vector
//! clocks, Merkle trees, hinted handoffs or transactions. Tables are not ordered by key: a
//! [listing](list) is sorted by who asks for it. A value may expire (`writing::expiry`).
//!
//! With a [data directory](durable) entries are on disk too, and a network that has ended as a whole
//! is restored from the directories of its nodes.
//!
//! Legacy nodes are on the ring but in no placement. A key that belongs to one by the ring is
//! put to it as well and read from it first, without any promise (`legacy`).

mod cluster;
#[doc(hidden)]
pub mod consensus;
#[doc(hidden)]
pub mod dedup;
#[doc(hidden)]
pub mod durable;
pub mod handler;
mod legacy;
pub mod limits;
mod lookup;
mod moving;
#[doc(hidden)]
pub mod partitions;
#[doc(hidden)]
pub mod placement;
#[doc(hidden)]
pub mod reading;
#[doc(hidden)]
pub mod rebalance;
mod released_paths;
#[doc(hidden)]
pub mod replication;
#[doc(hidden)]
pub mod request;
mod restart;
pub(crate) mod status;
mod storage;
#[allow(clippy::module_inception)]
pub mod store;
#[doc(hidden)]
pub mod table;
mod threads;
#[doc(hidden)]
pub mod types;
#[doc(hidden)]
pub mod versions;
#[doc(hidden)]
pub mod wire;
#[doc(hidden)]
pub mod writing;

// What the methods of a store and of its clients take and return. The hidden modules may move, but the
// paths that `tests/released/interface.rs` imports stay.
#[doc(inline)]
pub use {
    durable::{directory::Directory, engine::SyncMode},
    placement::Key,
    request::WriteOutcome,
    types::{Mutation, Refusal},
    versions::{Entry, Value},
};

#[doc(hidden)]
pub use released_paths::*;
