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
//! | slice | A member's part of a frame: the effects, and the messages and replies that are meant for it. |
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
//! 4. **A member answers a read by itself,** once it has applied the frames that touch the keys and that were in its
//!    tail when the read arrived. [`local`](super::local) does that.
//!
//! The configuration is fixed: an epoch begins when all members have started, and lasts as long as any of their
//! processes. No member can be removed behind its back, so reads need no lease. While a member is away, writes wait.
//!
//! | part | job |
//! |---|---|
//! | `driver` | Runs the core with threads, and carries out its outputs. |
//! | `executor` | Runs the requests at the leader. |
//! | `draft` | Holds the frame that the leader is making. |
//! | `link` | Carries messages between the leader and another member. |
//! | `core` | Decides what to send, store and commit. It has no sockets, clocks, threads or files. |
//! | `message` | Defines the messages. |

mod core;
mod draft;
mod driver;
mod executor;
mod link;
mod message;

pub(crate) use self::core::{Patience, Received};
pub(crate) use self::draft::Draft;
pub(crate) use self::driver::{Log, OnReply, reply_alone};
pub(crate) use self::executor::Port;
pub(crate) use self::link::{OPEN_LINK, accept_call};
pub(crate) use self::message::{Body, Language, Seat};
