//! `Display`: prints the output of one task at a time, above a progress bar if stderr is a terminal.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::{getpgrp, tcgetpgrp, write};

use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::bulk::tsv::escape;
use crate::client::work::{Progress, Record};
use crate::programs::cli;

/// The most failed tasks that a text for people names.
pub const MAX_NAMED: usize = 100;

const BAR: &str = "[{bar:20}] {pos}/{len}{wide_msg}";

/// A pipe that is ready for writing takes this many bytes without blocking.
const CHUNK: usize = 4096;

/// How long the reader of the output may pause after an interruption.
const STALL_MILLIS: u16 = 100;

pub struct Display {
    bar: ProgressBar,
    is_interrupted: AtomicBool,
}

impl Display {
    pub fn new() -> Display {
        let style = ProgressStyle::with_template(BAR).expect("the template is valid");
        let bar = ProgressBar::no_length().with_style(style.progress_chars("##-"));
        cli::log_above(&bar);
        Display {
            bar,
            is_interrupted: AtomicBool::new(false),
        }
    }

    pub fn has_bar(&self) -> bool {
        !self.bar.is_hidden() && !is_in_background()
    }

    pub fn show(&self, progress: Progress) {
        if is_in_background() {
            return;
        }
        self.bar.set_length(progress.listed as u64);
        self.bar.set_position(progress.finished as u64);
        self.bar
            .set_message(describe_progress(progress, self.bar.elapsed()));
    }

    /// Makes [`print`](Display::print) fail instead of waiting for a reader.
    pub fn interrupt(&self) {
        self.is_interrupted.store(true, Relaxed);
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }

    /// Copies the files that hold a task's output to stdout and stderr.
    pub fn print(&self, stdout: &File, stderr: &File) -> Result<(), Error> {
        let is_empty = |file: &File| file.metadata().is_ok_and(|found| found.len() == 0);
        if is_empty(stdout) && is_empty(stderr) {
            return Ok(());
        }
        // Even a hidden bar lets only one thread at a time suspend it.
        self.bar.suspend(|| {
            self.copy(stdout, cli::stdout()?).map_err(Error::Output)?;
            // As with log lines, there is no other place to report an error.
            let _ = self.copy(stderr, io::stderr().lock());
            Ok(())
        })
    }

    /// Avoids `io::copy`, with which workers that share an output file would overwrite each other's lines.
    fn copy(&self, file: &File, stream: impl AsFd + IsTerminal) -> io::Result<()> {
        let (mut chunk, mut offset) = ([0; CHUNK], 0);
        while let length @ 1.. = file.read_at(&mut chunk, offset)? {
            // A reader that has stalled must not keep an interrupted worker from giving its tasks back.
            while poll(
                &mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)],
                STALL_MILLIS,
            ) != Ok(1)
            {
                if self.is_interrupted.load(Relaxed) {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
            offset += write(&stream, &chunk[..length])? as u64;
        }
        // The bar would overwrite an unfinished line.
        if stream.is_terminal() && !matches!(tail(file, 1)?[..], [] | [b'\n']) {
            write(&stream, b"\n")?;
        }
        Ok(())
    }
}

/// Returns true if a bar would overwrite the shell's prompt.
fn is_in_background() -> bool {
    tcgetpgrp(io::stderr()).is_ok_and(|foreground| foreground != getpgrp())
}

/// Returns up to `length` bytes from the end of a file.
pub fn tail(file: &File, length: u64) -> io::Result<Vec<u8>> {
    let size = file.metadata()?.len();
    let mut bytes = vec![0; length.min(size) as usize];
    file.read_exact_at(&mut bytes, size.saturating_sub(length))?;
    Ok(bytes)
}

/// Returns text without control characters, escaped as by `storedump`.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = Vec::new();
    escape(bytes, &mut text);
    String::from_utf8_lossy(&text).into()
}

pub fn describe_failure(name: &[u8], record: &Record) -> String {
    let host = record.worker.split(':').next().unwrap_or_default();
    let attempts = counted(record.failures, "attempt");
    format!(
        "failed {} ({attempts}, on {host}): {}",
        escaped(name),
        record.reason
    )
}

fn describe_progress(progress: Progress, elapsed: Duration) -> String {
    let mut text = match progress.running {
        0 if progress.finished < progress.listed => ", waiting for other workers".into(),
        running => format!(", {running} running here"),
    };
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
            is_closed: true,
        };
        let text = describe_progress(progress, Duration::from_mins(10));
        assert_eq!(text, ", 4 running here, 1 failed, 40m remaining");
    }
}
