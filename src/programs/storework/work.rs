//! The main form of `storework`: connects a worker to the list, the signals and the terminal.

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use log::{error, warn};
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

use super::display::{Display, MAX_NAMED, describe_failure};
use super::options::Options;
use super::slot::ProcessSlot;
use super::template::Template;
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::base::shutdown::Shutdown;
use crate::client::work::{Job, Session, Settings, Worker};
use crate::programs::cli;
use crate::sys;

/// The most names that are registered at a time.
const BATCH: usize = 5_000;

/// The pause before a batch is registered. Ctrl-C can cut the last name of a pipeline short, and in this time the same
/// signal stops the worker.
const LINGER: Duration = Duration::from_millis(10);

/// How long an interrupted worker may take to give its tasks back, after they have stopped.
const RELEASE_TIME: Duration = Duration::from_secs(2);

/// An interrupted worker says what it is waiting for after this time.
const QUIET_TIME: Duration = Duration::from_millis(500);

const REDRAW_PAUSE: Duration = Duration::from_millis(100);

pub fn run(job: Job, name: &str, options: &Options) -> Result<ExitCode, Error> {
    let template = Template::new(&options.command).map_err(Error::Usage)?;
    let display = Arc::new(Display::new());
    let is_typed = options.arg_file.is_none() && io::stdin().is_terminal();
    if is_typed {
        warn!("reading names from the terminal, one per line; press Ctrl-D to finish");
    }
    warn_about_dead_workers(&job);
    let follows_progress = display.has_bar() && !is_typed;
    let settings = Settings {
        ttl: options.ttl,
        retries: options.retries,
        resets_failed: options.retry_failed,
        max_outage: options.max_outage,
        follows_progress,
    };
    let (worker, has_ended) = (Arc::new(Worker::new(job, settings)), Shutdown::new());
    let interruptible = stop_if_interrupted(
        worker.clone(),
        display.clone(),
        has_ended.clone(),
        options.ttl,
    );
    read_list(worker.clone(), options)?;
    if follows_progress {
        let (worker, display, has_ended) = (worker.clone(), display.clone(), has_ended.clone());
        spawn(move || {
            while !has_ended.wait_for(REDRAW_PAUSE) {
                display.show(worker.progress());
            }
        })?;
    } else {
        display.finish();
    }

    let count = options.jobs.map_or_else(sys::processors, usize::from);
    let mut slots =
        Vec::from_iter((0..count).map(|_| ProcessSlot::new(options, &template, &display)));
    let result = worker.run(&mut slots);
    let start_error = slots.into_iter().find_map(|slot| slot.start_error);
    display.finish();
    has_ended.request();
    // After an interruption, the process ends here.
    drop(interruptible);
    match (result, start_error) {
        (Ok(()), _) => Ok(summarize(&worker, name)),
        (Err(error), Some(cause)) => {
            error!("{error}");
            Ok(ExitCode::from(if cause == Errno::ENOENT {
                127
            } else {
                126
            }))
        }
        (Err(error), None) => Err(error),
    }
}

/// Explains why a job that is resumed after a crash will pause before its last tasks.
fn warn_about_dead_workers(job: &Job) {
    let is_gone = |process| kill(Pid::from_raw(process), None) == Err(Errno::ESRCH);
    // If the store is unavailable, the worker says so and waits for it.
    for id in job.workers().unwrap_or_default() {
        if Session::local_process(&id).is_some_and(is_gone) {
            warn!(
                "the worker {id} seems to have died; its running tasks start again when its --ttl has passed"
            );
        }
    }
}

/// Makes a signal or `--timeout` stop the worker before it ends the process.
fn stop_if_interrupted(
    worker: Arc<Worker>,
    display: Arc<Display>,
    has_ended: Shutdown,
    ttl: Duration,
) -> cli::Interruptible {
    cli::keeps_waiting("--timeout ends the whole worker, and --time-limit ends a single task");
    cli::say_if_interrupted(move || {
        worker.stop();
        display.interrupt();
        if !has_ended.wait_for(QUIET_TIME) {
            let limit = Session::grace(ttl) + RELEASE_TIME;
            warn!("stopping the tasks and giving them back, which takes at most {limit:.0?}");
            has_ended.wait_for(limit);
        }
        "run the same command again to resume the job".into()
    })
}

/// Starts a thread that reads the names, and a thread that passes them to the worker in batches.
fn read_list(worker: Arc<Worker>, options: &Options) -> Result<(), Error> {
    let (input, is_null) = (cli::open_file(options.arg_file.as_deref())?, options.null);
    if input.metadata().is_ok_and(|found| found.is_dir()) {
        return Err(Error::Usage(
            "the list is a directory; to work on its files, write: find DIR -type f | storework ...".into(),
        ));
    }
    let ((sender, names), text) = (mpsc::sync_channel(BATCH), options.text);
    let reader = spawn(move || {
        text.read_names(input, is_null, |name| {
            if !name.is_empty() {
                // This fails only while the process is ending.
                let _ = sender.send(name);
            }
            Ok(())
        })
    })?;
    spawn(move || {
        let listed = add_batches(&worker, &names)
            .and_then(|()| reader.join().expect("reading does not panic"));
        match listed {
            Ok(()) => worker.close(),
            Err(error) => worker.fail(error),
        }
    })?;
    Ok(())
}

fn add_batches(worker: &Worker, names: &mpsc::Receiver<Vec<u8>>) -> Result<(), Error> {
    for first in names {
        let mut batch = vec![first];
        batch.extend(names.try_iter().take(BATCH - 1));
        thread::sleep(LINGER);
        worker.add(batch)?;
    }
    Ok(())
}

/// Names the failed tasks, and returns the exit status.
fn summarize(worker: &Worker, job: &str) -> ExitCode {
    let (progress, failures) = (worker.progress(), worker.failures());
    let tasks = counted(progress.listed, "task");
    if progress.listed == 0 {
        warn!("the list has no names");
    } else if progress.from_earlier_runs == progress.listed {
        warn!(
            "nothing to do: {job} has finished the {tasks} before; to start over, use --forget or another job name"
        );
    } else if progress.from_earlier_runs > 0 {
        warn!(
            "skipped {} of {tasks}, which {job} had finished before",
            progress.from_earlier_runs
        );
    } else if failures.is_empty() && io::stderr().is_terminal() {
        warn!("{job}: {tasks} done");
    }
    if failures.is_empty() {
        return ExitCode::SUCCESS;
    }
    for (name, record) in failures.iter().take(MAX_NAMED) {
        error!("{}", describe_failure(name, record));
    }
    if failures.len() > MAX_NAMED {
        error!(
            "{} more have failed; --status --json lists them all",
            failures.len() - MAX_NAMED
        );
    }
    error!(
        "{} of {tasks} failed; to try again, add --retry-failed",
        failures.len()
    );
    ExitCode::FAILURE
}

fn spawn<T: Send + 'static>(
    body: impl FnOnce() -> T + Send + 'static,
) -> Result<thread::JoinHandle<T>, Error> {
    thread::Builder::new().spawn(body).map_err(Error::Io)
}
