//! The log, which puts all writes of a cluster into one order.
//!
//! One member is the *leader*. It runs requests one after another, and sends what they have done to all members as a
//! *frame*. A frame is committed when every member has it, and only then does anybody apply it or reply. This is the
//! design of PacificA (Lin and others, 2008). A majority would commit sooner, but no member could then answer a read
//! by itself.
//!
//! | term | meaning |
//! |---|---|
//! | request | What takes effect at one instant: a command, a `MULTI`, a script, a native write or transaction. |
//! | origin | The member that a request's client is connected to. |
//! | frame | The outcome of a batch of requests: effects on keys, messages and replies. |
//! | holder | A member that has every key of a range of the ring. |
//! | slice | A member's part of a frame: the effects on its ranges, and its messages and replies. |
//! | tail | The frames that a member has, but does not know to be committed. |
//! | epoch | The time of one configuration, which names the members and the leader. |
//! | cut | The last frame that a new epoch keeps. The frames after it are dropped. |
//!
//! ```text
//!  origin                     leader                     other member
//!    |------- Requests -------->|                             |
//!    |                          | runs them, makes a frame    |
//!    |<-------- Append ---------|---------- Append ---------->|
//!    | syncs                    | syncs                       | syncs
//!    |--------- Stored -------->|<--------- Stored -----------|
//!    |<------- Committed -------|--------- Committed -------->|
//!    | applies, replies         | applies                     | applies
//! ```
//!
//! # Rules
//!
//! 1. **Only the leader makes frames.** It runs requests against its table and its tail. A frame carries effects and
//!    no commands, so scripts need not be deterministic. A request lies within one frame. Times never go back.
//! 2. **A frame is committed when every member has stored its slice,** even an empty one. Several frames may be in
//!    flight, and they are stored in order.
//! 3. **Nothing uncommitted is visible.** Tables hold only committed frames. Every reply that the leader computes
//!    travels in a frame, even an error or a read, because it may depend on the tail.
//! 4. **A holder with a lease answers a read by itself,** once it has applied the frames that touch the keys and that
//!    were in its tail when the read arrived. [`local`](super::local) does that.
//! 5. **Every change is one barrier,** whether a node has died, joined, left or finished a copy, or the whole cluster
//!    restarts. Each member *seals*: it takes no more frames, and reports its last one. The
//!    [consensus](super::consensus) chooses the next members with the cut, which is the smallest last frame of the
//!    members that stay. They commit their frames up to the cut, and drop the others. A removed member's lease has run
//!    out by then.
//! 6. **An origin that stays knows the fate of each request.** It has happened if a frame up to the cut has its reply.
//!    Otherwise the origin sends it again, to the next leader. An origin that was removed cannot tell.
//! 7. **No write is acknowledged or read from one disk,** once a cluster has had three. If one holder of a range stays,
//!    the log remains sealed until another node has copied that holder's table and tail.
//! 8. **A range without a holder is closed** until a node that held it returns, so a key never has two histories. The
//!    other ranges go on only if the cut is a known commit, because the absent holders may lack any later frame.
//!
//! ```text
//!  proposer                             other member
//!    |------ promised ballot, seal ------->| seals
//!    |<----- promised ballot, seal --------|
//!    |------ accepted members and cut ---->|
//!    |<----- accepted ---------------------|
//!    |------ configuration --------------->| starts, and dials the leader
//! ```
//!
//! # Simplifications
//!
//! - **A move needs no frames of its own.** A barrier takes a few milliseconds, so one begins the move and another ends
//!   it, and a seal never has to account for half a move.
//! - **A large value travels in its frame,** as a patch if it has a base. It then commits, replays and is cut like any
//!   other effect. The price is that all writes wait while a whole one is copied, as after a `RENAME`.
//! - **A member reads the keys that it does not hold through the leader,** which caches them.
//!
//! | part | job |
//! |---|---|
//! | `driver` | Runs the core with threads, and carries out its outputs. |
//! | `executor` | Runs the requests at the leader. |
//! | `draft` | Holds the frame that the leader is making. |
//! | `foreign` | Fetches the keys that the leader does not hold. |
//! | `mirror` | Keeps the legacy nodes in step. |
//! | `room` | Refuses the writes that would not fit. |
//! | `link` | Carries messages between the leader and another member. |
//! | `core` | Decides what to send, store and commit. It has no sockets, clocks, threads or files. |
//! | `message` | Defines the messages. |

mod core;
mod draft;
mod driver;
mod executor;
mod foreign;
mod link;
mod message;
mod mirror;
mod room;

pub(crate) use self::core::{Patience, Received};
pub(crate) use self::draft::Draft;
pub(crate) use self::driver::{Chore, Log, OnReply, reply_alone};
pub(crate) use self::executor::{NAMES_TIME, Native, Port};
pub(crate) use self::message::{Body, Language};
pub(crate) use self::mirror::{is_owed, is_superseded, stamp_of};
pub(crate) use self::room::{Allowance, Growth};
pub(crate) use super::consensus::layout::Seat;
