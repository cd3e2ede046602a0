//! The options and the help of `storework`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Parser};

use crate::programs::cli::{self, ClientOptions};

const USAGE: &str = "storework [OPTIONS] <JOB> -- <COMMAND>...  (reads names from stdin)
       storework [OPTIONS] --status|--retry-failed|--forget <JOB>
       storework [OPTIONS] --list";

const AFTER_HELP: &str = concat!(
    "Examples:\n  \
    find /data -name '*.gz' | storework -j 4 nightly -- gzip -t\n  \
    storework --status nightly\n\n\
    Signals: SIGINT (Ctrl-C), SIGTERM and SIGHUP stop the running tasks and give them back to the job.\n\n",
    cli::client_statuses!(
        "0 on success; 1 if a task on this machine's list has failed, or if there is no job to show or retry",
        "; 5 if --forget finds workers",
        "; 126 if the command cannot be run; 127 if it was not found; 130 after a signal"
    )
);

/// Run a command once for each name in a list, spread over all machines that run the same job
///
/// The machines may list the same names or different ones, and may start at any time. Each name is completed once, by
/// a machine that has listed it. The command exits when all names on its own list are finished. If you run it again,
/// it skips the finished names.
///
/// A task runs again if its machine dies.
#[derive(Parser)]
#[command(name = "storework", version, disable_help_flag = true, after_help = AFTER_HELP)]
#[command(override_usage = USAGE)]
#[command(mut_arg("timeout", |timeout| timeout.help("End the whole worker with status 4 after this long")))]
#[command(group(ArgGroup::new("control").conflicts_with_all(["command", "retry_failed"])))]
pub struct Options {
    /// Tasks at a time [default: the number of processors]
    #[arg(short, long, short_alias = 'P', value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub jobs: Option<u16>,

    /// Names end with a zero byte, as from `find -print0`
    #[arg(short = '0', long)]
    pub null: bool,

    #[command(flatten)]
    pub text: cli::TextOptions,

    /// Read the names from FILE instead of stdin
    #[arg(short, long, value_name = "FILE")]
    pub arg_file: Option<PathBuf>,

    /// Run a task that has failed up to N more times
    ///
    /// Retries run after the other tasks, on any machine that has listed the name. Only the stdout of the last attempt
    /// is printed. Unlike in GNU parallel, N does not include the first attempt.
    #[arg(long, value_name = "N", default_value = "0")]
    pub retries: u32,

    /// Fail a task that takes longer, such as 90s or 2h
    #[arg(long, value_name = "TIME", value_parser = time_limit)]
    pub time_limit: Option<Duration>,

    /// Time until a dead worker's claims end
    ///
    /// The time is from 1s to 1d. With a shorter time, a shorter outage of the cluster stops the running tasks. A task
    /// that is stopped has a sixth of this time, and at most 5s, between SIGTERM and SIGKILL.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = cli::lock_ttl)]
    pub ttl: Duration,

    /// Longest wait for an unavailable store
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = cli::duration)]
    pub max_outage: Duration,

    /// Print the job's progress, workers and failures
    #[arg(long, group = "control", help_heading = "Jobs")]
    pub status: bool,

    /// Print the status as JSON
    ///
    /// The schema is src/guide/schema/storework.json.
    #[arg(long, requires = "status", conflicts_with_all = ["command", "retry_failed", "forget", "list"],
        help_heading = "Jobs")]
    pub json: bool,

    /// Queue the failed tasks again; with a command, run them
    ///
    /// With a command, this applies only to the names on this machine's list.
    #[arg(long, help_heading = "Jobs")]
    pub retry_failed: bool,

    /// Delete the job, so that all its names can run again
    #[arg(long, group = "control", help_heading = "Jobs")]
    pub forget: bool,

    /// Print the names of all jobs
    #[arg(long, group = "control", conflicts_with = "job", help_heading = "Jobs")]
    list: bool,

    /// Name of the job, which must be the same on all its machines
    #[arg(required_unless_present = "list")]
    pub job: Option<String>,

    /// Command to run; the name replaces {}, or else comes last
    ///
    /// {.} is the name without its extension, {/} its last component, {//} its directory, and {/.} the last component
    /// without its extension. No shell is involved. If you need a shell, write: sh -c 'gzip -t "$1"' sh {}
    ///
    /// The command has no input and no terminal. A task lasts until its command has exited and all its processes have
    /// closed stdout and stderr, and its output is printed then. The variable THRIFTY_TASK_TOKEN gives it a fencing
    /// token, which grows with each attempt at the same name.
    #[arg(last = true, required_unless_present_any = ["control", "retry_failed"])]
    pub command: Vec<OsString>,

    #[command(flatten)]
    pub client: ClientOptions,
}

fn time_limit(text: &str) -> Result<Duration, String> {
    match cli::duration(text)? {
        Duration::ZERO => {
            Err("the limit must be above zero; without this option, there is no limit".into())
        }
        limit => Ok(limit),
    }
}
