//! `Roster`: the members and data directories of releases up to 0.1.2, for which the cluster keeps its tombstones.
//!
//! Those releases do not vet their keys. A process offers them after an absence of any length, and a directory for
//! up to 50 minutes (`rebalance::offer`). So each node lists such directories by their ids, and saves a new id before
//! it lets the directory's node take part in a rebalance. Nodes also tell each other who is missing, because all
//! members that knew may be replaced. The roster is empty once all directories have been upgraded.
//!
//! The file `roster` has the JSON `{"format":1,"directories":[ID,…]}`. It is safe to lose: a node that cannot read
//! the file assumes that some directory is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use log::debug;
use serde_json::{Value, json};

use crate::diststore::MissingDirectory;
use crate::node::Node;
use crate::protocol::placement::{Placement, ProcessId};
use crate::sys::{Instant, Mutex, sync_all, sync_directory};

/// How long the cluster remembers deletions for a directory that is missing.
pub(super) const LONG_RETENTION: Duration = Duration::from_secs(3_600);

/// Stands for all directories whose ids this node does not know. It always counts as missing.
const UNKNOWN: i64 = 0;

/// Further directories are listed as [`UNKNOWN`].
const MAX_LISTED: usize = 10_000;

/// The processes that are remembered for each directory. One is too few, because statuses can arrive out of order.
const MAX_PROCESSES: usize = 8;

const FILE: &str = "roster";
const NEW_FILE: &str = "roster.new";
const FORMAT: u64 = 1;

/// The directories that this node knows of. Threads share one instance.
#[derive(Default)]
pub(crate) struct Roster {
    /// The id and the path of this node's own directory, if it has one.
    own: OnceLock<(i64, PathBuf)>,
    /// The lock is also held while the file is saved. No request takes it.
    list: Mutex<List>,
}

#[derive(Default)]
struct List {
    by_id: BTreeMap<i64, Listed>,
    /// The directories that have been upgraded, whatever other nodes still say about them.
    upgraded: BTreeSet<i64>,
    /// The processes that may run an older release.
    older: BTreeSet<ProcessId>,
    /// True if the file has exactly these ids.
    is_saved: bool,
}

#[derive(Default)]
struct Listed {
    /// The processes that have most recently reported the directory, the latest first.
    processes: Vec<ProcessId>,
    /// An hour after the cluster was first settled without the directory.
    forget_at: Option<Instant>,
}

impl Roster {
    /// Keeps the roster in this node's directory, which has the given id and path.
    pub fn use_directory(&self, id: i64, path: &Path) {
        self.own.get_or_init(|| (id, path.to_owned()));
    }

    /// Reads the roster from a directory that has been in a cluster before.
    pub fn load(&self, path: &Path) {
        let (ids, mut list) = (read_ids(path), self.list.lock());
        list.is_saved = ids.is_some();
        for id in ids.unwrap_or(vec![UNKNOWN]) {
            list.by_id.entry(id).or_default();
        }
    }

    /// Creates the file in a new directory, which would otherwise seem to have lost it after a crash.
    pub fn create_file(&self) {
        let mut list = self.list.lock();
        if !list.is_saved {
            self.save(&mut list);
        }
    }

    pub fn own_id(&self) -> Option<i64> {
        self.own.get().map(|(id, _)| *id)
    }

    /// Records that an older `process` uses the directory `id`. If the id is new, this blocks while the file is saved.
    pub fn add(&self, id: i64, process: &ProcessId) {
        let mut list = self.list.lock();
        if id == UNKNOWN || list.by_id.len() >= MAX_LISTED {
            self.mark_seen(&mut list, UNKNOWN);
            return;
        }
        list.upgraded.remove(&id);
        let processes = &mut self.mark_seen(&mut list, id).processes;
        processes.retain(|known| known != process);
        processes.insert(0, process.clone());
        processes.truncate(MAX_PROCESSES);
    }

    /// Records that the directory `id` has a lineage. If that is news, this blocks while the file is saved.
    pub fn add_upgraded(&self, id: i64) {
        let mut list = self.list.lock();
        if list.by_id.remove(&id).is_some() {
            self.save(&mut list);
        }
        if list.upgraded.len() < MAX_LISTED {
            list.upgraded.insert(id);
        }
    }

    /// Records that these processes may run an older release, unless they have exited.
    pub fn add_older(&self, processes: Vec<ProcessId>, node: &Node) {
        let mut list = self.list.lock();
        list.older.extend(processes);
        list.forget_exited(node);
    }

    /// Returns the processes that may still be running an older release.
    pub fn older_members(&self, node: &Node) -> Vec<ProcessId> {
        let mut list = self.list.lock();
        list.forget_exited(node);
        list.older.iter().cloned().collect()
    }

    /// Records that a member does not say where it keeps its keys, because it runs an older release.
    pub fn add_unknown(&self) {
        self.mark_seen(&mut self.list.lock(), UNKNOWN);
    }

    /// Returns the directories that no member of `placement` uses.
    pub fn missing(&self, placement: &Placement, now: Instant) -> Vec<MissingDirectory> {
        let list = self.list.lock();
        let missing = list
            .by_id
            .iter()
            .filter(|(_, listed)| !listed.is_in(placement));
        let time_left = |listed: &Listed| {
            Some(listed.forget_at?.saturating_duration_since(now).as_millis() as i64)
        };
        missing
            .map(|(id, listed)| MissingDirectory::new(*id, time_left(listed)))
            .collect()
    }

    /// Adds the directories that a peer is [`missing`](Roster::missing). If an id is new, this blocks while the file
    /// is saved.
    pub fn add_missing(&self, directories: &[MissingDirectory], now: Instant) {
        let mut list = self.list.lock();
        let before = list.by_id.len();
        for directory in directories
            .iter()
            .filter(|directory| directory.id != self.own_id())
        {
            let id = match directory.id {
                Some(id) if list.upgraded.contains(&id) => continue,
                Some(id) if list.by_id.len() < MAX_LISTED => id,
                _ => UNKNOWN,
            };
            let listed = list.by_id.entry(id).or_default();
            // Without the peer's time, each restart of a member would begin the hour again.
            if let Some(millis) = directory.time_left
                && listed.processes.is_empty()
            {
                let time_left = Duration::from_millis(millis.max(0) as u64).min(LONG_RETENTION);
                listed.forget_at = listed.forget_at.max(Some(now + time_left));
            }
        }
        if list.by_id.len() > before {
            self.save(&mut list);
        }
    }

    fn mark_seen<'a>(&self, list: &'a mut List, id: i64) -> &'a mut Listed {
        if !list.by_id.contains_key(&id) {
            list.by_id.entry(id).or_default();
            self.save(list);
        }
        let listed = list.by_id.entry(id).or_default();
        listed.forget_at = None;
        listed
    }

    /// Forgets the directories that have been missing for too long to offer their keys. Call this regularly while
    /// this node is settled in `placement`.
    pub fn update(&self, placement: &Placement, now: Instant) {
        let mut list = self.list.lock();
        let before = list.by_id.len();
        list.by_id.retain(|_, listed| {
            if listed.is_in(placement) {
                listed.forget_at = None;
                return true;
            }
            now < *listed.forget_at.get_or_insert(now + LONG_RETENTION)
        });
        if !list.is_saved || list.by_id.len() < before {
            self.save(&mut list);
        }
    }

    /// Forgets the directories that no member of `placement` uses.
    pub fn forget_missing(&self, placement: &Placement) {
        let mut list = self.list.lock();
        list.by_id.retain(|_, listed| listed.is_in(placement));
        self.save(&mut list);
    }

    /// Returns true if the members of `placement` use all listed directories.
    pub fn is_complete(&self, placement: &Placement) -> bool {
        self.list
            .lock()
            .by_id
            .values()
            .all(|listed| listed.is_in(placement))
    }

    fn save(&self, list: &mut List) {
        let Some((_, path)) = self.own.get() else {
            return;
        };
        let saved = write_ids(path, list.by_id.keys().copied().collect());
        list.is_saved = saved.is_ok();
        if let Err(e) = saved {
            debug!("cannot save the roster in {}: {e}", path.display());
            // An outdated file would hide a directory. Removing it works even on a full disk.
            let _ = fs::remove_file(path.join(FILE)).and_then(|()| sync_directory(path));
        }
    }
}

impl List {
    fn forget_exited(&mut self, node: &Node) {
        if self.older.is_empty() {
            return;
        }
        let (expected, members) = (node.expected_members(), node.members());
        let running = members.iter().filter(|it| expected.contains(&it.location));
        self.older = &self.older & &running.map(ProcessId::from).collect();
    }
}

impl Listed {
    fn is_in(&self, placement: &Placement) -> bool {
        self.processes
            .iter()
            .any(|process| placement.contains(process))
    }
}

fn read_ids(directory: &Path) -> Option<Vec<i64>> {
    let roster: Value = serde_json::from_slice(&fs::read(directory.join(FILE)).ok()?).ok()?;
    if roster["format"] != FORMAT {
        return None;
    }
    roster["directories"]
        .as_array()?
        .iter()
        .map(Value::as_i64)
        .collect()
}

fn write_ids(directory: &Path, ids: Vec<i64>) -> io::Result<()> {
    let mut file = File::create(directory.join(NEW_FILE))?;
    file.write_all(
        json!({"format": FORMAT, "directories": ids})
            .to_string()
            .as_bytes(),
    )?;
    sync_all(&file)?;
    fs::rename(directory.join(NEW_FILE), directory.join(FILE))?;
    sync_directory(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(port: u16, generation: i64) -> ProcessId {
        ProcessId::new(format!("127.0.0.1:{port}").parse().unwrap(), generation)
    }

    fn reopened(path: &Path) -> Roster {
        let roster = Roster::default();
        roster.use_directory(1, path);
        roster.load(path);
        roster
    }

    #[test]
    fn a_directory_is_recognized_by_its_id_and_not_by_its_address() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(
            directory.path().join(FILE),
            r#"{"format":1,"directories":[-7]}"#,
        )
        .unwrap();
        let roster = reopened(directory.path());
        let (first, moved, replaced) = (process(1, 1), process(2, 2), process(2, 3));
        let is_complete_with =
            |member: &ProcessId| roster.is_complete(&Placement::new([member.clone()]));
        assert!(!is_complete_with(&moved));
        roster.add(-7, &moved);
        roster.add(-7, &first);
        assert!(is_complete_with(&moved));
        roster.add(8, &replaced);
        assert!(!is_complete_with(&replaced));
        assert_eq!(read_ids(directory.path()), Some(vec![-7, 8]));
    }

    #[test]
    fn a_node_waits_for_a_directory_that_it_has_never_seen_for_as_long_as_its_peers_do() {
        let (peer, joiner, placement) = (
            Roster::default(),
            Roster::default(),
            Placement::new([process(1, 1)]),
        );
        let began = Instant::now();
        let after = |minutes: u64| began + Duration::from_secs(60 * minutes);
        peer.add(7, &process(2, 1));
        peer.update(&placement, began);
        joiner.add_missing(&peer.missing(&placement, after(40)), after(40));
        for (minutes, is_complete) in [(59, false), (60, true)] {
            joiner.update(&placement, after(minutes));
            assert_eq!(joiner.is_complete(&placement), is_complete);
        }
    }

    #[test]
    fn without_a_readable_file_a_directory_counts_as_missing_for_an_hour() {
        for content in [
            None,
            Some("{\"form"),
            Some(r#"{"format":2,"directories":[]}"#),
        ] {
            let directory = tempfile::tempdir().unwrap();
            if let Some(content) = content {
                fs::write(directory.path().join(FILE), content).unwrap();
            }
            let (roster, placement) = (reopened(directory.path()), Placement::new([process(1, 1)]));
            let began = Instant::now();
            for (minutes, is_complete) in [(0, false), (59, false), (60, true)] {
                roster.update(&placement, began + Duration::from_secs(60 * minutes));
                assert_eq!(roster.is_complete(&placement), is_complete);
                assert_eq!(
                    reopened(directory.path()).is_complete(&placement),
                    is_complete
                );
            }
        }
    }
}
