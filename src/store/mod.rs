//! diststore: a replicated key-value store on the location service.
//!
//! A key is held by its *owners*: its first N nodes on the ring (N copies, three by default), of
//! distinct zones as far as there are any ([`placement`]).
//! The first owner is the *primary*, which orders the key's writes. An acknowledged write is
//! on all owners, so any N−1 of them may die at once. While nodes come and go, keys move to
//! where the ring places them and can be read and written throughout.
//!
//! | folder or file | what happens there |
//! |---|---|
//! | `handler`, `fast_path`, `wire` | calls arrive and are decoded |
//! | `reading` | reads and listings |
//! | `writing` | a write goes to its primary, gets its version, and is sent to the owners; values expire |
//! | `once` | a repeated write is recognized |
//! | `copies` | an owner keeps a copy, and replays it if the primary has died |
//! | `moving` | keys are pulled, dropped and handed over |
//! | `splits`, `consensus` | what is refused in a split, and which side serves |
//! | `durable` | the data directory |
//! | `legacy` | nodes of the original |
//! | `status`, `visible` | what operators see |
//! | `placement`, `rebalance` | who owns a key, and the steps of a change: no calls, no threads |
//! | `table`, `versions`, `limits` | the entries in memory |
//!
//! # The life of a write
//!
//! 1. Any node accepts it, gives it an id unless its client did, and forwards it to the key's
//!    primary in its current placement (`writing::write`), together with other writes (`writing::forwarder`). A node
//!    that is not the primary says so, and the sender looks it up again. A request has a
//!    deadline by the primary's clock ([`writing::primary_clocks`]): it does not start when its sender
//!    has given up.
//! 2. The primary locks the key (`writing::locks`): writes of one key follow one another. A write
//!    that is known by its id is answered ([`once::recent_writes`]): what became of a write moves with its
//!    key (`once::transfer`). Otherwise the primary reads the latest version where the key is read and
//!    assigns a larger one ([`versions`], [`copies::key_writes`]). A deletion is the write of a tombstone. A
//!    write may depend on the version that it finds, 0 for no value; beside legacy nodes that is
//!    refused.
//! 3. It sends copies to the owners in *every* placement of its list ([`rebalance`]). An
//!    owner keeps a copy whatever placement it has itself, unless it has no room or takes the
//!    primary for gone, and answers with its own current placement. If the primary does not
//!    know that one, or the owner does not know who is gone, the two exchange the membership,
//!    and the owners in that placement get copies too. A copy is not shown until the write is
//!    finished ([`unfinished_copies`]).
//!    Copies of several writes for one owner go there in one call (`writing::replicator`).
//! 4. An owner that cannot be reached is reported to the membership. The write goes on in the
//!    background (`copies::finisher`) until the owner replies or is declared down, or is undone at its
//!    deadline. Its sender asks again by the id.
//! 5. When no owner is left to reach, the primary applies the write to its own table and
//!    acknowledges it. What can be read at the primary is therefore on all owners.
//!
//! # The life of a read
//!
//! The first owner in the read placement that is not gone answers from its table. If what it has
//! is an unfinished copy, it waits for the process that coordinates the write ([`rebalance::sequence`])
//! or, if that is gone, brings the copy to all owners itself. A node that may not answer refuses and
//! never says "missing": it joined just now, or has heard no member for two seconds and may have
//! been declared down, or has nothing of a key that may be on the other side of a split.
//!
//! # A node joins, leaves, dies, hangs
//!
//! * **Joins.** It adopts the list of placements from an admitted node, serves clients when
//!   all members have confirmed it, and copies what it owns, slowly while clients keep it or
//!   its source busy (`throttle`). Then all switch to the new placement and drop what they do
//!   not own any more.
//! * **Leaves** (ctrl-C, SIGTERM, `die()`). It is off the ring at once, and serves copies and
//!   reads until all members have switched to a placement without it (`moving::handoff`).
//! * **Dies.** The other owners have all it held. Reads and writes of the keys whose primary it
//!   was wait until it is declared down, about 200 ms if its host refuses connections. The next
//!   nodes on the ring copy what it held.
//! * **Cannot reach another one.** The `watchdog` reports calls without a reply, and the membership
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
pub mod copies;
#[doc(hidden)]
pub mod durable;
pub mod handler;
mod legacy;
pub mod limits;
mod lookup;
mod moving;
#[doc(hidden)]
pub mod once;
#[doc(hidden)]
pub mod placement;
#[doc(hidden)]
pub mod reading;
#[doc(hidden)]
pub mod rebalance;
pub(super) mod restart;
#[doc(hidden)]
pub mod splits;
pub(crate) mod status;
mod storage;
#[allow(clippy::module_inception)]
pub mod store;
#[doc(hidden)]
pub mod table;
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
    once::recent_writes::WriteOutcome,
    placement::Key,
    types::{Mutation, Refusal},
    versions::{Entry, Value},
};

// The paths that these modules were released with.
#[doc(hidden)]
pub use {
    copies::key_writes, once::recent_writes, reading::list, reading::network_scan,
    rebalance::sequence as write_sequence, splits::losses as split_losses, splits::quorum,
    storage::unfinished_copies, writing::primary_clocks,
};
