//! The main form of `storework`: connects a worker to the command, the list, the signals and the terminal.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use log::{error, warn};
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use parking_lot::Mutex;

use super::collect;
use super::display::{self, Bar, shown};
use super::list::List;
use super::options::Options;
use super::ordered::Ordered;
use super::output::Printer;
use super::slot::{self, ProcessSlot};
use super::template::{Template, quoted};
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::base::shutdown::Shutdown;
use crate::client::work::{
    Adoption, Command, Holding, Job, Outages, Plan, Preview, Session, Settings, Worker, values,
};
use crate::programs::cli;

/// How long an interrupted worker may take to give its tasks back, after they have stopped.
const RELEASE_TIME: Duration = Duration::from_secs(2);

/// An interrupted worker says what it is waiting for after this time.
const QUIET_TIME: Duration = Duration::from_millis(500);

const REDRAW_PAUSE: Duration = Duration::from_millis(100);

/// How a worker has ended, unless the store or this machine has failed.
enum End {
    /// `is_complete` is false if a dead worker's output was lost.
    Worked {
        plan: Plan,
        is_complete: bool,
    },
    CannotExecute(Errno),
}

/// Runs a worker. `words` is the command unless there is a script, and `lists` starts with `:::` unless it is empty.
pub fn run(
    job: Job,
    name: &str,
    options: &Options,
    words: &[OsString],
    lists: &[OsString],
) -> Result<ExitCode, Error> {
    let mut command = Command {
        words: words.iter().chain(&options.shell).cloned().collect(),
        is_script: options.shell.is_some(),
        has_columns: options.colsep.is_some() || options.max_args > 1 || !lists.is_empty(),
        separator: options
            .colsep
            .as_ref()
            .map(|pattern| pattern.as_str().into()),
        group: options.max_args.into(),
    };
    let template = Template::new(&command);
    template.check().map_err(Error::Usage)?;
    // One machine may take its names from `:::`, and another from stdin.
    command.has_columns = template.has_columns();
    if command.has_columns && command.group > 1 {
        return Err(Error::Usage(
            "with -n, any names may end up together, so {1} has no meaning; use --colsep instead"
                .into(),
        ));
    }
    if command.group > 1 {
        template.expand(&[b"one", b"other"]).map_err(Error::Usage)?;
    }
    let list = List::open(options, lists)?;
    collect::prepare(options)?;
    adopt(&job, name, &command, options)?;
    let is_typed = lists.is_empty() && options.arg_file.is_none() && io::stdin().is_terminal();
    if is_typed {
        warn!("reading names from the terminal, one per line; press Ctrl-D to finish");
    }
    let holding = if options.holds_output() {
        let plan = Outages::new(options.max_outage).retry(|| job.plan())?;
        Some(Holding::new(plan, has_died))
    } else {
        None
    };
    let bar = Bar::new();
    let settings = Settings {
        command,
        halt: options.halt,
        ttl: options.ttl,
        retries: options.retries,
        resets_failed: options.retry_failed || options.change_command,
        max_output: options.max_output as u64,
        holding,
        max_outage: options.max_outage,
        follows_progress: bar.is_visible() && !is_typed && !options.dry_run,
    };
    if !settings.follows_progress {
        bar.finish();
    }
    let worker = Arc::new(Worker::new(job, settings));
    if options.dry_run {
        return dry_run(&worker, list, &template, options.max_args.into());
    }
    warn_about_dead_workers(worker.job());
    let (plan, is_complete) = match work(&worker, list, &template, &bar, options)? {
        End::Worked { plan, is_complete } => (plan, is_complete),
        End::CannotExecute(Errno::ENOENT) => return Ok(ExitCode::from(127)),
        End::CannotExecute(_) => return Ok(ExitCode::from(126)),
    };
    mention_skipped(&worker, name, options);
    if options.collects() {
        return collect::run(worker.job(), name, options, &bar, worker.progress().listed);
    }
    let (progress, failures) = (worker.progress(), worker.failures());
    if progress.from_earlier_runs == 0
        && progress.finished == progress.listed
        && failures.is_empty()
        && io::stderr().is_terminal()
    {
        warn!("{name}: {} done", counted(progress.listed, "task"));
    }
    let status = display::summarize(&failures, progress.listed, &plan);
    Ok(if is_complete {
        status
    } else {
        ExitCode::from(collect::INCOMPLETE)
    })
}

/// Fails if the job belongs to another command.
fn adopt(job: &Job, name: &str, command: &Command, options: &Options) -> Result<(), Error> {
    let adoption = Outages::new(options.max_outage).retry(|| {
        if options.dry_run {
            return job.adopt_in(&mut job.plan()?, command, options.change_command);
        }
        job.adopt(command, options.change_command)
    })?;
    Err(Error::Usage(match adoption {
        Adoption::Accepted => return Ok(()),
        Adoption::InUse(other, workers) => format!(
            "the job {name} is running another command: {}\nuse that command, choose another job name, or stop its \
             workers first: {}",
            describe(&other),
            workers.join(", ")
        ),
        Adoption::Used(other, count) => format!(
            "the job {name} has finished {} with another command: {}\nto run all tasks again, use --forget or another \
             job name; to keep those that have succeeded, add --change-command",
            counted(count, "task"),
            describe(&other)
        ),
    }))
}

/// Returns the options and the words that make up a command.
fn describe(command: &Command) -> String {
    let mut words = Vec::from_iter(
        command
            .separator
            .iter()
            .map(|text| format!("--colsep {}", quoted(text.as_bytes()))),
    );
    if command.group > 1 {
        words.push(format!("-n {}", command.group));
    }
    words.push(if command.is_script { "--shell" } else { "--" }.into());
    words.extend(command.words.iter().map(|word| quoted(word.as_bytes())));
    words.join(" ")
}

/// Prints the command lines of the unfinished tasks, in groups of `group` names.
fn dry_run(
    worker: &Worker,
    list: List,
    template: &Template,
    group: usize,
) -> Result<ExitCode, Error> {
    let mut status = ExitCode::SUCCESS;
    let mut print = |names: &[Vec<u8>]| {
        let mut lines = String::new();
        for names in names.chunks(group) {
            match template.describe(&Vec::from_iter(names.iter().flat_map(|name| values(name)))) {
                Ok(line) => lines += &(line + "\n"),
                Err(reason) => {
                    error!("{} would fail: {reason}", shown(&names.join(&0)));
                    status = ExitCode::FAILURE;
                }
            }
        }
        cli::print(&[lines.as_bytes()])
    };
    let mut preview = Preview::new(worker)?;
    list.read(|batch| print(&preview.add(batch)?))?;
    print(&preview.finish())?;
    Ok(status)
}

/// Runs the tasks of the list.
fn work(
    worker: &Arc<Worker>,
    list: List,
    template: &Template,
    bar: &Bar,
    options: &Options,
) -> Result<End, Error> {
    let mut printer = Printer::new(bar.0.clone(), options.tag);
    if options.holds_output() {
        printer.keep_order()?;
    }
    let (printer, has_ended) = (Arc::new(printer), Shutdown::new());
    let interruptible = stop_if_interrupted(
        worker.clone(),
        printer.clone(),
        has_ended.clone(),
        options.ttl,
    );
    let lister = worker.clone();
    spawn(move || {
        let listed = list.read(|names| lister.add(names));
        if let Err(error) = listed.and_then(|()| lister.close()) {
            lister.fail(error);
        }
    })?;
    let ordered = Ordered::new(worker.clone(), printer.clone(), options.max_outage);
    // The lock is held across calls, so that the last outputs cannot overtake earlier ones.
    let ordered = Arc::new(Mutex::new(ordered));
    let shared = (
        worker.clone(),
        ordered.clone(),
        bar.clone(),
        has_ended.clone(),
    );
    spawn(move || {
        let (worker, ordered, bar, has_ended) = shared;
        while !has_ended.wait_for(REDRAW_PAUSE) {
            let progress = worker.progress();
            if !bar.0.is_finished() {
                bar.show_list(progress);
            }
            ordered.lock().print_until(progress.first_unfinished);
        }
    })?;

    let (count, open_files) = slot::fit_to_open_files(options.jobs);
    let mut slots = Vec::from_iter(
        (0..count).map(|_| ProcessSlot::new(options, template, &printer, open_files)),
    );
    let mut printed = Ok(true);
    let result = worker.run(&mut slots, |error| {
        bar.finish();
        // After an error of the store, further calls would only delay the exit.
        if matches!(error, None | Some(Error::Usage(_) | Error::Io(_))) {
            let mut ordered = ordered.lock();
            ordered.print_until(usize::MAX);
            printed = ordered.outcome();
        }
    });
    let start_error = slots.into_iter().find_map(|slot| slot.start_error);
    // This machine's outputs are printed even without the store.
    let released = printer.release(usize::MAX);
    has_ended.request();
    // After an interruption, the process ends here.
    drop(interruptible);
    match (result, start_error) {
        (Err(error), Some(cause)) => {
            error!("{error}");
            Ok(End::CannotExecute(cause))
        }
        (result, _) => {
            let (plan, is_complete) = (result?, printed?);
            released.map(|()| End::Worked { plan, is_complete })
        }
    }
}

/// Returns true if a session belongs to a process on this host that has gone.
fn has_died(session: &str) -> bool {
    Session::local_process(session)
        .is_some_and(|process| kill(Pid::from_raw(process), None) == Err(Errno::ESRCH))
}

/// Explains why a job that is resumed after a crash will pause before its last tasks.
fn warn_about_dead_workers(job: &Job) {
    // If the store is unavailable, the worker says so and waits for it.
    for id in job.workers().unwrap_or_default() {
        if has_died(&id) {
            warn!(
                "the worker {id} seems to have died; its running tasks start again when its --ttl has passed"
            );
        }
    }
}

/// Makes a signal or `--timeout` stop the worker before it ends the process.
fn stop_if_interrupted(
    worker: Arc<Worker>,
    printer: Arc<Printer>,
    has_ended: Shutdown,
    ttl: Duration,
) -> cli::Interruptible {
    cli::keeps_waiting("--timeout ends the whole worker, and --time-limit ends a single task");
    cli::say_if_interrupted(move || {
        worker.stop();
        printer.interrupt();
        if !has_ended.wait_for(QUIET_TIME) {
            let limit = Session::grace(ttl) + RELEASE_TIME;
            warn!("stopping the tasks and giving them back, which takes at most {limit:.0?}");
            has_ended.wait_for(limit);
        }
        "run the same command again to resume the job".into()
    })
}

/// Explains why a worker has run fewer tasks than its list has.
fn mention_skipped(worker: &Worker, job: &str, options: &Options) {
    let progress = worker.progress();
    let (tasks, skipped) = (counted(progress.listed, "task"), progress.from_earlier_runs);
    if progress.listed == 0 && progress.is_closed {
        warn!("the list has no names");
    } else if skipped > 0 && skipped == progress.listed && progress.failed == 0 {
        warn!(
            "nothing to do: {job} has finished the {tasks} before; to start over, use --forget or another job name"
        );
    } else if skipped > 0 {
        warn!("skipped {skipped} of {tasks}, which {job} had finished before");
    }
    if skipped > 0 && options.holds_output() {
        warn!("--output prints the output of the earlier runs too");
    }
}

fn spawn(body: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    thread::Builder::new()
        .spawn(body)
        .map(drop)
        .map_err(Error::Io)
}
