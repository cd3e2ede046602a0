//! The options and the help of `storework`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Parser};
use regex_lite::Regex;

use crate::client::work::Halt;
use crate::programs::cli::{self, ClientOptions};

const USAGE: &str = "storework [OPTIONS] <JOB> -- <COMMAND>... [::: <NAME>...]
       storework [OPTIONS] <JOB> --shell <SCRIPT> [::: <NAME>...]
       storework [OPTIONS] --wait|--output|--results <DIR>|--joblog <FILE> <JOB>
       storework [OPTIONS] --status|--retry-failed|--forget <JOB>
       storework [OPTIONS] --list";

const AFTER_HELP: &str = concat!(
    "Examples:\n  \
    find /data -name '*.gz' | storework -j 4 nightly -- gzip -t\n  \
    storework lines --shell 'zcat {} | wc -l' ::: *.gz\n  \
    storework --wait --output --tag lines\n\n\
    Signals: SIGINT (Ctrl-C), SIGTERM and SIGHUP stop the running tasks and give them back to the job.\n\n",
    cli::client_statuses!(
        "0 on success; 1 if a task has failed, or if there is no such job",
        "; 5 if --forget finds workers; 6 if the job is unfinished",
        "; 126 if the command cannot be run; 127 if it was not found; 130 after a signal"
    )
);

/// Run a command once for each name in a list, spread over all machines that run the same job
///
/// The names come from stdin, from -a, or after :::. The machines may list the same names or different ones, and may
/// start at any time. Each name is completed once, by a machine that has listed it. The command exits when all names on
/// its own list are finished. If you run it again, it skips the finished names, unless their files have changed.
///
/// A task runs again if its machine dies.
#[derive(Parser)]
#[command(name = "storework", version, disable_help_flag = true, after_help = AFTER_HELP)]
#[command(override_usage = USAGE)]
#[command(mut_arg("timeout", |timeout| timeout.help("End the whole worker with status 4 after this long")))]
#[command(group(ArgGroup::new("collect").multiple(true)))]
#[command(group(ArgGroup::new("control").conflicts_with_all(["command", "shell", "lists", "retry_failed", "collect"])))]
pub struct Options {
    /// Tasks at a time [default: the number of processors]
    #[arg(short, long, short_alias = 'P', value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub jobs: Option<u16>,

    /// Run SCRIPT with sh, instead of a command
    ///
    /// A placeholder becomes a quoted variable, so the shell never runs a name. The name is also $1.
    #[arg(long, value_name = "SCRIPT")]
    pub shell: Option<OsString>,

    /// Print the commands that would run, and run none
    #[arg(long, conflicts_with_all = ["control", "collect"])]
    pub dry_run: bool,

    /// Names end with a zero byte, as from `find -print0`
    #[arg(short = '0', long)]
    pub null: bool,

    #[command(flatten)]
    pub text: cli::TextOptions,

    /// Read the names from FILE instead of stdin
    #[arg(short, long, value_name = "FILE")]
    pub arg_file: Option<PathBuf>,

    /// Split each name into {1}, {2} and so on
    ///
    /// The separator is a regular expression, such as , or \t. Spaces around a column are removed, and quotes have no
    /// meaning.
    #[arg(short = 'C', long, value_name = "REGEX", value_parser = separator)]
    pub colsep: Option<Regex>,

    /// Give each command up to N names
    ///
    /// Each name is still completed once, so any names may end up together. They share the command's result.
    #[arg(short = 'n', long, value_name = "N", default_value = "1",
        value_parser = clap::value_parser!(u16).range(1..=5000))]
    pub max_args: u16,

    /// Run a task that has failed up to N more times
    ///
    /// Retries run after the other tasks, and on another machine if a running worker there has listed the name. Only
    /// the stdout of the last attempt is printed. Unlike in GNU parallel, N does not include the first attempt.
    #[arg(long, value_name = "N", default_value = "0")]
    pub retries: u32,

    /// End the whole job early, as with now,fail=1
    ///
    /// The rule is `now` to stop the running tasks or `soon` to let them finish, then fail, success or done, and then
    /// a number or a percentage of tasks. With a percentage, tasks start only when the list has ended. The job keeps
    /// the rule until a worker gives another one, or `never`.
    #[arg(long, value_name = "RULE", alias = "halt-on-error")]
    pub halt: Option<Halt>,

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

    /// Start each line of output with the task's name
    #[arg(long, help_heading = "Results")]
    pub tag: bool,

    /// Print the output in the order of the list
    ///
    /// A worker prints its own tasks, and what a dead worker was holding back. Without a command, this is the same as
    /// --output.
    #[arg(short, long, help_heading = "Results", conflicts_with = "control")]
    pub keep_order: bool,

    /// Wait for all machines, and exit with the job's status
    ///
    /// If tasks are waiting but no worker has run for --ttl, the status is 6. With a command, --output, --results and
    /// --joblog imply this option.
    #[arg(long, group = "collect", help_heading = "Results")]
    pub wait: bool,

    /// Print the output of all machines, in order
    #[arg(long, group = "collect", help_heading = "Results")]
    pub output: bool,

    /// Save the output of all machines in DIR/1/NAME/
    #[arg(long, group = "collect", value_name = "DIR", value_parser = directory, help_heading = "Results")]
    pub results: Option<PathBuf>,

    /// Save the status, host and time of all tasks
    ///
    /// The file has GNU parallel's columns, and - stands for stdout.
    #[arg(long, group = "collect", value_name = "FILE", help_heading = "Results")]
    pub joblog: Option<PathBuf>,

    /// Most output that the store keeps for the job
    ///
    /// One task may have a quarter of it. A text of up to 256 bytes does not count, and 0 keeps nothing. An output is
    /// kept whole or not at all.
    #[arg(long, value_name = "SIZE", default_value = "64mb", value_parser = cli::size, help_heading = "Results")]
    pub max_output: usize,

    /// Print the job's progress, workers and failures
    #[arg(long, group = "control", help_heading = "Jobs")]
    pub status: bool,

    /// Print the status as JSON
    ///
    /// The schema is src/guide/schema/storework.json.
    #[arg(long, requires = "status", help_heading = "Jobs",
        conflicts_with_all = ["command", "shell", "collect", "retry_failed", "forget", "list"])]
    pub json: bool,

    /// Queue the failed tasks again; with a command, run them
    ///
    /// With a command, this applies only to the names on this machine's list. A halted job goes on. Without a command,
    /// --wait also stops waiting for the lists that were cut short.
    #[arg(long, help_heading = "Jobs")]
    pub retry_failed: bool,

    /// Run the failed and waiting tasks with a new command
    #[arg(long, help_heading = "Jobs")]
    pub change_command: bool,

    /// Delete the job and its results
    #[arg(long, group = "control", help_heading = "Jobs")]
    pub forget: bool,

    /// Print the names of all jobs
    #[arg(long, group = "control", conflicts_with = "job", help_heading = "Jobs")]
    list: bool,

    /// Name of the job, which must be the same on all its machines
    #[arg(required_unless_present = "list")]
    pub job: Option<String>,

    /// The words from ::: on, if no -- comes before them.
    #[arg(hide = true, allow_negative_numbers = true)]
    pub lists: Vec<OsString>,

    /// Command to run; the name replaces {}, or else comes last
    ///
    /// {.} is the name without its extension, {/} its last component, {//} its directory, and {/.} the last component
    /// without its extension. With --colsep or :::, {1} is the first value, {-1} the last, and {1.} and the like are
    /// their parts. No shell is involved.
    ///
    /// The command has no input and no terminal, and its output is printed when it has ended. The variable
    /// THRIFTY_TASK_TOKEN gives it a fencing token, which grows with each attempt at the same name.
    #[arg(last = true)]
    pub command: Vec<OsString>,

    #[command(flatten)]
    pub client: ClientOptions,
}

impl Options {
    /// Returns true if the user has asked about the results of the whole job.
    pub fn collects(&self) -> bool {
        self.wait || self.output || self.results.is_some() || self.joblog.is_some()
    }

    /// Returns true if a worker holds outputs back until their turn. `--output` gets its order from the store.
    pub fn holds_output(&self) -> bool {
        self.keep_order && !self.output
    }
}

fn time_limit(text: &str) -> Result<Duration, String> {
    match cli::duration(text)? {
        Duration::ZERO => {
            Err("the limit must be above zero; without this option, there is no limit".into())
        }
        limit => Ok(limit),
    }
}

fn separator(text: &str) -> Result<Regex, String> {
    let pattern = Regex::new(text).map_err(|error| error.to_string())?;
    if pattern.is_match("") {
        return Err(r"this regular expression matches everywhere; for a bar, write '\|'".into());
    }
    Ok(pattern)
}

/// Refuses the names to which GNU parallel gives another meaning.
fn directory(text: &str) -> Result<PathBuf, &'static str> {
    if ["-", ""].contains(&text)
        || text.contains("{}")
        || [".csv", ".tsv", ".json"]
            .iter()
            .any(|end| text.ends_with(end))
    {
        return Err(
            "expected a directory; --joblog writes a table, and --output prints the output",
        );
    }
    Ok(text.into())
}
