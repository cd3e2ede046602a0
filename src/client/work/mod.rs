//! The work queue of `storework`, which is built from locks and conditional writes. The nodes know nothing of it.
//!
//! A *job* has one *task* for each name that some *worker* has listed, or several if the name stands for different
//! files on different machines. Workers take names only from their own lists, and use the store to agree on who runs
//! which task, and to keep the results. A job has these keys under `storework/JOB/`:
//!
//! | key | value |
//! |---|---|
//! | `plan` | The [`Plan`]: the command, the rule for halting, and the workers' sessions. |
//! | `task/NAME` | The name's `Record`: its tasks, who has listed them, and their results. |
//! | `worker/ID` | The lock of a worker's *session*. Each session has a new id. |
//! | `output/ID/N`, `output/bytes` | The chunks of the outputs that do not fit into a record, and their total size. |
//!
//! A worker *claims* a task by writing its session's id into the record, and later replaces that claim with the
//! result. A claim counts only while the session's lock exists. One renewal therefore keeps all claims of a worker,
//! and one deletion gives them all back. A worker stops its tasks before its lock can expire, and then starts a new
//! session. A lock that has gone never returns, so others can take over a claim without locking anything.
//!
//! | modules | job |
//! |---|---|
//! | `record`, `plan`, `files`, `place` | The stored values, and the fingerprints of files. |
//! | `listing`, `backlog` | Decide which task is a worker's file, and which task runs next. |
//! | `job`, `output`, `holding`, `review`, `preview`, `session`, `outages` | Call the store. |
//! | `worker`, `intake`, `clerk`, `halting`, `desk`, `slot` | The threads of a worker, and the queues between them. |

mod backlog;
mod clerk;
mod desk;
mod files;
mod halting;
mod holding;
mod intake;
mod job;
mod listing;
mod outages;
mod output;
mod place;
mod plan;
mod preview;
mod record;
mod review;
mod session;
mod slot;
mod worker;

pub use self::backlog::Progress;
pub use self::holding::{Holding, Inherited};
pub use self::job::{Adoption, Job, JobStatus, NamedTasks};
pub use self::outages::Outages;
pub use self::output::Captured;
pub use self::plan::{Command, Event, Halt, Plan};
pub use self::preview::Preview;
pub use self::record::{Failure, Run, Task, values};
pub use self::session::Session;
pub use self::slot::{Attempt, Outcome, Slot};
pub use self::worker::{Settings, Worker};
