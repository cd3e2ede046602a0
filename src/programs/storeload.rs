//! `storeload`: imports key-value pairs from a file or a Redis server into a store.
//!
//! On a virtual AMD EPYC, `--check` reads a million lines of 50 bytes in 0.6 s as TSV and in 0.9 s as JSON Lines,
//! using 33 MiB. Counting duplicates takes about 0.4 s and most of the memory.

mod options;
mod redis;

use std::io::{Read, Seek, SeekFrom};
use std::process::ExitCode;
use std::sync::Arc;

use log::{Level, error, log};

use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::bulk::load::{Stopped, Writes, store};
use crate::client::bulk::pairs::Pairs;
use crate::client::bulk::progress::Progress;
use crate::client::bulk::redis_files::RedisFile;
use crate::client::ring::RingClient;
use crate::programs::cli;
use options::Options;

/// The number of lines that are sampled to detect the format. The sample of a pipe is smaller, because its
/// writer may be slow.
const FILE_SAMPLE: u64 = 2_000;
const PIPE_SAMPLE: u64 = 100;

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    super::run(|options: Options| {
        let reading = options.reading()?;
        if let Some(url) = options.url() {
            return redis::run(&url, &options.login, options.store()?, options.skip_bad);
        }
        if let Some(found) = options.file.as_deref().and_then(RedisFile::in_directory) {
            return Err(Error::Usage(found.advice()));
        }
        let client = options.store()?;
        let mut file = cli::open_file(options.file.as_deref())?;
        let is_file = file.metadata().is_ok_and(|found| found.is_file());
        let sampled = if is_file { FILE_SAMPLE } else { PIPE_SAMPLE };
        let writes = |pairs| Writes::new(pairs, options.delete_expired);
        let Some(client) = client else {
            return report(&mut writes(Pairs::open(file, &reading, sampled)?));
        };
        let interrupted = cli::say_if_interrupted(|| "stored nothing".into());
        let (mut total, mut length) = (None, u64::MAX);
        if is_file {
            let start = file.stream_position().map_err(Error::Io)?;
            let again = file.try_clone().map_err(Error::Io)?;
            let mut checked = writes(Pairs::open(again, &reading, sampled)?);
            tell_format(&checked.pairs);
            total = Some(check(&mut checked, options.skip_bad)?.1);
            // Load only the part that was checked, in case the file is still growing.
            length = file.stream_position().map_err(Error::Io)? - start;
            file.seek(SeekFrom::Start(start)).map_err(Error::Io)?;
        }
        let mut writes = writes(Pairs::open(file.take(length), &reading, sampled)?);
        writes.skips_bad = options.skip_bad;
        if !is_file {
            tell_format(&writes.pairs);
        }
        drop(interrupted);
        Ok(load(&client, writes, Progress::of(total).into()))
    })
}

/// Returns the level at which to log the format and the number of pairs. If the input looks like the output of
/// `storedump`, these messages only appear with `-v`.
fn level_of(pairs: &Pairs<'_>) -> Level {
    if pairs.is_like_dump() {
        Level::Info
    } else {
        Level::Warn
    }
}

fn tell_format(pairs: &Pairs<'_>) {
    log!(level_of(pairs), "reading {}", pairs.description);
}

/// Validates the whole input without storing anything. Returns the number of writes and their total size in bytes.
fn check(writes: &mut Writes<'_>, allows_bad: bool) -> Result<(u64, u64), Error> {
    writes.skips_bad = true;
    let (mut count, mut size) = (0, 0);
    let why = loop {
        match writes.next() {
            Ok(Some(write)) => (count, size) = (count + 1, size + write.size() as u64),
            Ok(None) if allows_bad || writes.bad == 0 => return Ok((count, size)),
            Ok(None) => {
                let (bad, good) = (counted(writes.bad, "bad line"), counted(count, "pair"));
                break format!("{bad}; --skip-bad would store {good}");
            }
            Err(Error::Usage(why)) => break format!("line {}: {why}", writes.pairs.line),
            Err(other) => return Err(other),
        }
    };
    writes.list_bad();
    Err(Error::Usage(format!("{why}; stored nothing")))
}

/// Implements `--check`: prints the detected format and validates the input.
fn report(writes: &mut Writes<'_>) -> Result<ExitCode, Error> {
    cli::print(&[writes.pairs.description.as_bytes(), b"\n"])?;
    let (count, _) = check(writes, false)?;
    writes.warn();
    cli::print(&[counted(count, "pair").as_bytes(), b", no bad line\n"])?;
    Ok(ExitCode::SUCCESS)
}

fn load(client: &RingClient, mut writes: Writes<'_>, progress: Arc<Progress>) -> ExitCode {
    let seen = progress.clone();
    let _interrupted = cli::say_if_interrupted(move || {
        let (stored, line) = (counted(seen.keys(), "pair"), seen.line());
        format!("stored {stored}: everything up to line {line}, and possibly some later lines")
    });
    let stored = progress.shown_while(|| store(client, &mut writes, &progress));
    writes.warn();
    let count = counted(progress.keys(), "pair");
    let Err(Stopped { line, reason }) = stored else {
        log!(level_of(&writes.pairs), "stored {count}");
        return ExitCode::SUCCESS;
    };
    error!("line {line}: {reason}; stored {count}");
    cli::status(&reason)
}
