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

use super::display::{self, Bar, MAX_NAMED, describe_open_lists, describe_waiting, shown};
use super::options::Options;
use super::output::{Printer, no_room};
use super::results::{Folder, JOBLOG_HEADER, cannot_write, joblog_line};
use super::template::Template;
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::work::{Job, JobStatus, NamedTasks, Outages, Plan, Run, values};
use crate::programs::cli;
use crate::sys::Instant;

/// The exit statuses if results are missing or outdated, and if tasks have not finished.
pub const INCOMPLETE: u8 = 4;
const UNFINISHED: u8 = 6;

const POLL_PAUSE: Duration = Duration::from_millis(100);

/// For the bar, all records are read again after this many times as long as it took to read them.
const SCAN_PAUSE_FACTOR: u32 = 10;

/// One command line that has finished.
struct Finished<'a> {
    values: Vec<&'a [u8]>,
    run: &'a Run,
    /// The number of its tasks that still have this result.
    tasks: usize,
    /// Its number among the different files with this name, from 1.
    file: usize,
    /// The number of those files.
    files: usize,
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

/// Does what the options ask for, and returns the status of the whole job. The caller has listed `listed` names.
pub fn run(
    job: &Job,
    name: &str,
    options: &Options,
    bar: &Bar,
    listed: usize,
) -> Result<ExitCode, Error> {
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
    let mut is_whole = status.total() >= listed;
    if !is_whole {
        error!(
            "the store has lost results of this job; run the same command again to replace them"
        );
    }
    if options.output || options.results.is_some() || options.joblog.is_some() {
        let tasks = outages.retry(|| job.tasks())?;
        let finished = command_lines(&tasks);
        if let Some(path) = &options.joblog {
            write_joblog(path, &finished, &plan)?;
        }
        if options.output || options.results.is_some() {
            is_whole &= fetch_outputs(job, &outages, &finished, options)?;
        }
        // While workers run, the results of a group may be half recorded.
        is_whole &= !status.workers.is_empty() || check_groups(&finished);
    }
    let code = summarize(name, &status, &plan);
    Ok(if is_whole {
        code
    } else {
        ExitCode::from(INCOMPLETE)
    })
}

/// Returns false if a command line has had a name that has run again since, so that its result is partly outdated.
fn check_groups(lines: &[Finished<'_>]) -> bool {
    let is_outdated = |line: &&Finished<'_>| {
        let group = line.run.shared_result();
        group.is_some_and(|group| line.tasks < group.size)
    };
    let Some(line) = lines.iter().find(is_outdated) else {
        return true;
    };
    error!(
        "the result of {} includes an outdated one, of a name that shared its command (-n) and has run again; if \
         another run does not repair that, start over with --forget",
        shown(&line.values.join(&0))
    );
    false
}

/// Returns when no worker runs and nothing is left, or when work has been without any worker for `patience`.
fn wait(job: &Job, outages: &Outages, patience: Duration, bar: &Bar) -> Result<JobStatus, Error> {
    cli::keeps_waiting("the job has not finished");
    bar.0.reset();
    let mut finished_earlier = None;
    let mut scan = || {
        let status = outages.retry(|| job.status())?;
        bar.show_job(&status, *finished_earlier.get_or_insert(status.finished()));
        Ok::<_, Error>(status)
    };
    let mut next_scan = Instant::now();
    let mut deserted_since: Option<Instant> = None;
    loop {
        let plan = outages.retry(|| job.plan())?;
        if plan.has_workers() {
            deserted_since = None;
            if bar.is_visible() && Instant::now() >= next_scan {
                let began = Instant::now();
                scan()?;
                next_scan = Instant::now() + SCAN_PAUSE_FACTOR * began.elapsed();
            }
        } else if deserted_since.is_none_or(|since| since.elapsed() > patience) {
            let status = scan()?;
            // A worker may have started during the scan.
            if status.workers.is_empty() {
                if is_over(&status, &plan) || deserted_since.is_some() {
                    bar.finish();
                    return Ok(status);
                }
                warn!(
                    "the job is unfinished, and no worker is running; waiting {patience:?} (--ttl) for one"
                );
                deserted_since = Some(Instant::now());
            }
        }
        thread::sleep(POLL_PAUSE);
    }
}

fn is_over(status: &JobStatus, plan: &Plan) -> bool {
    plan.halted_by().is_some() || status.finished() == status.total() && plan.open_lists.is_empty()
}

/// Returns the finished command lines in order. The tasks of a group are one command line.
fn command_lines(tasks: &[NamedTasks]) -> Vec<Finished<'_>> {
    let (mut lines, mut groups) = (Vec::<Finished<'_>>::new(), HashMap::new());
    for (name, tasks) in tasks {
        for (number, run) in (1..)
            .zip(tasks)
            .filter_map(|(number, task)| Some((number, task.run()?)))
        {
            let at = run.group.as_ref().map_or(lines.len(), |group| {
                *groups.entry(group.id).or_insert(lines.len())
            });
            if at == lines.len() {
                lines.push(Finished {
                    values: Vec::new(),
                    run,
                    tasks: 0,
                    file: number,
                    files: tasks.len(),
                });
            }
            lines[at].values.extend(values(name));
            lines[at].tasks += 1;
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

/// Prints and saves the outputs. Returns false if the store does not have them all.
fn fetch_outputs(
    job: &Job,
    outages: &Outages,
    lines: &[Finished<'_>],
    options: &Options,
) -> Result<bool, Error> {
    let printer = Printer::new(ProgressBar::hidden(), options.tag);
    let file = tempfile::tempfile().map_err(no_room)?;
    let mut missing = 0;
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
                // Workers save all files with one name in the same folder.
                Some(folder) if line.files == 1 && folder.has(line.run) && !options.output => {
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
            match line.file {
                1 => folder.remove_other_files(),
                file => folder = folder.of_file(file, line.run),
            }
            folder.save(output)?;
            folder.save_number(number)?;
        }
        if options.output {
            printer.print(number, &line.values, output)?;
        }
    }
    if missing > 0 {
        error!(
            "the store does not have the output of {}; it was printed where it ran, and a new job may keep it with \
             a higher --max-output",
            counted(missing, "task")
        );
    }
    Ok(missing == 0)
}

/// Names the failed and the waiting tasks, and returns the exit status.
fn summarize(name: &str, status: &JobStatus, plan: &Plan) -> ExitCode {
    let code = display::summarize(&status.failed, status.total(), plan);
    if is_over(status, plan) {
        return code;
    }
    if status.workers.is_empty() {
        let left = describe_waiting(&status.waiting) + &describe_open_lists(plan);
        left.lines().for_each(|line| error!("{line}"));
        error!("{name} is unfinished; to resume it, run its command again on these machines");
    } else {
        error!("{name} is still running; add --wait to get all results");
    }
    ExitCode::from(UNFINISHED)
}
