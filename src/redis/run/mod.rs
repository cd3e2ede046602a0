//! Runs commands on the log: reads at their origin, and everything else at the leader.
//!
//! A connection sends its consecutive commands to the leader as the *steps* of one request. The leader runs them
//! against the keys of its frame, and encodes the replies, so the origin only has to copy them.
//!
//! | part | job |
//! |---|---|
//! | `leader` | Runs the steps of a frame, and takes the messages of committed frames. |
//! | `read` | Answers a read at its origin. |
//! | `waiters`, `watches` | Hold the blocked commands and the watched keys of all clients, at the leader. |
//! | `command` | Runs one command, script or transaction. |
//! | `script` | Runs a script, and the commands that it calls. |
//! | `workspace` | Holds the keys that commands have opened, and can undo their changes. |
//! | `catalog` | Lists the keys for `SCAN` and its relatives. |
//! | `quota` | Limits the memory that a command takes. |
//! | `greeting` | Tells a new leader about the waiters and subscribers of an origin. |
//! | `steps` | Defines what the origin and the leader tell each other. |

mod catalog;
mod command;
mod greeting;
pub(super) mod leader;
pub(super) mod quota;
pub(super) mod read;
mod script;
pub(super) mod steps;
mod waiters;
mod watches;
mod workspace;
