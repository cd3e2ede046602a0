//! Runs commands against the store.
//!
//! Most commands, and all scripts and transactions, are a function from a key's entry to a new entry and a reply. The
//! `updater` runs them by a read and a conditional write. Plain reads, writes and increments go to the store directly.
//!
//! | part | job |
//! |---|---|
//! | `pipeline`, `transaction` | Collect consecutive commands, and the commands between `MULTI` and `EXEC`. |
//! | `batch`, `exec` | Run a connection's tasks in order, and split a transaction by its keys. |
//! | `updater` | Runs the tasks of all connections that must read a key before they write it. |
//! | `lanes` | Divides a batch's tasks by their keys. |
//! | `order`, `contention` | Decide which tasks may run together, and when to take turns with other nodes. |
//! | `group` | Combines the tasks that wait for one key into one write. |
//! | `evaluation`, `outbox` | Apply a task to a key's entry, and send its messages after its write. |
//! | `script_host`, `writes`, `need` | Run a script's commands, turn operations into writes, and call the store. |
//! | `task` | Defines what can happen to a key at one instant. |
//! | `memory` | Reserves the memory for values and replies. |

pub(super) mod batch;
pub(super) mod contention;
pub(super) mod evaluation;
pub(super) mod exec;
pub(super) mod group;
pub(super) mod lanes;
pub(super) mod memory;
pub(super) mod need;
pub(super) mod order;
pub(super) mod outbox;
pub(super) mod pipeline;
pub(super) mod script_host;
pub(super) mod task;
pub(super) mod transaction;
pub(super) mod updater;
pub(super) mod writes;
