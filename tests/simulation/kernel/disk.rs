//! `Disk`: tracks which parts of a host's data directory are synced, and decides how much of the rest survives
//! a power cut.
//!
//! The files are real ones, and stand for the kernel's cache. A sync copies a file, or the names in the
//! directory. A power cut writes the files again, from these copies and from parts of what came later.
//! The database syncs all its files but the journal by itself, so they count as synced.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use thrifty_p2p::testing::sys::simulated::thread::sleep;

use super::chance::{below, ms, one_in, up_to};
use super::scheduler::now;

/// A disk writes so many bytes at once.
const SECTOR: usize = 512;
/// The size of a journal of the database, and the bytes of it that count. It has only zeros behind these.
const JOURNAL: usize = 64 << 20;
const USED: usize = 256 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub enum Health {
    #[default]
    Good,
    /// A sync takes this much longer.
    Slow(Duration),
    /// A sync or a read does not return.
    Stalled,
    /// A sync returns an error.
    Failing,
    /// The next one does. Later ones succeed.
    FailingOnce,
    /// A sync returns without having saved the rows, or the changes to an existing file. A power cut then loses them.
    /// No store survives that.
    Lying,
    /// Less than the reserve is free.
    Full,
    /// Little more than the reserve is free.
    NearlyFull,
}

/// Never locked while a thread blocks.
#[derive(Default)]
pub struct Disk(Mutex<Synced>);

#[derive(Default)]
struct Synced {
    health: Health,
    names: Files,
    /// When the sync began that made `names` durable.
    names_at: Duration,
    /// By inode. Each file stays open, so that no other one gets its number.
    contents: BTreeMap<u64, (File, Vec<u8>)>,
}

/// Open files by their names in a directory.
type Files = BTreeMap<PathBuf, File>;

fn files_in(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> Files {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().into_string().unwrap());
    let open = |name: String| {
        (
            name.clone().into(),
            File::open(directory.join(name)).unwrap(),
        )
    };
    names.filter(|name| is_wanted(name)).map(open).collect()
}

/// The lock is never synced: the kernel writes it back within seconds.
fn small_files(directory: &Path) -> Files {
    files_in(directory, |name| !["lock", "rows"].contains(&name))
}

fn journals(directory: &Path) -> Files {
    files_in(&directory.join("rows"), |name| name.ends_with(".jnl"))
}

fn inode(file: &File) -> u64 {
    file.metadata().unwrap().ino()
}

fn bytes_of(file: &File) -> Vec<u8> {
    let size = file.metadata().unwrap().len() as usize;
    let mut bytes = vec![0; if size < JOURNAL { size } else { USED }];
    file.read_exact_at(&mut bytes, 0).unwrap();
    assert!(size < JOURNAL || bytes.ends_with(&[0; SECTOR]));
    bytes
}

/// What a file has after a power cut: none or all of what was not synced, or its beginning, or some sectors.
fn torn(synced: &[u8], written: &[u8]) -> Vec<u8> {
    let mut old = synced.to_vec();
    old.resize(written.len(), 0);
    let changed = |sector: &(&mut [u8], &[u8])| sector.0 != sector.1;
    let sectors = old.chunks_mut(SECTOR).zip(written.chunks(SECTOR));
    let (mode, sectors) = (below(4), Vec::from_iter(sectors.filter(changed)));
    let mut room = below(sectors.len() * SECTOR + 1);
    for (old, new) in sectors {
        let kept = match mode {
            0 => return synced.to_vec(),
            1 => return written.to_vec(),
            2 => room.min(new.len()),
            _ => below(2) * new.len(),
        };
        old[..kept].copy_from_slice(&new[..kept]);
        room = room.saturating_sub(SECTOR);
    }
    old
}

/// Writes another file of that name: a simulated process that has ended keeps the old one open and locked.
fn replace(path: &Path, bytes: &[u8]) -> File {
    let _ = fs::remove_file(path);
    fs::write(path, bytes).unwrap();
    File::open(path).unwrap()
}

impl Synced {
    fn keep(&mut self, file: File) {
        let bytes = bytes_of(&file);
        self.contents.insert(inode(&file), (file, bytes));
    }
}

impl Disk {
    fn synced(&self) -> MutexGuard<'_, Synced> {
        self.0.lock().unwrap()
    }

    pub fn health(&self) -> Health {
        self.synced().health
    }

    pub fn set_health(&self, health: Health) {
        self.synced().health = health;
    }

    pub fn free_bytes(&self) -> u64 {
        match self.health() {
            Health::Full => 32 << 20,
            Health::NearlyFull => 80 << 20,
            _ => 1 << 40,
        }
    }

    pub fn wait_while_stalled(&self) {
        while self.health() == Health::Stalled {
            sleep(ms(100));
        }
    }

    /// Blocks for the time of a sync.
    pub fn wait_for_sync(&self) -> io::Result<()> {
        sleep(up_to(if one_in(10) { 30 } else { 3 }));
        // A repair also ends the syncs in progress. Otherwise the fault would outlast it by seconds.
        let mut waited = Duration::ZERO;
        while let Health::Slow(time) = self.health()
            && waited < time
        {
            let pause = ms(100).min(time - waited);
            sleep(pause);
            waited += pause;
        }
        self.wait_while_stalled();
        match self.health() {
            Health::Failing => (),
            Health::FailingOnce => self.set_health(Health::Good),
            _ => return Ok(()),
        }
        Err(io::Error::other("Input/output error"))
    }

    /// What is written while it blocks is not synced.
    pub fn sync(&self, file: &File) -> io::Result<()> {
        let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        if !path.is_dir() {
            let file = File::open(path)?;
            let bytes = bytes_of(&file);
            self.wait_for_sync()?;
            let mut synced = self.synced();
            if synced.health != Health::Lying || !synced.contents.contains_key(&inode(&file)) {
                synced.contents.insert(inode(&file), (file, bytes));
            }
        } else if path.join("lock").exists() {
            let (names, began) = (small_files(&path), now());
            self.wait_for_sync()?;
            // Two syncs of the directory can end out of order. The slower one must not bring old names back.
            if began >= self.synced().names_at {
                let mut synced = self.synced();
                (synced.names, synced.names_at) = (names, began);
            }
            self.forget_removed_files();
        }
        Ok(())
    }

    fn forget_removed_files(&self) {
        let Synced {
            names, contents, ..
        } = &mut *self.synced();
        contents.retain(|number, (file, _)| {
            file.metadata().unwrap().nlink() > 0 || names.values().any(|it| inode(it) == *number)
        });
    }

    /// Another process will open the directory. Its database syncs the journal that it finds.
    pub fn reopen(&self, directory: &Path) {
        for path in [directory.join("lock"), directory.join("rows/lock")] {
            let _ = fs::read(&path).map(|bytes| replace(&path, &bytes));
        }
        let journals = journals(directory).into_values();
        journals.for_each(|journal| self.synced().keep(journal));
    }

    /// No process uses the directory any more.
    pub fn cut_power(&self, directory: &Path) {
        let (synced, written) = (&mut *self.synced(), small_files(directory));
        for name in written.keys() {
            fs::remove_file(directory.join(name)).unwrap();
        }
        let names = match one_in(2) {
            true => std::mem::take(&mut synced.names),
            false => written,
        };
        for (subdirectory, files) in [("", names), ("rows", journals(directory))] {
            for (name, file) in files {
                let (_, old) = synced.contents.remove(&inode(&file)).unzip();
                let left = match (synced.health, old.unwrap_or_default()) {
                    (Health::Lying, old) => old,
                    (_, old) => torn(&old, &bytes_of(&file)),
                };
                synced.keep(replace(&directory.join(subdirectory).join(name), &left));
            }
        }
        synced.names = small_files(directory);
    }
}
