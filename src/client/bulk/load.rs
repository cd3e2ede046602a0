//! Imports the key-value pairs of a file into a store.
//!
//! Lines are written in batches, and each batch completes before the next one starts. So if a key appears on
//! several lines, the last line wins. The client sends the pairs of one batch to all primaries in parallel,
//! while the next batch is being read.
//!
//! The write of a value that expires carries the remaining time to live, which the node counts from the moment it
//! executes the write. Each load therefore makes the value expire slightly later.

use std::mem;
use std::time::Duration;

use log::warn;

use super::duplicates::Duplicates;
use super::format::{Expiry, Pair};
use super::pairs::Pairs;
use super::progress::Progress;
use crate::base::error::Error;
use crate::base::parallel::alongside;
use crate::base::plural::counted;
use crate::client::large_values::is_worth_pieces;
use crate::client::ring::{Mutation, RingClient};
use crate::client::unwritten::Unwritten;
use crate::protocol::placement::Key;
use crate::protocol::types::unix_millis;
use crate::protocol::versions::Value;
use crate::sys::{Instant, thread};

/// The maximum size of one batch, in lines and in bytes. A full batch is sent as several messages.
const BATCH_LINES: usize = 16_384;
const BATCH_SIZE: usize = 4 * 1024 * 1024;

/// The number of lines in the first batch. Each later batch is sized to take about [`BATCH_TIME`] at the speed
/// of the previous batch. A fixed size would not work, because on a busy host a message with thousands of
/// writes takes longer than the client's timeout.
const FIRST_LINES: usize = 100;
const BATCH_TIME: Duration = Duration::from_secs(1);

/// The maximum number of bad lines that are reported individually.
const MAX_LISTED: u64 = 20;

/// The position and the cause of the error that stopped a load.
#[derive(Debug)]
pub struct Stopped {
    /// The number of the malformed line, or of the first line whose write failed. Numbers start at 1.
    pub line: u64,
    /// What is wrong with the line, or why the write failed.
    pub reason: Error,
}

/// The write that one line of a file, or one key of another server, requests.
pub(crate) struct Line {
    pub number: u64,
    pub key: Vec<u8>,
    /// The value to store, or `None` to delete the key.
    pub value: Option<Value>,
}

impl Line {
    /// Returns the number of bytes that this pair takes up in a dump, not counting escapes.
    pub fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, |value| value.len()) + "\t\n".len()
    }
}

/// Why [`store_lines`] has stopped.
pub(crate) enum Failure {
    /// The input has failed. All lines that it returned have been stored.
    Input(Error),
    /// The write of this line has failed. All earlier lines have been stored.
    Write(Box<Line>, Error),
}

/// Sends all the writes of a file to the store.
pub(crate) fn store(
    client: &RingClient,
    writes: &mut Writes<'_>,
    progress: &Progress,
) -> Result<(), Stopped> {
    writes.clock_error = client.clock_error();
    let mut ahead = ReadAhead::default();
    store_lines(client, &mut ahead, || writes.next(), progress).map_err(|failure| {
        let (line, reason) = match failure {
            Failure::Input(reason) => (writes.pairs.line, reason),
            Failure::Write(line, reason) => (line.number, reason),
        };
        Stopped { line, reason }
    })
}

/// Sends the lines that `next` returns to the store, one batch after another. If a write fails, another call with the
/// same `ahead` goes on after that line.
pub(crate) fn store_lines(
    client: &RingClient,
    ahead: &mut ReadAhead,
    mut next: impl FnMut() -> Result<Option<Line>, Error>,
    progress: &Progress,
) -> Result<(), Failure> {
    let mut limit = FIRST_LINES;
    loop {
        ahead.fill(&mut next, limit);
        if let Some(end) = ahead.end.take_if(|_| ahead.lines.is_empty()) {
            return end.map_err(Failure::Input);
        }
        let rest = ahead.lines.split_off(limit.min(ahead.lines.len()));
        let mut batch = mem::replace(&mut ahead.lines, rest);
        let write_batch = || {
            let (count, began) = (batch.len(), Instant::now());
            let last = batch.last().map_or(0, |line| line.number);
            write(client, &mut batch, progress)?;
            if batch.is_empty() {
                progress.reach(last);
            }
            Ok(next_limit(count - batch.len(), began.elapsed()))
        };
        // Reading ahead only pays if the store is so fast that it takes the largest batches.
        let ahead_limit = if limit < BATCH_LINES { 0 } else { limit };
        let new_limit = alongside(write_batch, || ahead.fill(&mut next, ahead_limit));
        ahead.lines.splice(..0, batch);
        limit = new_limit?;
    }
}

/// The lines that have been read but not written yet.
#[derive(Default)]
pub(crate) struct ReadAhead {
    lines: Vec<Line>,
    /// Set once the input has ended, or has turned out to be bad after these lines.
    end: Option<Result<(), Error>>,
}

impl ReadAhead {
    /// Reads until there is a full batch of at most `limit` lines, or the input ends.
    fn fill(&mut self, mut next: impl FnMut() -> Result<Option<Line>, Error>, limit: usize) {
        let mut size = size_of(&self.lines);
        while self.end.is_none() && self.lines.len() < limit && size < BATCH_SIZE {
            match next() {
                Ok(Some(line)) => {
                    size += line.size();
                    self.lines.push(line);
                }
                Ok(None) => self.end = Some(Ok(())),
                Err(error) => self.end = Some(Err(error)),
            }
        }
    }
}

/// Returns the line limit for the next batch, given that the previous batch wrote `lines` lines in `time`.
fn next_limit(lines: usize, time: Duration) -> usize {
    let speed = lines as f64 / time.as_secs_f64().max(0.001);
    let limit = speed * BATCH_TIME.as_secs_f64();
    (limit as usize).min(lines * 4).clamp(1, BATCH_LINES)
}

/// Turns the pairs of a file into writes, and counts the lines that are skipped.
pub(crate) struct Writes<'a> {
    pub pairs: Pairs<'a>,
    /// If true, bad lines are counted and skipped. If false, the first bad line is an error.
    pub skips_bad: bool,
    deletes_expired: bool,
    /// How far this host's clock is ahead of the cluster's clocks, in milliseconds.
    clock_error: i64,
    /// The number of lines that were skipped because their values had expired.
    expired: u64,
    duplicates: Duplicates,
    /// The number of bad lines so far. `listed` holds the messages for the first [`MAX_LISTED`] of them.
    pub bad: u64,
    listed: Vec<String>,
}

impl<'a> Writes<'a> {
    pub fn new(pairs: Pairs<'a>, deletes_expired: bool) -> Writes<'a> {
        Writes {
            pairs,
            skips_bad: false,
            deletes_expired,
            expired: 0,
            duplicates: Duplicates::default(),
            clock_error: 0,
            bad: 0,
            listed: Vec::new(),
        }
    }

    /// Returns the next write, or `None` at the end of the input.
    pub fn next(&mut self) -> Result<Option<Line>, Error> {
        while let Some(row) = self.pairs.next()? {
            let number = self.pairs.line;
            match row {
                Ok(Pair { key, value, expiry }) => {
                    let expires_at = expiry.map(|expiry| match expiry {
                        Expiry::At(date) => date.saturating_add(self.clock_error),
                        Expiry::After(millis) => unix_millis() + millis,
                    });
                    let is_live = expires_at.is_none_or(|time| time > unix_millis());
                    if is_live || self.deletes_expired {
                        self.duplicates.add(number, &key);
                        let value = is_live.then(|| Value::from(value).until(expires_at));
                        return Ok(Some(Line { number, key, value }));
                    }
                    self.expired += 1;
                }
                Err(why) if self.skips_bad => {
                    self.bad += 1;
                    self.listed
                        .extend((self.bad <= MAX_LISTED).then(|| format!("line {number}: {why}")));
                }
                Err(why) => return Err(Error::Usage(why)),
            }
        }
        Ok(None)
    }

    /// Logs the first [`MAX_LISTED`] bad lines, and the number of bad lines beyond that limit.
    pub fn list_bad(&self) {
        self.listed.iter().for_each(|bad| warn!("{bad}"));
        if self.bad > MAX_LISTED {
            warn!("and {} more", self.bad - MAX_LISTED);
        }
    }

    /// Logs warnings about all the lines that were skipped or may have been misread.
    pub fn warn(&self) {
        self.list_bad();
        if self.bad > 0 {
            warn!("skipped {}", counted(self.bad, "bad line"));
        }
        if self.pairs.is_empty {
            warn!("the input is empty");
        }
        if self.pairs.empty > 0 {
            warn!(
                "skipped {} without a key-value pair",
                counted(self.pairs.empty, "line")
            );
        }
        for warning in self
            .pairs
            .field_warnings()
            .into_iter()
            .chain(self.duplicates.warning())
        {
            warn!("{warning}");
        }
        if self.expired > 0 {
            let skipped = counted(self.expired, "line");
            warn!(
                "skipped {skipped} with an expiry time in the past; the affected keys were left unchanged"
            );
        }
        if let Some(key) = &self.pairs.unterminated {
            warn!(
                "the last line (key {}) does not end with a newline. If the file was truncated, this key \
                 has an incomplete value and the lines after it are missing",
                Key::new(key)
            );
        }
    }
}

/// Returns the total size of the lines in bytes.
fn size_of(lines: &[Line]) -> usize {
    lines.iter().map(Line::size).sum()
}

/// Writes one batch. Leaves the lines whose writes timed out in `lines`, so that the caller can retry them in a smaller
/// batch. If a batch of a single line times out, the store is not responding at all, and the load stops. After a
/// failure, `lines` has the lines that follow the failed one.
///
/// A large collection is written by itself, and the lines after it are left too.
pub(crate) fn write(
    client: &RingClient,
    lines: &mut Vec<Line>,
    progress: &Progress,
) -> Result<(), Failure> {
    let is_large = |line: &Line| line.value.as_deref().is_some_and(is_worth_pieces);
    let mut later = match lines.iter().position(is_large) {
        Some(position) => lines.split_off(position.max(1)),
        None => Vec::new(),
    };
    let result = match &lines[..] {
        [line] if is_large(line) => write_large(client, lines, progress),
        _ => write_together(client, lines, progress),
    };
    lines.append(&mut later);
    result
}

/// Works like [`write`] for one line with a large collection.
fn write_large(
    client: &RingClient,
    lines: &mut Vec<Line>,
    progress: &Progress,
) -> Result<(), Failure> {
    let value = lines[0].value.as_ref().expect("the line has a collection");
    match client.upload(&lines[0].key, value) {
        Ok(true) => progress.add(1, lines.remove(0).size()),
        Ok(false) => write_together(client, lines, progress)?,
        Err(reason) => return Err(Failure::Write(lines.remove(0).into(), reason)),
    }
    Ok(())
}

fn write_together(
    client: &RingClient,
    lines: &mut Vec<Line>,
    progress: &Progress,
) -> Result<(), Failure> {
    let written = {
        let pairs = lines.iter().map(|line| (&line.key, &line.value));
        let mutations = pairs.map(|(key, value)| (Key::new(key), value.clone()));
        client.write_all(&mutations.collect::<Vec<Mutation<'_>>>())
    };
    let (at, reason) = match written {
        Ok(_) => {
            progress.add(lines.len(), size_of(lines));
            lines.clear();
            return Ok(());
        }
        Err(Unwritten::Late(late)) if lines.len() > 1 && late.may_be_slow() => {
            // Wait until the timed-out writes cannot take effect any more. Otherwise a write that is still in
            // flight could overwrite the value from a later line with the same key.
            thread::sleep(late.until.saturating_duration_since(Instant::now()));
            let mut indexes = 0..lines.len();
            let mut is_late = || late.indexes.binary_search(&indexes.next()?).ok();
            let late: Vec<Line> = lines.extract_if(.., |_| is_late().is_some()).collect();
            progress.add(lines.len(), size_of(lines));
            *lines = late;
            return Ok(());
        }
        Err(Unwritten::Late(late)) => (late.indexes[0], late.reason),
        Err(Unwritten::Refused(at, reason)) => (at, reason),
    };
    progress.add(at, size_of(&lines[..at]));
    lines.drain(..at);
    Err(Failure::Write(lines.remove(0).into(), reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_as_many_lines_as_the_store_writes_in_a_second() {
        let millis = Duration::from_millis;
        assert_eq!(next_limit(2_000, millis(500)), 4_000);
        assert_eq!(
            next_limit(2_000, millis(1)),
            8_000,
            "four times as many at most"
        );
        assert_eq!(next_limit(7_000, Duration::from_secs(14)), 500);
        assert_eq!(next_limit(50_000, millis(100)), BATCH_LINES);
        assert_eq!(next_limit(1, Duration::from_secs(14)), 1);
        assert_eq!(next_limit(0, Duration::ZERO), 1);
    }
}
