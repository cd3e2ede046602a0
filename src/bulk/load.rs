//! `load`: writes the pairs of a file into a store.
//!
//! Lines are read and written in batches, one after another, so the last line of a key wins. The
//! client sends the pairs of a batch to all primaries at the same time.

use std::io::BufRead;
use std::time::Duration;

use log::warn;

use super::format::Pair;
use super::pairs::Pairs;
use super::progress::Progress;
use crate::client::ring::{Mutation, RingClient};
use crate::client::unwritten::Unwritten;
use crate::error::Error;
use crate::plural::counted;
use crate::store::placement::Key;
use crate::store::types::unix_millis;
use crate::store::versions::Value;
use crate::sys::{Instant, thread};

/// The most lines in one batch, and their bytes: several messages.
const BATCH_LINES: usize = 50_000;
const BATCH_SIZE: usize = 4 * 1024 * 1024;

/// The lines of the first batch. The next ones have as many as the store wrote lately in [`BATCH_TIME`]: on
/// a busy host a message of thousands of writes takes longer than a client waits for its reply.
const FIRST_LINES: usize = 100;
const BATCH_TIME: Duration = Duration::from_secs(1);

/// The most bad lines that are listed.
const MAX_LISTED: u64 = 20;

/// Why a load ended early.
#[derive(Debug)]
pub struct Stopped {
    /// The number of the malformed line, or of the first line of a failed write, from 1.
    pub line: u64,
    /// What is wrong with the line, or why the write failed.
    pub reason: Error,
}

/// What there is to say about a load that has reached the end of its input.
#[derive(Debug, Default)]
pub struct Loaded {
    /// Lines that were skipped because their values have expired. Their keys are as they were.
    pub expired: u64,
    /// The key of the last line, if that has no newline.
    pub unterminated: Option<Vec<u8>>,
}

impl Loaded {
    /// Warns of lines that were skipped, and of a last one that may have been cut off.
    pub fn warn(&self) {
        if self.expired > 0 {
            let skipped = counted(self.expired, "line");
            warn!("skipped {skipped}, whose values have expired: their keys are unchanged");
        }
        if let Some(key) = &self.unterminated {
            warn!(
                "the last line, of the key {}, has no newline: if the file was cut off, this key has a \
                 wrong value, and what followed it is missing",
                Key::new(key)
            );
        }
    }
}

/// The write of one line.
pub(crate) struct Line {
    number: u64,
    key: Vec<u8>,
    /// None deletes the key.
    value: Option<Value>,
}

impl Line {
    /// Its bytes in a dump, but for escapes.
    pub fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, |value| value.len()) + "\t\n".len()
    }
}

/// Writes every pair of a dump into the store, but for those whose values have expired. Blocks until all
/// are stored. The progress counts the lines that are stored and their bytes. Logs what [`Loaded::warn`]
/// does.
///
/// # Errors
/// Why the load ended early. The lines before are stored; the file may be loaded again.
pub fn load(client: &RingClient, input: impl BufRead, progress: &Progress) -> Result<(), Stopped> {
    let loaded = load_quietly(client, input, progress)?;
    loaded.warn();
    Ok(())
}

/// [`load`] without a log.
///
/// # Errors
/// As for [`load`].
pub fn load_quietly(
    client: &RingClient,
    input: impl BufRead,
    progress: &Progress,
) -> Result<Loaded, Stopped> {
    let mut writes = Writes::new(Pairs::of_dump(input), false);
    store(client, &mut writes, progress).map(|()| writes.loaded())
}

/// Makes all writes, in batches.
pub(crate) fn store(
    client: &RingClient,
    writes: &mut Writes<'_>,
    progress: &Progress,
) -> Result<(), Stopped> {
    writes.clock_error = client.clock_error();
    let (mut batch, mut limit, mut end) = (Vec::new(), FIRST_LINES, None);
    loop {
        let mut size = size_of(&batch);
        while end.is_none() && batch.len() < limit && size < BATCH_SIZE {
            match writes.next() {
                Ok(Some(line)) => {
                    size += line.size();
                    batch.push(line);
                }
                other => end = Some(other),
            }
        }
        if let Some(end) = end.take_if(|_| batch.is_empty()) {
            let line = writes.pairs.line;
            let stopped = |reason| Stopped { line, reason };
            return end.map(drop).map_err(stopped);
        }
        let next = batch.split_off(limit.min(batch.len()));
        let (count, began) = (batch.len(), Instant::now());
        let last = batch.last().map_or(0, |line| line.number);
        let late = write(client, batch, progress)?;
        if late.is_empty() {
            progress.reach(last);
        }
        limit = next_limit(count - late.len(), began.elapsed());
        batch = late;
        batch.extend(next);
    }
}

/// The most lines of the next batch if so many took so long.
fn next_limit(lines: usize, time: Duration) -> usize {
    let speed = lines as f64 / time.as_secs_f64().max(0.001);
    let limit = speed * BATCH_TIME.as_secs_f64();
    (limit as usize).min(lines * 4).clamp(1, BATCH_LINES)
}

/// The writes that a file asks for, and what is left out of it.
pub(crate) struct Writes<'a> {
    pub pairs: Pairs<'a>,
    /// Otherwise a bad line is an error.
    pub skips_bad: bool,
    deletes_expired: bool,
    /// How far this host's clock is ahead, in milliseconds.
    clock_error: i64,
    expired: u64,
    /// The bad lines so far, and the messages of the first ones.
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
            clock_error: 0,
            bad: 0,
            listed: Vec::new(),
        }
    }

    /// None at the end of the input.
    pub fn next(&mut self) -> Result<Option<Line>, Error> {
        while let Some(row) = self.pairs.next()? {
            let number = self.pairs.line;
            match row {
                Ok(Pair {
                    key,
                    value,
                    expires_at,
                }) => {
                    let expires_at = expires_at.map(|date| date.saturating_add(self.clock_error));
                    let is_live = expires_at.is_none_or(|time| time > unix_millis());
                    if is_live || self.deletes_expired {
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

    fn loaded(&self) -> Loaded {
        Loaded {
            expired: self.expired,
            unterminated: self.pairs.unterminated.clone(),
        }
    }

    /// Logs the first bad lines.
    pub fn list_bad(&self) {
        self.listed.iter().for_each(|bad| warn!("{bad}"));
        if self.bad > MAX_LISTED {
            warn!("and {} more", self.bad - MAX_LISTED);
        }
    }

    /// Logs all that was left out.
    pub fn warn(&self) {
        self.list_bad();
        if self.bad > 0 {
            warn!("skipped {}", counted(self.bad, "bad line"));
        }
        if self.pairs.empty > 0 {
            warn!(
                "skipped {} without a pair",
                counted(self.pairs.empty, "line")
            );
        }
        self.loaded().warn();
    }
}

/// Bytes of lines.
fn size_of(lines: &[Line]) -> usize {
    lines.iter().map(Line::size).sum()
}

/// Writes the pairs of lines. Returns those that got no result in time, unless it was only one: then the
/// store does not answer at all.
fn write(
    client: &RingClient,
    mut lines: Vec<Line>,
    progress: &Progress,
) -> Result<Vec<Line>, Stopped> {
    let written = {
        let pairs = lines.iter().map(|line| (&line.key, &line.value));
        let mutations = pairs.map(|(key, value)| (Key::new(key), value.clone()));
        client.write_all(&mutations.collect::<Vec<Mutation<'_>>>())
    };
    let (at, reason) = match written {
        Ok(_) => {
            progress.add(lines.len(), size_of(&lines));
            return Ok(Vec::new());
        }
        Err(Unwritten::Late(late)) if lines.len() > 1 && late.may_be_slow() => {
            // Otherwise one that is still on its way could replace a later line of its key.
            thread::sleep(late.until.saturating_duration_since(Instant::now()));
            let mut indexes = 0..lines.len();
            let mut is_late = || late.indexes.binary_search(&indexes.next()?).ok();
            let late: Vec<Line> = lines.extract_if(.., |_| is_late().is_some()).collect();
            progress.add(lines.len(), size_of(&lines));
            return Ok(late);
        }
        Err(Unwritten::Late(late)) => (late.indexes[0], late.reason),
        Err(Unwritten::Refused(at, reason)) => (at, reason),
    };
    progress.add(at, size_of(&lines[..at]));
    let line = lines[at].number;
    Err(Stopped { line, reason })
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
