//! `storework`: runs a command once for each name in a list, spread over any number of machines.
//!
//! `crate::client::work` decides who runs which task. This module runs the tasks as processes:
//!
//! ```text
//! storework          reads the list, calls the store and prints; it has a thread for each slot of `-j`
//! ├─ task-runner     runs the tasks of one slot, and collects their output in a temporary file
//! │  └─ COMMAND
//! └─ task-runner
//!    └─ COMMAND
//! ```
//!
//! A runner has a session of its own, and knows when the claim on its task can expire. A task and all its processes
//! therefore end in time even if `storework` is killed or stopped.

mod collect;
mod control;
mod display;
mod list;
mod messages;
mod options;
mod ordered;
mod output;
mod placeholder;
mod results;
mod runner;
mod script;
mod slot;
mod template;
mod work;

use std::env;
use std::process::ExitCode;

use self::display::Bar;
use self::options::Options;
use crate::base::error::Error;
use crate::client::work::Job;

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    if env::args_os()
        .next()
        .is_some_and(|name| name == runner::TITLE)
    {
        return runner::main();
    }
    super::run(run)
}

fn run(mut options: Options) -> Result<ExitCode, Error> {
    let given = [&options.lists[..], &options.command].concat();
    let (words, lists) = list::split_at_lists(&given);
    let has_command = !words.is_empty() || options.shell.is_some();
    // GNU parallel prints what it collects.
    options.output |= options.keep_order && !has_command;
    options.wait |= options.collects() && has_command;
    let is_control =
        options.job.is_none() || options.status || options.forget || options.retry_failed;
    if !options.lists.is_empty() && !words.is_empty() {
        return Err(Error::Usage(
            "put -- before the command, and ::: after it".into(),
        ));
    }
    if !words.is_empty() && options.shell.is_some() {
        return Err(Error::Usage(
            "--shell takes the place of the command, so put quotes around all of it".into(),
        ));
    }
    if !has_command && (!lists.is_empty() || options.dry_run || !is_control && !options.collects())
    {
        return Err(Error::Usage(
            "the command is missing; put it after --, or use --shell".into(),
        ));
    }

    let store = options.client.ring()?;
    let Some(name) = &options.job else {
        return control::list(&store);
    };
    let job = Job::open(store, name)?;
    if has_command {
        work::run(job, name, &options, words, lists)
    } else if options.status {
        control::status(&job, name, options.json)
    } else if options.forget {
        control::forget(&job, name)
    } else if !options.collects() {
        control::retry_failed(&job, name)
    } else {
        if options.retry_failed {
            job.retry_failed()?;
        }
        collect::prepare(&options)?;
        collect::run(&job, name, &options, &Bar::new(), 0)
    }
}
