//! `storework`: runs a command once for each name in a list, spread over any number of machines.
//!
//! `crate::client::work` decides who runs which task. This module runs the tasks as processes:
//!
//! ```text
//! storework          reads the list, calls the store and prints; it has a thread for each slot of `-j`
//! ├─ task-runner     runs the tasks of one slot, and collects their output in two temporary files
//! │  └─ COMMAND
//! └─ task-runner
//!    └─ COMMAND
//! ```
//!
//! A runner has a session of its own, and knows when the claim on its task can expire. A task and all its processes
//! therefore end in time even if `storework` is killed or stopped.

mod control;
mod display;
mod messages;
mod options;
mod runner;
mod slot;
mod template;
mod work;

use std::env;
use std::process::ExitCode;

use self::options::Options;
use crate::client::work::Job;

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    if env::args_os()
        .next()
        .is_some_and(|name| name == runner::TITLE)
    {
        return runner::main();
    }
    super::run(|options: Options| {
        let store = options.client.ring()?;
        let Some(name) = &options.job else {
            return control::list(&store);
        };
        let job = Job::open(store, name)?;
        if options.status {
            control::status(&job, name, options.json)
        } else if options.forget {
            control::forget(&job, name)
        } else if options.command.is_empty() {
            control::retry_failed(&job, name)
        } else {
            work::run(job, name, &options)
        }
    })
}
