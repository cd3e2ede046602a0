//! The forms of `storework` that show or change a job without running its tasks.

use std::process::ExitCode;

use log::error;
use serde_json::{Value, json};

use super::display::{
    HALTED, describe_failed, describe_open_lists, describe_waiting, escaped, no_such_job, shown,
};
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::RingClient;
use crate::client::work::{Job, JobStatus, Plan, Task};
use crate::programs::cli;

/// The exit status if a job cannot be forgotten, because it has workers.
const BUSY: u8 = 5;

pub fn list(store: &RingClient) -> Result<ExitCode, Error> {
    print(&String::from_iter(
        Job::list(store)?.iter().map(|name| escaped(name) + "\n"),
    ))
}

pub fn status(job: &Job, name: &str, is_json: bool) -> Result<ExitCode, Error> {
    let (status, plan) = (job.status()?, job.plan()?);
    if status.total() == 0 && status.workers.is_empty() {
        Ok(no_such_job(name))
    } else if is_json {
        print(&format!("{:#}\n", as_json(name, &status, &plan)))
    } else {
        print(&as_text(name, &status, &plan))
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

fn as_text(name: &str, status: &JobStatus, plan: &Plan) -> String {
    let JobStatus {
        workers,
        waiting,
        done,
        running,
        failed,
    } = status;
    let mut text = format!(
        "{name}: {done} of {} done, {} failed, {} running, {} waiting\n",
        counted(status.total(), "task"),
        failed.len(),
        running.len(),
        waiting.len()
    );
    for worker in workers {
        text += &format!("worker {worker}\n");
        for (name, _) in running
            .iter()
            .filter(|(_, task)| task.session() == Some(worker))
        {
            text += &format!("  running {}\n", shown(name));
        }
    }
    text += &describe_failed(failed);
    text += &describe_waiting(waiting);
    text += &describe_open_lists(plan);
    if plan.halted_by().is_some() {
        text += &format!("{HALTED}\n");
    } else if !waiting.is_empty() && workers.is_empty() {
        text += "no worker is running; to resume the job, run its command again on the machines that have the names\n";
    }
    text
}

fn as_json(name: &str, status: &JobStatus, plan: &Plan) -> Value {
    let running =
        |(name, task): &(Vec<u8>, Task)| json!({ "name": escaped(name), "worker": task.session() });
    let waiting =
        |(name, task): &(Vec<u8>, Task)| json!({ "name": escaped(name), "hosts": task.hosts() });
    let failed = |(name, task): &(Vec<u8>, Task)| {
        let reason = task.failure().map(|failure| &failure.reason);
        json!({ "name": escaped(name), "worker": task.session(), "attempts": task.failures, "reason": reason })
    };
    json!({
        "job": name,
        "total": status.total(),
        "done": status.done,
        "failed": status.failed.len(),
        "running": status.running.len(),
        "waiting": status.waiting.len(),
        "halted": plan.halted_by().is_some(),
        "workers": status.workers,
        "running_tasks": Vec::from_iter(status.running.iter().map(running)),
        "waiting_tasks": Vec::from_iter(status.waiting.iter().map(waiting)),
        "failed_tasks": Vec::from_iter(status.failed.iter().map(failed)),
    })
}

fn print(text: &str) -> Result<ExitCode, Error> {
    cli::print(&[text.as_bytes()]).map(|()| ExitCode::SUCCESS)
}
