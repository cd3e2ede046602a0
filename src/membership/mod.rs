//! The membership protocol, by which every node learns about every member and all nodes converge on the
//! same list of members.
//!
//! The core of the protocol is a state machine that does no I/O. Its inputs are the time, the outcomes
//! of calls, and incoming requests. Its outputs are events and calls to make. A driver owns the
//! sockets, the clock and the lock (see `Membership`). A test can therefore run a thousand nodes in
//! one thread and repeat the run from a random seed.
//!
//! # Records
//!
//! A node keeps one [`Member`] record for each location. The record holds a status and an incarnation,
//! which is a version number that only the member itself raises. When two records of the same location
//! are merged, the larger record wins, so the order in which records arrive does not matter.
//!
//! A member marks itself ALIVE or LEFT. A node that cannot reach the member marks it SUSPECT, and marks
//! it DOWN when the suspect timeout expires. If a member receives a record about itself that is larger
//! than its own record, it *refutes* that record by announcing a higher incarnation.
//!
//! The **digest** is the sum of the hashes of all live members' records. Nodes with equal digests know
//! the same live members. The **ring** contains the live members, and also DOWN members during their
//! grace period of a few seconds.
//!
//! # Terms for absent members
//!
//! | term | meaning | name in interfaces |
//! |---|---|---|
//! | left | The member announced that it is leaving. | |
//! | down | The member did not reply and did not refute the suspicion. It is either out of reach or has exited. | |
//! | out of reach | The member is down, but may be running on the other side of a network partition. | |
//! | silent | The member is out of reach and not out of service, so it may be serving. | `silent` |
//! | exited | There is proof that the member's process is not running (see `core/failure_detector`). | `exited`, `has_ended` |
//! | gone | The member has left, is down, or was dropped by the other members or by an operator. | `gave_up` |
//! | isolated | This node has not heard from any member for two seconds. A node only says this about itself. | |
//! | missing | A store that restarts from disk is waiting for this member. | |
//!
//! # How a node joins
//!
//! 1. The new node marks itself ALIVE, with the current time in milliseconds as its incarnation. It
//!    calls `exchange` on its seeds (the configured peers) and requests all records.
//! 2. The first seed that replies merges the new node's record and returns all of its own records. The
//!    new node thus has the whole ring after one call.
//! 3. Both nodes have learned a record, so both become *hot*. A hot node exchanges its *rumors*
//!    (recently changed records) with 2 random members, first within 20 ms and then every 100 ms. A
//!    node that learns something from a request becomes hot too, and says so in its reply. This is
//!    rumor mongering with feedback and a counter (Demers et al., 1987).
//! 4. A node becomes *cold* and stops gossiping after 3 consecutive exchanges from which neither side
//!    learned anything.
//! 5. Anti-entropy repairs whatever the rumors missed. Every exchange compares digests. If the digests
//!    differ and no rumor explains the difference, the two nodes send each other all their records (a
//!    *push-pull*).
//!
//! # How a crash is detected
//!
//! 1. Each node probes two members per second: its successor in sorted order, and the next member of a
//!    shuffled list (SWIM: Das, Gupta and Motivala, 2002). Some call to a crashed member therefore
//!    fails within a second. Either the connection is *refused*, which most likely means that the
//!    process has exited, or there is *no reply* for half a second.
//! 2. The caller sends `ping_req` to three other members, the *helpers*, which probe the failed member.
//!    This indirect probe succeeds if any helper reaches the member, or if a message from the member
//!    arrives.
//! 3. If the indirect probe fails, the caller marks the member SUSPECT, and this spreads as a rumor.
//!    The suspect stays on all rings. On average, eight of the nodes that learn of the suspicion send
//!    it to the suspect, so that the suspect can refute it.
//! 4. Without a refutation, the suspect is marked DOWN and removed from the ring after 1 or 2 s (refused)
//!    or 4 s (no reply). This also spreads as a rumor. A node that seems slow itself waits up to four
//!    times as long for a suspect that does not reply (see `core/local_health`).
//! 5. The DOWN record is kept for at least a day, and the location is called occasionally. If the
//!    member is still running, for example after a network partition has healed, that call delivers the
//!    DOWN record and the member refutes it. No ALIVE or LEFT record of the same generation can replace
//!    a DOWN record. The member must return with a new generation, even if it only wants to leave.
//!
//! If a helper reaches the member in step 2 and another direct call gets no reply, only the direct link to
//! the member is cut (see `cut_links`). The service then calls the member through
//! the helper, and the node probes the direct link every second.
//!
//! The driver also reports failed calls of the service that runs on the node (see
//! `report_unreachable`). The member is then probed immediately and
//! with shorter timeouts. If the process has exited, steps 1 to 4 take about 200 ms.
//!
//! # The grace period after a network partition
//!
//! When the two sides of a partition meet again, each side has the other side's members marked DOWN. If
//! these records took effect immediately, nearly all members would briefly drop off the rings. A member
//! that changes directly from ALIVE to DOWN at a node therefore stays on that node's ring for a *grace
//! period* of 4 s. A member that has been SUSPECT for less than 1 s stays until that second is over.
//! Both periods are long enough for a refutation.
//!
//! # Pauses of the node's own process
//!
//! After a process has been suspended or starved of CPU time, all its calls time out at once. The state
//! machine detects such a pause because a tick arrives late. It ignores the calls that got no reply
//! during the pause, and extends all suspect timeouts by the lost time. It also starts to gossip, to
//! learn whether other nodes suspect it.
//!
//! # Limits
//!
//! - A node holds at most 5,000 live members and 4,000 tombstones. It rejects further live members, and
//!   reports this once per minute and sender. If there are too many tombstones, it drops the oldest.
//! - A gossip message has at most 10,000 records, and a node has at most 16 calls in flight.
//! - The times of nodes may differ by hours, and may be set back by hours. A node whose time is a day
//!   behind rejects the records of other nodes and reports an event. To avoid this, the driver passes
//!   the cluster time rather than the wall-clock time.
//! - A member has at most 4 KiB of tags. All records must fit into one message, which allows about
//!   4,000 members if all of them use that much.
//! - This module does no authentication. It merges the records of any node that can connect.
//! - A group of nodes cannot find the rest of the cluster if every other node that it ever knew is gone
//!   for good.
//! - A crash and a network partition look the same: each side of a partition sees the other members as
//!   crashed. All sides keep running, and they merge when they meet again.
//!
//! # Map
//!
//! | file | content |
//! |---|---|
//! | `core` | `Membership`: the state of one node, and its construction |
//! | `core/inputs`, `core/queries` | the inputs that the driver passes in, and the read-only queries |
//! | `core/schedule` | when a node gossips, probes and reconnects |
//! | `core/calls` | how calls are made, and what an `exchange` contains |
//! | `core/merge`, `core/apply` | merging received records, and acting on a changed record |
//! | `core/failure_detector` | how failed calls lead to SUSPECT and DOWN |
//! | `core/local_health` | whether this node is the slow one |
//! | `core/withdrawal` | how a member that is out of service declares itself DOWN, and returns |
//! | `core/legacy` | legacy nodes, which do not know `exchange` |
//! | `member`, `tags`, `table`, `gossip` | the member record, its tags, the table of all records, and the gossip message |
//! | `action`, `event`, `core/reports` | the outputs: calls to make, and events |
//! | `config` | all constants, with their units and reasons |
//! | `core/timers` | deadlines, at most one for each location |

pub(crate) mod action;
pub(crate) mod config;
pub(crate) mod core;
mod event;
pub(crate) mod gossip;
mod member;
pub(crate) mod table;
pub(crate) mod tags;

pub use crate::base::rng::Rng;
pub(crate) use action::{Action, Failure, Outcome, Reply, Request};
pub(crate) use config::Config;
pub(crate) use core::merge::networks_fit;
pub(crate) use core::{Membership, Now};
pub use event::{Event, EventKind, RejectReason};
pub(crate) use gossip::Gossip;
pub use member::{Member, Status};
pub(crate) use table::MemberTable;
pub use tags::Tags;
