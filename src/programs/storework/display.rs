//! What `storework` tells people: the progress bar, and the texts about failed and waiting tasks.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use log::{error, warn};
use nix::unistd::{getpgrp, tcgetpgrp};

use crate::base::plural::counted;
use crate::client::bulk::tsv::escape;
use crate::client::work::{Event, JobStatus, Plan, Progress, Session, Task, values};
use crate::programs::cli;

/// The most tasks of one kind that a text for people names.
pub const MAX_NAMED: usize = 100;

const STYLE: &str = "[{bar:20}] {pos}/{len}{wide_msg}";

/// A progress bar, which appears if stderr is a terminal.
#[derive(Clone)]
pub struct Bar(pub ProgressBar);

impl Bar {
    pub fn new() -> Bar {
        let style = ProgressStyle::with_template(STYLE).expect("the template is valid");
        let bar = ProgressBar::no_length().with_style(style.progress_chars("##-"));
        cli::log_above(&bar);
        Bar(bar)
    }

    /// Returns false in the background too, where the bar would overwrite the shell's prompt.
    pub fn is_visible(&self) -> bool {
        !self.0.is_hidden()
            && !tcgetpgrp(io::stderr()).is_ok_and(|foreground| foreground != getpgrp())
    }

    /// Shows the progress of one worker's list.
    pub fn show_list(&self, progress: Progress) {
        let activity = match progress.running {
            0 if progress.finished < progress.listed => "waiting for other workers".into(),
            running => format!("{running} running here"),
        };
        self.show(progress, &activity);
    }

    /// Shows the progress of a whole job.
    pub fn show_job(&self, status: &JobStatus, finished_earlier: usize) {
        let progress = Progress {
            listed: status.total(),
            finished: status.finished(),
            finished_earlier,
            failed: status.failed.len(),
            is_closed: true,
            ..Progress::default()
        };
        let workers = counted(status.workers.len(), "worker");
        self.show(
            progress,
            &format!("{} running on {workers}", status.running.len()),
        );
    }

    fn show(&self, progress: Progress, activity: &str) {
        if self.is_visible() {
            self.0.set_length(progress.listed as u64);
            self.0.set_position(progress.finished as u64);
            self.0.set_message(format!(
                ", {activity}{}",
                describe_progress(progress, self.0.elapsed())
            ));
        }
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.0.finish_and_clear();
    }
}

/// Returns text without control characters, escaped as by `storedump`.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = Vec::new();
    escape(bytes, &mut text);
    String::from_utf8_lossy(&text).into()
}

/// Returns the name of a task, with spaces between its values.
pub fn shown(name: &[u8]) -> String {
    Vec::from_iter(values(name).map(escaped)).join(" ")
}

/// Returns a line for each failed task.
pub fn describe_failed(tasks: &[(Vec<u8>, Task)]) -> String {
    describe(tasks, "have failed", |name, task| {
        let host = Session::host_of(task.session().unwrap_or_default());
        let reason = task.failure().map_or("", |failure| &failure.reason);
        format!(
            "failed {name} ({}, on {host}): {reason}",
            counted(task.failures, "attempt")
        )
    })
}

/// Returns a line for each waiting task.
pub fn describe_waiting(tasks: &[(Vec<u8>, Task)]) -> String {
    describe(tasks, "are waiting", |name, task| match &task.hosts()[..] {
        [] => format!("waiting {name}"),
        hosts => format!("waiting {name} (listed by {})", hosts.join(", ")),
    })
}

/// Returns a line for each worker whose list has not ended.
pub fn describe_open_lists(plan: &Plan) -> String {
    let line = |host: &String| {
        format!(
            "{} has not listed all its names\n",
            escaped(host.as_bytes())
        )
    };
    plan.open_lists.values().map(line).collect()
}

fn describe(
    tasks: &[(Vec<u8>, Task)],
    state: &str,
    line: impl Fn(String, &Task) -> String,
) -> String {
    let mut text = String::from_iter(
        tasks
            .iter()
            .take(MAX_NAMED)
            .map(|(name, task)| line(shown(name), task) + "\n"),
    );
    if tasks.len() > MAX_NAMED {
        text += &format!(
            "{} more {state}; --status --json lists them all\n",
            tasks.len() - MAX_NAMED
        );
    }
    text
}

pub const HALTED: &str = "--halt has ended the job; to go on, add --retry-failed or --halt never";

/// Names the `failed` tasks among `total`, and returns the exit status.
pub fn summarize(failed: &[(Vec<u8>, Task)], total: usize, plan: &Plan) -> ExitCode {
    if plan.halted_by() == Some(Event::Success) {
        warn!("enough tasks have succeeded, so {HALTED}");
        return ExitCode::SUCCESS;
    }
    describe_failed(failed)
        .lines()
        .for_each(|line| error!("{line}"));
    if !failed.is_empty() {
        error!(
            "{} of {} failed; to try again, add --retry-failed",
            failed.len(),
            counted(total, "task")
        );
    }
    if plan.halted_by().is_some() {
        warn!("{HALTED}");
    }
    match plan.halted_by() {
        Some(Event::Done) | None if failed.is_empty() => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

pub fn no_such_job(name: &str) -> ExitCode {
    error!("there is no job {name}; storework --list prints the names of all jobs");
    ExitCode::FAILURE
}

fn describe_progress(progress: Progress, elapsed: Duration) -> String {
    let mut text = String::new();
    if progress.failed > 0 {
        text += &format!(", {} failed", progress.failed);
    }
    let since_start = progress.finished.saturating_sub(progress.finished_earlier);
    if !progress.is_closed {
        text += ", still reading names";
    } else if since_start > 0 {
        // The bar's own estimate looks back only for seconds, and a task may take hours.
        let left =
            elapsed.mul_f64((progress.listed - progress.finished) as f64 / since_start as f64);
        text += &format!(", {:#} remaining", HumanDuration(left));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_ignores_the_tasks_of_an_earlier_run() {
        let progress = Progress {
            listed: 100,
            finished: 60,
            finished_earlier: 50,
            from_earlier_runs: 50,
            failed: 1,
            running: 4,
            first_unfinished: 0,
            is_closed: true,
        };
        let text = describe_progress(progress, Duration::from_mins(10));
        assert_eq!(text, ", 1 failed, 40m remaining");
    }
}
