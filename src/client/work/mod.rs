//! The work queue of `storework`, which is built from locks and conditional writes. The nodes know nothing of it.
//!
//! A *job* has one *task* for each name that some *worker* has listed. Workers take names only from their own
//! lists, and use the store only to agree on who runs which task. A job has two kinds of keys:
//!
//! | key | value |
//! |---|---|
//! | `storework/JOB/task/NAME` | The task's [`Record`], which changes only by conditional writes. |
//! | `storework/JOB/worker/ID` | The lock of a worker's *session*. Each session has a new random id. |
//!
//! A worker *claims* a task by writing its session's id into the record, and later replaces that claim with the
//! result. A claim counts only while the session's lock exists. One renewal therefore keeps all claims of a worker,
//! and one deletion gives them all back. A worker stops its tasks before its lock can expire, and then starts a new
//! session. A lock that has gone never returns, so others can take over a claim without locking anything.
//!
//! `job` has the calls to the store, `shares` and `backlog` order the tasks, and `worker` runs the threads.

mod backlog;
mod job;
mod record;
mod session;
mod shares;
mod worker;

pub use self::backlog::Progress;
pub use self::job::{Job, JobStatus};
pub use self::record::Record;
pub use self::session::Session;
pub use self::worker::{Outcome, Settings, Slot, Task, Worker};
