//! Runs commands against the store.
//!
//! Most commands, and all scripts and transactions, are a function from the entries of some keys to new entries and a
//! reply. The `updater` runs them by a read and a conditional write, or by a transaction of the store if there are
//! several keys. Plain reads, writes and increments go to the store directly.
//!
//! | part | job |
//! |---|---|
//! | `pipeline`, `transaction` | Collect consecutive commands, and the commands between `MULTI` and `EXEC`. |
//! | `batch`, `exec` | Run a connection's tasks in order, and turn a transaction into a task. |
//! | `updater` | Runs the tasks of all connections that must read a key before they write it. |
//! | `order`, `contention` | Decide which tasks may run together, and when to take turns with other nodes. |
//! | `arrivals`, `group` | Combine the tasks that wait for the same keys into one round. |
//! | `evaluation`, `outbox` | Apply a task, and send its messages after its writes. |
//! | `script_host`, `operator` | Run a script's commands, and apply an operation. |
//! | `workspace` | Holds the keys of a round. |
//! | `writes`, `need` | Turn operations into writes, and call the store. |
//! | `catalog` | Lists and flushes the keys of all members. |
//! | `task` | Defines what can happen at one instant. |
//! | `memory` | Reserves the memory for values and replies. |

pub(super) mod arrivals;
pub(super) mod batch;
mod catalog;
pub(super) mod contention;
pub(super) mod evaluation;
pub(super) mod exec;
pub(super) mod group;
pub(super) mod memory;
pub(super) mod need;
pub(super) mod operator;
pub(super) mod order;
pub(super) mod outbox;
pub(super) mod pipeline;
pub(super) mod script_host;
pub(super) mod task;
pub(super) mod transaction;
pub(super) mod updater;
pub(super) mod workspace;
pub(super) mod writes;
