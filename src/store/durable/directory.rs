//! `Directory`: locks a node's data directory, and stores the state that the node needs to restart.
//!
//! | File | Contents |
//! |---|---|
//! | `lock` | Locked by the process that uses the directory. Records when the node was last settled. |
//! | `node.json` | The format, the cluster, the provenance and the node's role ([`Saved`]). Replaced atomically. |
//! | `promises` | With `--on-split stop`, the agreed members and this node's vote on the next change. |
//! | `lineage` | Which writes the entries reflect, and which members are away (`lineage`). |
//! | `legacy` | Empty. It exists while tombstones are kept for a legacy node (`legacy::retention`). |
//! | `roster` | Only versions 0.1.2 and 0.1.3 use this file. It stays for a downgrade. |
//! | `rows` | The database that holds the entries. |
//! | `rows.synced` | With `--sync interval`, how much of the database's journal has been synced. |
//!
//! # Changing the format
//!
//! Older versions ignore unknown files and unknown fields in `node.json`, and they drop those fields when they
//! save. An addition that is safe to ignore and drop does not need a new format.
//!
//! For any other change, including a new [row](super::row) flag, raise `FORMAT`. Save the new number just
//! before the feature is first used, so that users can downgrade until then. Keep reading all older formats,
//! and add a sample directory for each format to `tests/data/released`.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use md5::{Digest, Md5};
use serde_json::{Value, json};

use super::damage::damaged;
use super::engine::{Engine, Fjall, MEMTABLE, SyncMode};
use super::provenance::{Origin, Provenance, origin_without_provenance};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::protocol::placement::{Placement, ProcessId};
use crate::store::rebalance::Saved;
use crate::sys::{sync_all, sync_directory};

/// The newest directory format. If no node has a zone, format 1 is written, so that older versions can still
/// read the directory.
const FORMAT: u64 = 2;

const STATE: &str = "node.json";
const NEW_STATE: &str = "node.json.new";

/// An open data directory. It is locked, so no other process can use it at the same time.
pub struct Directory {
    path: PathBuf,
    engine: Arc<dyn Engine>,
    sync: SyncMode,
    state: Option<State>,
    /// The provenance that is saved with the state. Earlier releases save none.
    provenance: Option<Provenance>,
    origin: Origin,
    lock: File,
    used_at: Option<i64>,
    skew: i64,
}

/// The state that a node saves so that it can rejoin its cluster after a restart.
#[derive(Debug, Clone, PartialEq)]
pub struct State {
    /// The name of the cluster: the service type, a slash, and the cluster id.
    pub network: String,
    /// The number of replicas of each key.
    pub replicas: usize,
    /// True if nodes without a majority stop serving during a network partition (`--on-split stop`).
    pub stops_on_split: bool,
    /// The rebalance state, which determines the keys that the node holds.
    pub saved: Saved,
    /// The sync mode in which the entries are written.
    pub sync: SyncMode,
}

impl Directory {
    /// Opens and locks the data directory at `path`, creating it if necessary. If `network` is given, an
    /// existing directory must belong to the cluster with that id.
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
            fs::create_dir_all(path).map_err(failed)?;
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
        let stored = match fs::read(path.join(STATE)) {
            Ok(bytes) => Some(read_state(&bytes).map_err(|why| {
                let file = path.join(STATE);
                Error::Data(format!("{} {why}", file.display()))
            })?),
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            Err(e) => return Err(failed(e)),
        };
        let (stored, provenance) = stored.unzip();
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
            state: stored.map(|state| State { sync, ..state }),
            provenance,
            origin,
            lock,
            used_at,
            skew,
        };
        // Save a new sync mode before anything is written in that mode. Recovery relies on the saved mode to
        // know which batches a power cut may have torn.
        if let Some(state) = directory.state.as_ref().filter(|_| written != sync) {
            directory.save(state).map_err(failed)?;
        }
        Ok(directory)
    }

    /// Returns the cluster of the directory at `path` if it is a node's original directory. Returns `None` for a
    /// copy, and for a directory without a readable state. Unlike opening the directory, this changes no file.
    pub(crate) fn cluster_of_original(path: &Path) -> Option<String> {
        let (state, provenance) = read_state(&fs::read(path.join(STATE)).ok()?).ok()?;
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
        state.network = network.to_owned();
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
        let new = self.path.join(NEW_STATE);
        let mut file = File::create(&new)?;
        file.write_all(&write_state(state, self.provenance.as_ref()))?;
        sync_all(&file)?;
        fs::rename(&new, self.path.join(STATE))?;
        sync_directory(&self.path)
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

fn write_state(state: &State, provenance: Option<&Provenance>) -> Vec<u8> {
    let nodes = |nodes: &mut dyn Iterator<Item = &ProcessId>| -> Vec<String> {
        nodes.map(ToString::to_string).collect()
    };
    let saved = &state.saved;
    let placed = saved
        .placement
        .iter()
        .flat_map(|placement| placement.members());
    let has_zones = saved
        .processes
        .iter()
        .chain(placed)
        .any(|node| node.zone.is_some());
    let mut text = json!({
        "format": if has_zones { FORMAT } else { 1 },
        "network": state.network,
        "replicas": state.replicas,
        "stops_on_split": state.stops_on_split,
        "is_synced_always": state.sync == SyncMode::Always,
        "lives": nodes(&mut saved.processes.iter()),
        "placement": saved.placement.as_ref().map(|placement| nodes(&mut placement.members())),
        "settlement": saved.switch_number,
    });
    if let Some(provenance) = provenance {
        text["identity"] = provenance.to_json();
    }
    // Sort explicitly, because the order of a map depends on a serde_json feature that any crate can enable.
    text.sort_all_objects();
    text["checksum"] = checksum(&text.to_string()).into();
    format!("{text:#}\n").into_bytes()
}

/// Returns the md5 of `state`, which is the compact JSON of all fields except the checksum.
fn checksum(state: &str) -> String {
    let digest = Md5::digest(state);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the text that a file's checksum covers: all other fields, in file order, as compact JSON.
fn checked_text(file: &str, checksum: &str) -> String {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let mut text = file.to_owned();
    text.retain(|character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_quoted || !character.is_whitespace()
    });
    let field = format!(r#""checksum":"{checksum}""#);
    text.replace(&format!("{field},"), "")
        .replace(&format!(",{field}"), "")
}

/// Parses and verifies the contents of `node.json`.
///
/// # Errors
/// Fails if the file is damaged or has a newer format.
fn read_state(bytes: &[u8]) -> Result<(State, Option<Provenance>), String> {
    let damaged = || "is damaged".to_owned();
    let state: Value = serde_json::from_slice(bytes).map_err(|_| damaged())?;
    let format = state["format"].as_u64().ok_or_else(damaged)?;
    if format > FORMAT {
        return Err(format!(
            "has format {format}, but this version only reads formats up to {FORMAT}; use a newer version"
        ));
    }
    let written = state["checksum"].as_str().ok_or_else(damaged)?;
    if written != checksum(&checked_text(&String::from_utf8_lossy(bytes), written)) {
        return Err(damaged());
    }
    let provenance = Provenance::from_json(&state["identity"]);
    Ok((parse_state(&state).ok_or_else(damaged)?, provenance))
}

fn parse_state(state: &Value) -> Option<State> {
    let node = |text: &Value| {
        let mut parts = text.as_str()?.splitn(3, '@');
        let location: Location = parts.next()?.parse().ok()?;
        let generation = parts.next()?.parse().ok()?;
        let zone = parts.next().map(|zone| u32::from_str_radix(zone, 16));
        Some(ProcessId {
            zone: zone.transpose().ok()?,
            ..ProcessId::new(location, generation)
        })
    };
    let nodes = |field: &str| {
        let nodes = state[field].as_array()?.iter();
        nodes.map(node).collect::<Option<Vec<_>>>()
    };
    let placement = match state["placement"].is_null() {
        true => None,
        false => Some(Arc::new(Placement::new(nodes("placement")?))),
    };
    let saved = Saved {
        processes: nodes("lives")?,
        placement,
        switch_number: state["settlement"].as_u64()?,
    };
    Some(State {
        network: state["network"].as_str()?.to_owned(),
        replicas: state["replicas"].as_u64()?.try_into().ok()?,
        stops_on_split: state["stops_on_split"].as_bool()?,
        saved,
        sync: match state["is_synced_always"].as_bool()? {
            true => SyncMode::Always,
            false => SyncMode::Interval,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_read_in_whatever_order_its_fields_were_written() {
        let fields = concat!(
            r#""format":1,"network":"a \" b\\","replicas":3,"stops_on_split":false,"#,
            r#""is_synced_always":true,"lives":[],"placement":null,"settlement":7"#
        );
        let sum = checksum(&format!("{{{fields}}}"));
        let file = format!(r#"{{ {fields}, "checksum": "{sum}" }}"#);
        let (state, _) = read_state(file.as_bytes()).unwrap();
        assert_eq!(state.network, r#"a " b\"#);
        assert_eq!(read_state(&write_state(&state, None)), Ok((state, None)));
        assert!(read_state(file.replace("a ", "a").as_bytes()).is_err());
    }

    #[test]
    fn a_directory_that_has_lost_a_part_is_not_taken_for_an_empty_one() {
        let opens_without = |part: &&str| {
            let data = tempfile::tempdir().unwrap();
            let open = || Directory::open(data.path(), SyncMode::Always, None);
            let directory = open().unwrap();
            let state = State {
                network: "store/id".into(),
                replicas: 1,
                stops_on_split: false,
                saved: Saved::default(),
                sync: SyncMode::Always,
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
