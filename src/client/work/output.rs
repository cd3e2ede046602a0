//! `Outputs`: keeps what tasks have printed in the store, up to a limit for the whole job.
//!
//! A short text is a part of its task's record, and costs no call. Any other output is written in chunks before the
//! record that names them. A worker that dies in between leaves chunks that only `--forget` deletes.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use log::warn;
use xxhash_rust::xxh3::Xxh3Default;

use super::outages::Outages;
use super::record::{Kept, Output};
use crate::base::error::Error;
use crate::client::RingClient;
use crate::client::refusals::is_final;
use crate::protocol::placement::Key;
use crate::sys::random_bits;

/// The longest text in a record.
const MAX_INLINE: u64 = 256;

/// The size of a chunk. It is a part of the format.
const CHUNK: u64 = 256 << 10;

/// One task may take only this part of the job's limit, so that it cannot crowd out all others.
const TASK_DIVISOR: u64 = 4;

/// A file that holds a task's stdout, and then its stderr.
#[derive(Clone, Copy)]
pub struct Captured<'a> {
    /// The file. Reading the output moves its position.
    pub file: &'a File,
    /// The offset at which stdout starts.
    pub start: u64,
    /// The bytes of stdout.
    pub stdout: u64,
    /// The bytes of stderr.
    pub stderr: u64,
}

impl<'a> Captured<'a> {
    /// Returns the bytes of both streams.
    pub fn size(&self) -> u64 {
        self.stdout + self.stderr
    }

    /// Returns a reader of both streams, one after the other.
    pub fn read(&self) -> io::Result<io::Take<&'a File>> {
        let mut file = self.file;
        file.seek(SeekFrom::Start(self.start))?;
        Ok(file.take(self.size()))
    }
}

/// The outputs of one job.
pub struct Outputs {
    store: Arc<RingClient>,
    pub(super) prefix: String,
    has_warned: AtomicBool,
}

impl Outputs {
    pub(super) fn new(store: Arc<RingClient>, prefix: String) -> Outputs {
        Outputs {
            store,
            prefix,
            has_warned: AtomicBool::new(false),
        }
    }

    /// Keeps an output whole, or not at all if the job would then have more than `limit` bytes or the store is full.
    pub(super) fn keep(
        &self,
        captured: Option<Captured<'_>>,
        limit: u64,
        outages: &Outages,
    ) -> Result<Output, Error> {
        let (stdout, stderr) =
            captured.map_or((0, 0), |captured| (captured.stdout, captured.stderr));
        let kept = match captured {
            Some(captured) if captured.size() > 0 => self.store_bytes(captured, limit, outages)?,
            _ => Kept::Here(String::new()),
        };
        Ok(Output {
            stdout,
            stderr,
            kept,
        })
    }

    fn store_bytes(
        &self,
        captured: Captured<'_>,
        limit: u64,
        outages: &Outages,
    ) -> Result<Kept, Error> {
        let size = captured.size();
        if limit == 0 {
            return Ok(Kept::Nowhere);
        }
        if size <= MAX_INLINE
            && let Ok(text) = captured.read().and_then(io::read_to_string)
        {
            return Ok(Kept::Here(text));
        }
        if size > limit / TASK_DIVISOR {
            return Ok(self.refuse(&format!(
                "{size} bytes are more than a quarter of --max-output"
            )));
        }
        // A repeated increment may count twice, which only lowers the limit.
        let total = match outages.retry(|| self.count(size as i64)) {
            Err(error) if is_final(&error) => return Ok(self.refuse(&error.to_string())),
            total => total?,
        };
        if total > limit as i64 {
            let _ = self.count(-(size as i64));
            return Ok(self.refuse("the job has reached --max-output"));
        }
        let id = random_bits() as u64;
        match self.write_chunks(id, captured, outages) {
            Err(error) if is_final(&error) => {
                self.delete(id, size);
                Ok(self.refuse(&error.to_string()))
            }
            written => written.map(|hash| Kept::Chunks { id, hash }),
        }
    }

    /// Returns the hash of the output.
    fn write_chunks(
        &self,
        id: u64,
        captured: Captured<'_>,
        outages: &Outages,
    ) -> Result<u64, Error> {
        let (mut reader, mut hash) = (captured.read().map_err(Error::Io)?, Xxh3Default::new());
        for (key, length) in self.chunks(id, captured.size()) {
            let mut chunk = vec![0; length];
            reader.read_exact(&mut chunk).map_err(Error::Io)?;
            outages.retry(|| self.store.put(key.as_bytes(), &chunk))?;
            hash.update(&chunk);
        }
        Ok(hash.digest())
    }

    fn refuse(&self, why: &str) -> Kept {
        if !self.has_warned.swap(true, Relaxed) {
            warn!("the output of a task is printed here, but the store does not keep it: {why}");
        }
        Kept::Nowhere
    }

    /// Frees the chunks of an output that no record names. After a failure they stay until `--forget`.
    pub(super) fn delete(&self, id: u64, size: u64) {
        let keys = Vec::from_iter(self.chunks(id, size).map(|(key, _)| key));
        let deletions = Vec::from_iter(keys.iter().map(|key| (Key::new(key.as_bytes()), None)));
        // Two workers may free the output of one group.
        if self
            .store
            .write_many(&deletions)
            .is_ok_and(|existed| existed.first() == Some(&true))
        {
            let _ = self.count(-(size as i64));
        }
    }

    /// Replaces the contents of `file` with an output. Returns `None` if the store does not have all of it.
    pub fn fetch<'a>(
        &self,
        output: &Output,
        mut file: &'a File,
        outages: &Outages,
    ) -> Result<Option<Captured<'a>>, Error> {
        let (stdout, stderr) = (output.stdout, output.stderr);
        let size = stdout.saturating_add(stderr);
        file.rewind().map_err(Error::Io)?;
        match &output.kept {
            Kept::Here(text) if text.len() as u64 == size => {
                file.write_all(text.as_bytes()).map_err(Error::Io)?
            }
            Kept::Here(_) | Kept::Nowhere => return Ok(None),
            Kept::Chunks { id, .. } => {
                for (key, length) in self.chunks(*id, size) {
                    match outages.retry(|| self.store.get(key.as_bytes()))? {
                        Some(chunk) if chunk.len() == length => {
                            file.write_all(&chunk).map_err(Error::Io)?
                        }
                        _ => return Ok(None),
                    }
                }
            }
        }
        Ok(Some(Captured {
            file,
            start: 0,
            stdout,
            stderr,
        }))
    }

    /// Adds to the size of all chunks of the job, and returns the sum.
    fn count(&self, bytes: i64) -> Result<i64, Error> {
        let key = format!("{}bytes", self.prefix);
        self.store.increment(key.as_bytes(), bytes, None)
    }

    /// Returns the keys and the lengths of an output's chunks.
    fn chunks(&self, id: u64, size: u64) -> impl Iterator<Item = (String, usize)> {
        (0..size.div_ceil(CHUNK)).map(move |number| {
            let length = CHUNK.min(size - number * CHUNK);
            (
                format!("{}{id:016x}/{number}", self.prefix),
                length as usize,
            )
        })
    }
}
