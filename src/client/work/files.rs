//! Finds out whether a file has changed, and whether the files of two machines are copies.
//!
//! There are three tests, and each is made only if the cheaper one leaves a doubt:
//!
//! | test | reads | tells |
//! |---|---|---|
//! | *stamp* | only the size and the time of change | whether a machine's own file has changed |
//! | *sample* | up to 64 KiB of a file with a new stamp | whether files differ, and for small ones exactly |
//! | *digest* | the whole file | whether large files with equal samples are copies, unless their stamps prove it |
//!
//! A name with several columns has one fingerprint for all its files.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use super::place::Place;

/// A sample has this many blocks, from the start of a file to its end.
const BLOCKS: u64 = 4;
const BLOCK: usize = 16 << 10;
const SAMPLE: u64 = BLOCKS * BLOCK as u64;

/// A task's file gets a digest if it has at most this size, plus this much for each second of the task.
/// A task that is faster cannot have read its file, and the digest would cost far more than the task.
const DIGESTED_BYTES: f64 = (64u64 << 20) as f64;
const DIGESTED_BYTES_PER_SECOND: f64 = (2u64 << 30) as f64;

/// The hashes by which machines compare their files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    pub stamp: u64,
    pub sample: u64,
    /// See [`Place::exact`].
    pub place: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<u64>,
}

/// The regular files among the values of a name, as this machine has found them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Input {
    pub fingerprint: Fingerprint,
    pub size: u64,
    /// See [`Place::likely`].
    pub origin: u64,
    /// True if the times have fractions of a second. Archives and builds give different files the same round time.
    pub has_precise_time: bool,
}

/// The regular files among the values of a name, before they are read.
pub(super) struct Files<'a>(Vec<(&'a Path, Metadata)>);

impl<'a> Files<'a> {
    pub fn among(values: impl Iterator<Item = &'a [u8]>) -> Files<'a> {
        let paths = values.map(|value| Path::new(OsStr::from_bytes(value)));
        let found = paths.filter_map(|path| Some((path, fs::metadata(path).ok()?)));
        Files(found.filter(|(_, found)| found.is_file()).collect())
    }

    /// Returns `None` if there is no file.
    pub fn stamp(&self) -> Option<u64> {
        self.0.first()?;
        let mut hash = Xxh3Default::new();
        self.0.iter().for_each(|(_, found)| stamp(found, &mut hash));
        Some(hash.digest())
    }

    /// Samples the files, unless one of the `known` fingerprints has their stamp. Returns `None` if there is no file.
    pub fn examine(&self, known: impl IntoIterator<Item = Fingerprint>) -> Option<Input> {
        let stamp = self.stamp()?;
        let unchanged = known.into_iter().find(|known| known.stamp == stamp);
        let place = Place::of(&self.0);
        Some(Input {
            fingerprint: unchanged.unwrap_or_else(|| Fingerprint {
                stamp,
                sample: self.hash(sample),
                place: place.exact,
                digest: None,
            }),
            size: self.0.iter().map(|(_, found)| found.len()).sum(),
            origin: place.likely,
            has_precise_time: self.0.iter().all(|(_, found)| found.mtime_nsec() != 0),
        })
    }

    /// Reads the files to their ends. Returns `None` if `is_stopped` has become true in the meantime.
    pub fn digest(&self, is_stopped: impl Fn() -> bool) -> Option<u64> {
        let digest = self.hash(|file, size, hash| {
            let (mut rest, mut buffer) = (file.take(size), vec![0; 128 << 10]);
            while !is_stopped()
                && let length @ 1.. = rest.read(&mut buffer)?
            {
                hash.update(&buffer[..length]);
            }
            Ok(())
        });
        (!is_stopped()).then_some(digest)
    }

    fn hash(&self, read: impl Fn(&File, u64, &mut Xxh3Default) -> io::Result<()>) -> u64 {
        let mut hash = Xxh3Default::new();
        for (path, found) in &self.0 {
            hash.update(&found.len().to_le_bytes());
            // The task may have more rights than its worker. Only equal stamps then show that files are copies.
            if File::open(path)
                .and_then(|file| read(&file, found.len(), &mut hash))
                .is_err()
            {
                stamp(found, &mut hash);
            }
        }
        hash.digest()
    }
}

impl Fingerprint {
    /// Returns true if the files are known to differ.
    pub fn differs_from(&self, other: &Fingerprint) -> bool {
        let digests = self.digest.zip(other.digest);
        self.sample != other.sample || digests.is_some_and(|(one, other)| one != other)
    }
}

impl Input {
    /// Returns true if the sample leaves out a part of the files.
    pub fn is_large(&self) -> bool {
        self.size > SAMPLE
    }

    /// Returns true if the stamp shows that `other` is this very file, or a copy that has kept its time.
    pub fn has_stamp_of(&self, other: &Fingerprint) -> bool {
        let own = &self.fingerprint;
        (own.stamp, own.sample) == (other.stamp, other.sample)
            && (self.has_precise_time || !self.is_large() || own.place == other.place)
    }

    /// Returns true if a digest should be recorded with the result of a task that has taken `time`.
    pub fn deserves_digest(&self, time: Duration) -> bool {
        let limit = DIGESTED_BYTES + DIGESTED_BYTES_PER_SECOND * time.as_secs_f64();
        self.fingerprint.digest.is_none() && self.is_large() && self.size as f64 <= limit
    }
}

fn stamp(found: &Metadata, hash: &mut Xxh3Default) {
    let numbers = [found.len() as i64, found.mtime(), found.mtime_nsec()];
    hash.update(numbers.map(i64::to_le_bytes).as_flattened());
}

fn sample(file: &File, size: u64, hash: &mut Xxh3Default) -> io::Result<()> {
    let mut buffer = [0; BLOCK];
    let block = &mut buffer[..size.min(BLOCK as u64) as usize];
    let (count, last) = (
        size.div_ceil(BLOCK as u64).min(BLOCKS),
        size - block.len() as u64,
    );
    for number in 0..count {
        let offset = u128::from(last) * u128::from(number) / u128::from(1.max(count - 1));
        file.read_exact_at(block, offset as u64)?;
        hash.update(block);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashes(bytes: &[u8]) -> (u64, u64) {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        let files = Files::among([file.path().as_os_str().as_bytes()].into_iter());
        let sample = files.examine([]).unwrap().fingerprint.sample;
        (sample, files.digest(|| false).unwrap())
    }

    #[test]
    fn the_sample_covers_every_byte_of_a_small_file() {
        for size in [1, BLOCK + 1, 3 * BLOCK - 1, 4 * BLOCK - 1, 4 * BLOCK] {
            let zeros = hashes(&vec![0; size]);
            assert_eq!(zeros, hashes(&vec![0; size]));
            let edges =
                (0..=4).flat_map(|block| [1, 0].map(|back| (block * BLOCK).saturating_sub(back)));
            for at in edges.map(|at| at.min(size - 1)) {
                let mut bytes = vec![0; size];
                bytes[at] = 1;
                assert_ne!(hashes(&bytes).0, zeros.0, "byte {at} of {size}");
            }
        }
    }

    #[test]
    fn stored_hashes_keep_their_values() {
        assert_eq!(
            hashes(&b"0123456".repeat(100_000)),
            (1124641645677802165, 11559994839036764042)
        );
    }
}
