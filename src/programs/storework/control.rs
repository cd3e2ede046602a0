//! The forms of `storework` that show or change a job without running its tasks.

use std::process::ExitCode;

use log::error;
use serde_json::{Value, json};

use super::display::{MAX_NAMED, describe_failure, escaped};
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::RingClient;
use crate::client::work::{Job, JobStatus};
use crate::programs::cli;

/// The exit status if a job cannot be forgotten, because it has workers.
const BUSY: u8 = 5;

pub fn list(store: &RingClient) -> Result<ExitCode, Error> {
    print(&String::from_iter(
        Job::list(store)?.iter().map(|name| escaped(name) + "\n"),
    ))
}

pub fn status(job: &Job, name: &str, is_json: bool) -> Result<ExitCode, Error> {
    let status = job.status()?;
    if status.total() == 0 && status.workers.is_empty() {
        Ok(no_such_job(name))
    } else if is_json {
        print(&format!("{:#}\n", as_json(name, &status)))
    } else {
        print(&as_text(name, &status))
    }
}

pub fn retry_failed(job: &Job, name: &str) -> Result<ExitCode, Error> {
    match job.retry_failed()? {
        None => Ok(no_such_job(name)),
        Some(0) => print("no task has failed\n"),
        Some(count) => print(&format!(
            "queued {} again; if the workers have exited, start them again\n",
            counted(count, "failed task")
        )),
    }
}

pub fn forget(job: &Job, name: &str) -> Result<ExitCode, Error> {
    let workers = job.workers()?;
    if !workers.is_empty() {
        error!(
            "the job {name} still has workers: {}; stop them first, or wait for their --ttl if they have died",
            workers.join(", ")
        );
        return Ok(ExitCode::from(BUSY));
    }
    print(&format!("forgot {}\n", counted(job.forget()?, "task")))
}

fn as_text(name: &str, status: &JobStatus) -> String {
    let JobStatus {
        workers,
        waiting,
        done,
        running,
        failed,
    } = status;
    let mut text = format!(
        "{name}: {done} of {} done, {} failed, {} running, {waiting} waiting\n",
        counted(status.total(), "task"),
        failed.len(),
        running.len()
    );
    for worker in workers {
        text += &format!("worker {worker}\n");
        for (task, _) in running.iter().filter(|(_, claim)| claim.worker == *worker) {
            text += &format!("  running {}\n", escaped(task));
        }
    }
    for (task, record) in failed.iter().take(MAX_NAMED) {
        text += &format!("{}\n", describe_failure(task, record));
    }
    if failed.len() > MAX_NAMED {
        text += &format!(
            "{} more have failed; --json lists them all\n",
            failed.len() - MAX_NAMED
        );
    }
    if *waiting > 0 && workers.is_empty() {
        text += "no worker is running; to resume the job, run its command again on the machines that have the names\n";
    }
    text
}

fn as_json(name: &str, status: &JobStatus) -> Value {
    let running = status
        .running
        .iter()
        .map(|(task, claim)| json!({ "name": escaped(task), "worker": claim.worker }));
    let failed = status.failed.iter().map(|(task, record)| {
        json!({ "name": escaped(task), "worker": record.worker, "attempts": record.failures, "reason": record.reason })
    });
    json!({
        "job": name,
        "total": status.total(),
        "done": status.done,
        "failed": status.failed.len(),
        "running": status.running.len(),
        "waiting": status.waiting,
        "workers": status.workers,
        "running_tasks": Vec::from_iter(running),
        "failed_tasks": Vec::from_iter(failed),
    })
}

fn no_such_job(name: &str) -> ExitCode {
    error!("there is no job {name}; storework --list prints the names of all jobs");
    ExitCode::FAILURE
}

fn print(text: &str) -> Result<ExitCode, Error> {
    cli::print(&[text.as_bytes()]).map(|()| ExitCode::SUCCESS)
}
