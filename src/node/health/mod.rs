//! Health checks, which take a node out of service when it is running but its peers cannot use it.
//!
//! The failure detector of the membership only finds nodes that are silent. A node behind a firewall, with a
//! slow disk or without enough processor time keeps refuting every suspicion, while each write that needs it
//! stalls. One mechanism handles all such faults:
//!
//! 1. A node whose call to a member is slow or fails becomes that member's **accuser**, and starts a
//!    **review** (`review`). A node that had to refute a suspicion reviews itself, because it may be the only
//!    one that can reach the others.
//! 2. The accuser asks the **examiners**, the first seven members in sorted order, to examine the member
//!    (`panel`).
//! 3. Each examiner probes the member and a few of its peers at the same time (`probe`), and compares them
//!    (`diagnosis`). It reports a fault only if the member is far slower than all of these peers. It also
//!    says whether the cluster can spare the member (`examiner`).
//! 4. If a majority of the examiners agrees in every round, the accuser sends the verdict to the member.
//! 5. The member checks that it can be spared, stops serving, and only then
//!    gossips that it is DOWN, with the fault as the reason (`news`).
//! 6. The member keeps having itself examined, and returns under a new generation once it has been healthy
//!    for its **probation** (`probation`). A member that was leaving exits instead.
//!
//! If the member accepts no connections, or accepts them too late, the accuser puts the verdict into its reply to
//! the member's next gossip. A member that can open no connections asks a caller to be its accuser.
//!
//! A node that keeps losing contact reports that fault itself, and skips the probes of step 3 (`flapping`).
//!
//! A node whose disk is full refuses writes quickly, so no call to it is slow. It too asks its callers to be its
//! accusers. The disk is a fault only if the peers have room to spare. When the store's own data fills all disks, every
//! node must stay in service, because only deletions can free its space.
//!
//! The fail-slow detectors IASO (Panda et al. 2019) and Perseus (Lu et al. 2023) also compare a node with its
//! peers.
//!
//! # What a member that is out of service still is
//!
//! It is no replica and serves no client. In every other respect it is a running member, as far as its fault allows:
//!
//! - It is **no side of a partition**, because the others know that it accepts no writes.
//! - It is a **contact and a relay**: the others probe it, and it bridges the links that are cut between them.
//! - It is a **voter**: it breaks the tie between an even number of members.
//!
//! It never judges another member, because its own fault would make every peer look bad.
//!
//! # Why this is safe
//!
//! The verdict is made by peers, but carried out by the member itself. Its own DOWN record is therefore proof
//! that it has stopped serving, and no timing assumption is needed to continue without it. If the verdict
//! cannot reach the member in either direction, the member is silent and the failure detector removes it. A
//! member that returns has a new generation, just like a node that was declared down while it hung.
//!
//! An examiner votes to remove only one member of the ring at a time. Two majorities have an examiner in common, so
//! the second of two members is only spared by examiners that count the first one as absent, or that have since
//! seen it pass every probe of an examination. An accuser probes once more before it sends a verdict, so it drops the
//! verdict on a member that has recovered. If that member relapses just then, its own check in step 5 remains.

mod diagnosis;
mod examiner;
mod flapping;
mod news;
mod panel;
mod probation;
mod probe;
mod review;
mod timing;

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};

use self::examiner::Examiner;
use self::flapping::Reconnections;
pub(super) use self::news::HealthNews;
use self::probation::OwnHealth;
pub use self::probe::Vitals;
use self::review::Reviews;
use super::Node;
use crate::sys::Mutex;

/// The state of a node's health checks. Each lock is held briefly, and never during a call.
#[derive(Default)]
pub(super) struct Health {
    /// True while this node is out of service. Requests read it without a lock.
    is_out_of_service: AtomicBool,
    /// True while the service refuses values because its disk is full.
    is_disk_full: AtomicBool,
    /// The generation under which this node joined, or returned from its last probation.
    serving_since: AtomicI64,
    /// This node's own fault and probation.
    own: Mutex<OwnHealth>,
    /// When this node last regained contact with its peers.
    reconnections: Mutex<Reconnections>,
    /// The reviews that this node runs as an accuser.
    reviews: Mutex<Reviews>,
    /// The examinations that this node runs for accusers, and its vote.
    examiner: Examiner,
}

impl Node {
    /// Returns true while this node is out of service because its peers have found it faulty. It is then off
    /// the ring and owns no keys. Never blocks.
    pub fn is_out_of_service(&self) -> bool {
        self.shared.health.is_out_of_service.load(SeqCst)
    }

    /// Records whether the service's disk is full. Never blocks.
    pub(crate) fn set_disk_full(&self, is_full: bool) {
        self.shared.health.is_disk_full.store(is_full, SeqCst);
    }

    fn is_disk_full(&self) -> bool {
        self.shared.health.is_disk_full.load(SeqCst)
    }

    /// Returns true if this node may accuse and examine others. A node that is faulty or overloaded itself is no
    /// judge, and its probes would add to the load that makes everybody look slow.
    fn is_fit_to_examine(&self) -> bool {
        !self.is_out_of_service() && !self.is_overloaded()
    }
}
