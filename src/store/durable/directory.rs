//! `Directory`: locks a node's data directory, and stores the state that the node needs to restart.
//!
//! | File | Contents |
//! |---|---|
//! | `lock` | Locked by the process that uses the directory. Records when the node was last settled. |
//! | `node.json` | The format, the cluster, the provenance and the node's role (`node_file`). Replaced atomically. |
//! | `promises` | The agreed members and this node's vote on the next change. |
//! | `lineage` | Which writes the entries reflect, and which members are away (`lineage`). |
//! | `legacy` | Empty. It exists while tombstones are kept for a legacy node (`legacy::retention`). |
//! | `roster` | Versions 0.1.2 and 0.1.3 wrote this file. It is ignored. |
//! | `rows` | The database that holds the entries. |
//! | `rows.synced` | With `--sync interval`, how much of the database's journal has been synced. |

use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::damage::damaged;
use super::engine::{Engine, Fjall, MEMTABLE, SyncMode};
pub use super::node_file::State;
use super::node_file::{NodeFile, STATE};
use super::provenance::{Origin, Provenance, origin_without_provenance};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::sys::sync_directory;

/// An open data directory. It is locked, so no other process can use it at the same time.
pub struct Directory {
    path: PathBuf,
    engine: Arc<dyn Engine>,
    sync: SyncMode,
    node_file: Arc<NodeFile>,
    state: Option<State>,
    /// The provenance that is saved with the state. Earlier releases save none.
    provenance: Option<Provenance>,
    origin: Origin,
    lock: File,
    used_at: Option<i64>,
    skew: i64,
}

impl Directory {
    /// Opens and locks the data directory at `path`, creating it for its owner alone if necessary. If `network` is
    /// given, an existing directory must belong to the cluster with that id.
    ///
    /// # Errors
    /// Returns [`Error::Data`] if the directory is in use, belongs to another cluster, has a newer format, or
    /// is damaged. In these cases the directory is left unchanged. The same error is returned if the directory
    /// cannot be written.
    pub fn open(path: &Path, sync: SyncMode, network: Option<&str>) -> Result<Directory, Error> {
        Directory::open_with(path, sync, network, |rows, written| {
            // The state is saved only after the database has been created. If the database is missing, the
            // state would make the cluster rely on rows that are gone.
            if path.join(STATE).exists() && !rows.join("version").exists() {
                return Err(damaged(&rows.join("version")));
            }
            Ok(Arc::new(Fjall::open(rows, written, MEMTABLE)?.synced(sync)))
        })
    }

    /// Like [`open`](Directory::open), but with a custom engine. `open_engine` receives the path of the
    /// database and the sync mode in which it was last written.
    pub(crate) fn open_with(
        path: &Path,
        sync: SyncMode,
        network: Option<&str>,
        open_engine: impl FnOnce(&Path, SyncMode) -> io::Result<Arc<dyn Engine>>,
    ) -> Result<Directory, Error> {
        let shown = path.display();
        let failed =
            |e: io::Error| Error::Data(format!("cannot use the data directory {shown}: {e}"));
        if !path.exists() {
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700);
            builder.create(path).map_err(failed)?;
            let parent = path
                .parent()
                .filter(|parent| !parent.as_os_str().is_empty());
            sync_directory(parent.unwrap_or(Path::new("."))).map_err(failed)?;
        }
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let lock = options.open(path.join("lock")).map_err(failed)?;
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => {
                let why = format!("the data directory {shown} is in use by another process");
                return Err(Error::Data(why));
            }
            Err(TryLockError::Error(e)) => return Err(failed(e)),
            Ok(()) => (),
        }
        let (used_at, skew) = read_use(&lock);
        let node_file = NodeFile::open(path).map_err(Error::Data)?;
        let (stored, provenance) = node_file.saved().unzip();
        let provenance = provenance.flatten();
        let origin = find_origin(path, provenance.as_ref());
        if let (Some(state), Some(wanted)) = (&stored, network) {
            let network = &state.network;
            if network.split_once('/').is_none_or(|(_, id)| id != wanted) {
                return Err(Error::Data(format!(
                    "the data directory {shown} belongs to the cluster {network}, not to {wanted}; \
                     check --network and --data"
                )));
            }
        }
        let rows = path.join("rows");
        let written = stored.as_ref().map_or(sync, |state| state.sync);
        let engine = open_engine(&rows, written).map_err(failed)?;
        let directory = Directory {
            engine,
            path: path.to_owned(),
            sync,
            node_file: Arc::new(node_file),
            state: stored.map(|state| State { sync, ..state }),
            provenance,
            origin,
            lock,
            used_at,
            skew,
        };
        // Save a new sync mode before anything is written in that mode. Recovery relies on the saved mode to
        // know which batches a power cut may have torn.
        // Mutation: `written != sync` → `false` fails `another_sync_mode`.
        if let Some(state) = directory.state.as_ref().filter(|_| written != sync) {
            directory.save(state).map_err(failed)?;
        }
        Ok(directory)
    }

    /// Returns the cluster of the directory at `path` if it is a node's original directory. Returns `None` for a
    /// copy, and for a directory without a readable state. Unlike opening the directory, this changes no file.
    pub(crate) fn cluster_of_original(path: &Path) -> Option<String> {
        let (state, provenance) = NodeFile::open(path).ok()?.saved()?;
        let is_original = find_origin(path, provenance.as_ref()) == Origin::Original;
        is_original.then_some(state.network)
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the storage engine that holds the entries.
    #[doc(hidden)]
    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    /// Returns the sync mode.
    pub fn sync(&self) -> SyncMode {
        self.sync
    }

    /// Returns the state that was saved before the node last stopped, or `None` if the directory is new.
    pub fn state(&self) -> Option<&State> {
        self.state.as_ref()
    }

    /// Returns the directory's provenance, unless the directory is new or from an earlier release.
    pub(crate) fn provenance(&self) -> Option<&Provenance> {
        self.provenance.as_ref()
    }

    /// Returns how this directory relates to the directory in which its state was saved.
    pub(crate) fn origin(&self) -> Origin {
        self.origin
    }

    /// Returns true if the files were copied from the directory in which the state was saved.
    pub(crate) fn is_copy(&self) -> bool {
        matches!(self.origin, Origin::Copy | Origin::CopyBesideOriginal)
    }

    /// Sets the node id and the address that are saved with every later state.
    pub(crate) fn set_provenance(&mut self, node: u64, address: Location) {
        self.provenance = Some(Provenance::new(node, address, &self.path));
    }

    /// Assigns the directory to the cluster named `network`, in which it is a new node. The change becomes
    /// permanent when the node next saves its state. Returns false if the directory already belongs to that
    /// cluster.
    ///
    /// # Errors
    /// Returns [`Error::Data`] if the directory has no saved state, and [`Error::Usage`] if it is a copy from a
    /// cluster of that name, which it would then join.
    pub(crate) fn assign_to(&mut self, network: &str) -> Result<bool, Error> {
        let is_copy = self.is_copy();
        let Some(state) = &mut self.state else {
            return Err(Error::Data(format!(
                "there is nothing to restore in {}, because it has no file {STATE}; check the path",
                self.path.display()
            )));
        };
        if state.network == network {
            if !is_copy {
                return Ok(false);
            }
            return Err(Error::Usage(format!(
                "{} is a copy from the cluster {network}, so --restore-as needs a different name",
                self.path.display()
            )));
        }
        (state.network, state.trust) = (network.to_owned(), None);
        (self.provenance, self.origin) = (None, Origin::OtherCluster);
        Ok(true)
    }

    /// Returns the last time that an earlier process recorded with [`save_use`](Directory::save_use).
    #[doc(hidden)]
    pub fn used_at(&self) -> Option<i64> {
        self.used_at
    }

    /// Records that the node is a member of a settled cluster at `unix_millis` (milliseconds since 1970). Call
    /// this every few seconds.
    #[doc(hidden)]
    pub fn save_use(&self, unix_millis: i64) {
        // If the write fails, a restart resumes the clock from an earlier time.
        let _ = self.lock.write_all_at(&unix_millis.to_be_bytes(), 0);
    }

    /// Returns the last skew that an earlier process recorded with [`save_skew`](Directory::save_skew), or 0.
    pub(crate) fn skew(&self) -> i64 {
        self.skew
    }

    /// Records that this host's clock is `skew` milliseconds ahead of cluster time.
    pub(crate) fn save_skew(&self, skew: i64) {
        // If the write fails, the node restarts with its host's time.
        let _ = self.lock.write_all_at(&skew.to_be_bytes(), 8);
    }

    /// Replaces the saved state atomically and durably. Blocks for two syncs.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    #[doc(hidden)]
    pub fn save(&self, state: &State) -> io::Result<()> {
        self.node_file.save(state, self.provenance.as_ref())
    }

    pub(crate) fn node_file(&self) -> Arc<NodeFile> {
        self.node_file.clone()
    }
}

/// Returns the time of the last use and the skew that the `lock` file records.
fn read_use(lock: &File) -> (Option<i64>, i64) {
    let [used_at, skew] = [0, 8].map(|at| {
        let mut number = [0; 8];
        lock.read_exact_at(&mut number, at).ok()?;
        Some(i64::from_be_bytes(number))
    });
    (used_at, skew.unwrap_or(0))
}

/// Returns the origin of the directory at `path`, whose state has the given provenance.
fn find_origin(path: &Path, provenance: Option<&Provenance>) -> Origin {
    if let Some(provenance) = provenance {
        return provenance.origin_of(path);
    }
    // Every directory that a node has used has this file.
    let Ok(lock) = File::open(path.join("lock")) else {
        return Origin::Copy;
    };
    let (used_at, skew) = read_use(&lock);
    origin_without_provenance(&lock, used_at.map(|at| at.saturating_add(skew)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::store::rebalance::Saved;

    #[test]
    fn a_directory_that_has_lost_a_part_is_not_taken_for_an_empty_one() {
        let opens_without = |part: &&str| {
            let data = tempfile::tempdir().unwrap();
            let open = || Directory::open(data.path(), SyncMode::Always, None);
            let directory = open().unwrap();
            let state = State {
                network: "store/id".into(),
                replicas: 1,
                saved: Saved::default(),
                sync: SyncMode::Always,
                trust: None,
            };
            directory.save(&state).unwrap();
            drop(directory);
            fs::rename(data.path().join(part), data.path().join("lost")).unwrap();
            !open().is_err_and(|e| e.to_string().contains("is damaged or missing"))
        };
        let mut parts = vec![
            "rows",
            "rows/0.jnl",
            "rows/keyspaces/1",
            "rows/keyspaces/1/current",
        ];
        parts.retain(opens_without);
        assert!(parts.is_empty(), "it opens without {parts:?}");
    }
}
