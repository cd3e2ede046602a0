//! Waits for a whole job, and fetches the results of all its machines.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use indicatif::ProgressBar;
use log::{error, warn};

use super::display::{self, Bar, MAX_NAMED, describe_waiting, shown};
use super::options::Options;
use super::output::{Printer, no_room};
use super::results::{Folder, JOBLOG_HEADER, cannot_write, joblog_line};
use super::template::Template;
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::work::{Job, JobStatus, Outages, Plan, Run, Task, values};
use crate::programs::cli;
use crate::sys::Instant;

/// The exit status if tasks have not finished.
const UNFINISHED: u8 = 6;

const POLL_PAUSE: Duration = Duration::from_millis(100);

/// For the bar, all records are read again after this many times as long as it took to read them.
const SCAN_PAUSE_FACTOR: u32 = 10;

/// One command line that has finished.
struct Finished<'a> {
    values: Vec<&'a [u8]>,
    run: &'a Run,
    /// Its number among the different files with this name, if there are several.
    file: Option<usize>,
}

/// Makes sure that the results can be saved, before the work for them begins.
pub fn prepare(options: &Options) -> Result<(), Error> {
    let usage = |path: &Path, error| Error::Usage(cannot_write(path, error).to_string());
    if let Some(directory) = &options.results {
        fs::create_dir_all(directory).map_err(|error| usage(directory, error))?;
    }
    if let Some(path) = options.joblog.as_deref().filter(|path| *path != "-") {
        File::options()
            .append(true)
            .create(true)
            .open(path)
            .map_err(|error| usage(path, error))?;
    }
    Ok(())
}

/// Does what the options ask for, and returns the status of the whole job.
pub fn run(job: &Job, name: &str, options: &Options, bar: &Bar) -> Result<ExitCode, Error> {
    let outages = Outages::new(options.max_outage);
    let status = if options.wait {
        wait(job, &outages, options.ttl, bar)?
    } else {
        outages.retry(|| job.status())?
    };
    let plan = outages.retry(|| job.plan())?;
    if status.total() == 0 && plan.commands.is_empty() {
        return Ok(display::no_such_job(name));
    }
    let mut missing = 0;
    if options.output || options.results.is_some() || options.joblog.is_some() {
        let tasks = outages.retry(|| job.tasks())?;
        let finished = command_lines(&tasks);
        if let Some(path) = &options.joblog {
            write_joblog(path, &finished, &plan)?;
        }
        if options.output || options.results.is_some() {
            missing = fetch_outputs(job, &outages, &finished, options)?;
        }
    }
    let code = summarize(name, &status, &plan);
    if missing > 0 {
        return Err(Error::Io(io::Error::other(format!(
            "the store does not have the output of {}; their machines have printed it, and --max-output keeps more",
            counted(missing, "task")
        ))));
    }
    Ok(code)
}

/// Returns when no worker runs and no task is left, or when tasks have been without any worker for `patience`.
fn wait(job: &Job, outages: &Outages, patience: Duration, bar: &Bar) -> Result<JobStatus, Error> {
    cli::keeps_waiting("the job has not finished");
    bar.0.reset();
    let (mut next_scan, mut finished_earlier) = (Instant::now(), None);
    let mut deserted_since: Option<Instant> = None;
    loop {
        let plan = outages.retry(|| job.plan())?;
        let is_due = Instant::now() >= next_scan && (bar.is_visible() || !plan.has_workers());
        if is_due || !plan.has_workers() && deserted_since.is_none() {
            let scan_began = Instant::now();
            let status = outages.retry(|| job.status())?;
            next_scan = Instant::now() + SCAN_PAUSE_FACTOR * scan_began.elapsed();
            bar.show_job(&status, *finished_earlier.get_or_insert(status.finished()));
            if !plan.has_workers() && status.workers.is_empty() {
                let waiting = status.total() - status.finished();
                if waiting == 0
                    || plan.halted_by().is_some()
                    || deserted_since.is_some_and(|since| since.elapsed() > patience)
                {
                    bar.finish();
                    return Ok(status);
                }
                if deserted_since.is_none() {
                    warn!(
                        "no worker is running; waiting {patience:?} (--ttl) for one to take {}",
                        counted(waiting, "task")
                    );
                    deserted_since = Some(Instant::now());
                }
            }
        }
        if plan.has_workers() {
            deserted_since = None;
        }
        thread::sleep(POLL_PAUSE);
    }
}

/// Returns the finished command lines in order. The tasks of a group are one command line.
fn command_lines(tasks: &[(Vec<u8>, Vec<Task>)]) -> Vec<Finished<'_>> {
    let (mut lines, mut groups) = (Vec::<Finished<'_>>::new(), HashMap::new());
    for (name, tasks) in tasks {
        for (number, run) in (1..)
            .zip(tasks)
            .filter_map(|(number, task)| Some((number, task.run()?)))
        {
            let at = run.group.map_or(lines.len(), |group| {
                *groups.entry(group).or_insert(lines.len())
            });
            if at == lines.len() {
                lines.push(Finished {
                    values: Vec::new(),
                    run,
                    file: (tasks.len() > 1).then_some(number),
                });
            }
            lines[at].values.extend(values(name));
        }
    }
    lines
}

fn write_joblog(path: &Path, lines: &[Finished<'_>], plan: &Plan) -> Result<(), Error> {
    let templates = Vec::from_iter(plan.commands.iter().map(Template::new));
    let write = |file: &mut dyn Write| -> io::Result<()> {
        let mut file = BufWriter::new(file);
        file.write_all(JOBLOG_HEADER.as_bytes())?;
        for (number, Finished { values, run, .. }) in (1..).zip(lines) {
            let command = run
                .command
                .and_then(|at| templates.get(at)?.describe(values).ok());
            let command = command.unwrap_or_else(|| shown(&values.join(&0)));
            file.write_all(joblog_line(number, run, &command).as_bytes())?;
        }
        file.flush()
    };
    if path == "-" {
        return write(&mut cli::stdout()?).map_err(Error::Output);
    }
    File::create(path)
        .and_then(|mut file| write(&mut file))
        .map_err(|error| cannot_write(path, error))
}

/// Prints and saves the outputs. Returns the number of those that the store does not have.
fn fetch_outputs(
    job: &Job,
    outages: &Outages,
    lines: &[Finished<'_>],
    options: &Options,
) -> Result<usize, Error> {
    let printer = Printer::new(ProgressBar::hidden(), options.tag);
    let (file, mut missing) = (tempfile::tempfile().map_err(no_room)?, 0);
    for (number, line) in (1..).zip(lines) {
        let folder = options
            .results
            .as_ref()
            .map(|root| Folder::of(root, &line.values));
        let fetched = line
            .run
            .output
            .as_ref()
            .map(|output| job.outputs.fetch(output, &file, outages));
        let Some(output) = fetched.transpose()?.flatten() else {
            match folder {
                Some(folder) if folder.has(line.run) && !options.output => {
                    folder.save_number(number)?
                }
                _ => {
                    missing += 1;
                    if missing <= MAX_NAMED {
                        error!("no output of {}", shown(&line.values.join(&0)));
                    }
                }
            }
            continue;
        };
        if let Some(mut folder) = folder {
            if let Some(file) = line.file {
                folder = folder.of_file(file, line.run);
            }
            folder.save(output)?;
            folder.save_number(number)?;
        }
        if options.output {
            printer.print(number, &line.values, output)?;
        }
    }
    Ok(missing)
}

/// Names the failed and the waiting tasks, and returns the exit status.
fn summarize(name: &str, status: &JobStatus, plan: &Plan) -> ExitCode {
    let (code, unfinished) = (
        display::summarize(&status.failed, status.total(), plan),
        status.total() - status.finished(),
    );
    if unfinished == 0 || plan.halted_by().is_some() {
        return code;
    }
    if status.workers.is_empty() {
        describe_waiting(&status.waiting)
            .lines()
            .for_each(|line| error!("{line}"));
        error!("{name} is unfinished; to resume it, run its command again on these machines");
    } else {
        error!(
            "{name} has {} left; add --wait to get all results",
            counted(unfinished, "task")
        );
    }
    ExitCode::from(UNFINISHED)
}
