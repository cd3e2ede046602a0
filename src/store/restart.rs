//! `Restart`: recovers the entries in a node's data directory when the node starts.
//!
//! The entries on disk may be stale, so they are not loaded into the table at once. They are called the
//! [*recovered*](Recovered) entries. What happens next depends on the rest of the cluster:
//!
//! * **The cluster is running.** The cluster's entries are authoritative. This node fetches its keys as any
//!   new member does, but skips the entries that it already has. All other recovered entries are removed from
//!   the disk, unless the cluster cannot know them (`rebalance::offer`).
//! * **No member is running.** The [`rebalance`](super::rebalance) determines which nodes have the
//!   acknowledged writes on their disks. Those nodes load all recovered entries into their tables. This
//!   restart of a whole cluster from its disks is called a *restore*.
//!
//! This module also saves each step of a rebalance before the node announces that step to others. After a
//! power failure, a disk therefore holds at least what the other nodes were told.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};

use log::{info, warn};

use super::cluster::view::View;
use super::consensus::{Consensus, PromiseFile};
use super::dedup::deduplicator::Deduplicator;
use super::directory_claim::DirectoryClaim;
use super::durable::directory::{Directory, State};
use super::durable::row::Stored;
use super::rebalance::{DEFAULT_REPLICAS, DiskState, Gap, Reload, Saved};
use super::storage::Storage;
use super::storage::recovered::Recovered;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::base::plural::counted;
use crate::protocol::placement::{Key, Placement};
use crate::protocol::updates::parse_number;
use crate::protocol::versions::{Entry, written_at};
use crate::store::durable::provenance::Origin;
use crate::store::replicated_write::Sum;
use crate::sys::{Instant, random_bits};

/// The id of a write is recovered from disk only if the write is younger than this many milliseconds. The ids are
/// needed to recognize retries, and clients stop retrying well before this age.
const RECENT_MS: i64 = 60_000;

/// The number of members that are called in parallel.
const PARALLEL: usize = 16;

/// Owns the node's data directory, if it has one. Shared between threads.
pub(crate) struct Restart {
    view: Arc<View>,
    storage: Arc<Storage>,
    dedup: Arc<Deduplicator>,
    consensus: Arc<Consensus>,
    directory: Option<Directory>,
    /// Set together with `directory`.
    claim: Option<DirectoryClaim>,
    /// The addresses at which to look for the cluster: the members that this node knew before it stopped, and
    /// the peers that it was started with.
    seeds: OnceLock<Vec<Location>>,
}

impl Restart {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        dedup: &Arc<Deduplicator>,
        consensus: &Arc<Consensus>,
    ) -> Restart {
        Restart {
            view: view.clone(),
            storage: storage.clone(),
            dedup: dedup.clone(),
            consensus: consensus.clone(),
            directory: None,
            claim: None,
            seeds: OnceLock::new(),
        }
    }

    /// Loads the entries in `directory`, and stores all later changes there. This must be called before the
    /// node joins. `is_forced` is true if the node was started with `--force-bootstrap`.
    pub fn use_directory(
        &mut self,
        mut directory: Directory,
        is_forced: bool,
    ) -> Result<(), Error> {
        let began = Instant::now();
        let path = directory.path().display();
        self.resume_time(&directory);
        let now = self.view.node.time();
        let on_stored = |stored: Stored<'_>| {
            let is_recent = written_at(stored.entry.version) + RECENT_MS > now;
            // A client may still be retrying a write that was applied just before this node stopped.
            // Without the write's id, the retry would be applied a second time.
            if is_recent && let Some((id, outcome)) = stored.write {
                let point = stored.key.point;
                self.dedup.recovered_writes.record(id, point, outcome, 0);
                // The retry of an increment must be answered with the resulting number. A row does not say whether
                // its write was an increment, so every value that is a number is recorded as such a result.
                // Mutation: `stored.entry.value.as_deref().and_then(parse_number)` → `None`
                // fails `gets_the_same_number`.
                if let Some(number) = stored.entry.value.as_deref().and_then(parse_number) {
                    self.dedup
                        .record_sums(&[Sum { id, number }], outcome.version);
                }
            }
        };
        let recovered = Recovered::load(directory.engine(), &on_stored)
            .map_err(|e| Error::Data(format!("cannot load the data directory {path}: {e}")))?;
        let mut lineage = self.view.open_lineage(directory.path())?;
        let keys = counted(recovered.totals.keys, "key");
        let has_values = recovered.totals.keys > 0;
        let state = directory.state();
        // Without its state, the directory of a settled member would pass for the remains of an unfinished first join.
        let was_settled =
            directory.used_at().is_some() || lineage.base_term().is_some_and(|it| it.number > 1);
        if has_values && was_settled && state.is_none() {
            return Err(Error::Data(format!(
                "the data directory {path} has {keys}, but its file node.json is missing. Put the file back, or move \
                 the directory aside to start without these keys"
            )));
        }
        let mut saved = Saved::default();
        if let Some(state) = state {
            let (network, took) = (&state.network, began.elapsed().as_secs_f64());
            info!("loaded {keys} of the cluster {network} from {path} in {took:.2} s");
            saved = state.saved.clone();
            self.view.rebalance().agree_on(state.replicas);
            if let Some(list) = state.trust.as_deref() {
                self.view.node.trust().adopt(list.clone(), &list.origin);
            }
        }
        let (mut promises, storage) = (PromiseFile::open(directory.path())?, self.storage.clone());
        // With `--on-split continue`, the members may have changed without a vote since the promises were made.
        if saved.may_have_served_alone {
            promises.forget();
        }
        promises.ignore_if_outdated(&saved.processes);
        // Only a declaration that was made under a cluster size lets fewer nodes start than that size asks for.
        if self.view.routing().cluster_size > 0 && !promises.has_cluster_size() {
            lineage.absentees.gone.clear();
        }
        let replicas = state.map(|state| state.replicas);
        // A directory that an earlier release wrote has no node id yet. Prefer its voter id to a random number, so
        // that all copies of the directory get the same node id and can be recognized as copies.
        let voter = state.and_then(|state| promises.voter(&state.network));
        let new_id = || voter.unwrap_or_else(|| random_bits() as u64);
        self.claim = Some(DirectoryClaim::new(
            &mut directory,
            &self.view.node,
            &lineage.absentees,
            new_id,
        ));
        // A sync makes the storage engine check its free space. On a full disk the engine then releases the
        // space that it holds in reserve, which makes room for the promise file.
        promises.on_full_disk(move || _ = storage.disk().sync());
        // An empty node has nothing to restore, so it must not give up the members that have the keys.
        let is_empty = !has_values && saved.is_empty();
        // Mutation: `!is_empty` → `true` fails `that_is_forced_does_not`.
        self.consensus.use_file(promises, is_forced && !is_empty);
        if is_forced {
            warn!(
                "this node will not wait for missing members (see --force-bootstrap). Keys that only \
                 they hold will be missing, and a write that they acknowledged is lost if its key is \
                 written again before they return"
            );
        }
        if directory.origin() == Origin::OtherCluster {
            lineage.absentees = Default::default();
        } else if is_forced {
            lineage.absentees.ahead.clear();
        }
        let here = self.view.node.location();
        let mut disk = DiskState::new(saved, replicas, lineage, has_values, here);
        disk.is_forced = is_forced;
        self.view.rebalance().use_disk(disk);
        self.storage.attach(&directory, recovered)?;
        self.directory = Some(directory);
        Ok(())
    }

    /// Returns the claim that keeps two processes from running as the same node, or `None` without a data
    /// directory.
    pub fn claim(&self) -> Option<&DirectoryClaim> {
        self.claim.as_ref()
    }

    /// Resumes the cluster's clock from the latest time recorded in the directory. Versions and generations
    /// are derived from that clock, so it must not go backwards across a restart.
    fn resume_time(&self, directory: &Directory) {
        let mut last = directory.used_at();
        // A voter takes its generation before it has heard the cluster time, so a wrong clock can put it far ahead.
        // The consensus keeps such generations in order by itself.
        if let Some(state) = directory.state()
            && (state.saved.may_have_served_alone || last.is_none())
        {
            last = last.max(state.saved.processes.iter().map(|it| it.generation).max());
        }
        if let Some(last) = last {
            self.view.node.resume_time(last, directory.skew());
        }
    }

    /// Returns true if the data directory shows that this node has been in a cluster before. Such a node must
    /// not start a new, empty store, even if it exited during its first join and has no saved placement.
    pub fn is_returning(&self) -> bool {
        self.directory.as_ref().and_then(Directory::state).is_some()
    }

    /// Starts looking for `peers`, and for the members that this node knew before it stopped. This must be
    /// called before the node joins. It does nothing if the node has no data directory.
    ///
    /// # Errors
    /// Fails as [`DirectoryClaim::check`] does. Returns [`Error::Tls`] if this node would deny a member, and
    /// [`Error::Io`] if a thread cannot be started.
    pub fn find_members(&self, peers: &[Location]) -> Result<(), Error> {
        let Some(claim) = &self.claim else {
            return Ok(());
        };
        let mut seeds = BTreeSet::new();
        if self.is_returning() {
            let is_forced = self.view.rebalance().is_forced();
            seeds = claim.check(&self.view.node, peers, is_forced, |peer| {
                self.view.check_store_of(peer)
            })?;
            self.view.node.set_returning();
        }
        seeds.extend(peers.iter().cloned());
        seeds.remove(self.view.node.location());
        let seeds = self.seeds.get_or_init(|| Vec::from_iter(seeds));
        self.view.node.check_certificates(seeds)?;
        self.view.node.add_seeds(seeds.clone()).map_err(Error::Io)
    }

    /// If the node was started with `--force-bootstrap`, contacts each known member and peer once. Returns
    /// true if the option was given.
    pub fn call_members_if_forced(&self) -> bool {
        let is_forced = self.view.rebalance().is_forced();
        // With `--force-bootstrap`, this node does not wait for missing members, but it must still find the
        // running members. Otherwise it would serve possibly stale entries alone, next to the real cluster.
        if is_forced && let Some(known) = self.seeds.get() {
            let (seeds, _) = self.view.node.resolve_peers(known);
            parallel_map(&seeds, PARALLEL, |it| self.view.node.push_pull(it).is_ok());
        }
        is_forced
    }

    /// Starts a new cluster with this node as its only member. If the node has a data directory, the new
    /// cluster is recorded there before the node serves any request.
    pub fn bootstrap(&self) {
        let me = self.view.routing().me().clone();
        let saved = Saved {
            processes: vec![me.clone()],
            placement: Some(Arc::new(Placement::new([me]))),
            ..Saved::default()
        };
        if self.write_state(&saved) {
            let mut rebalance = self.view.rebalance();
            rebalance.bootstrap(DEFAULT_REPLICAS);
            rebalance.on_saved(saved);
        }
    }

    /// Starts a new store if this node has joined a ring that consists only of legacy (Python) nodes. A
    /// joining node normally copies the placement list of a member, but legacy nodes have no such list.
    pub fn bootstrap_among_legacy_nodes(&self) {
        // Legacy nodes are a running store, and would never count as founders.
        if self.view.node.has_legacy() {
            self.view.rebalance().set_founders(0);
        }
        // A node that has been a member before waits for the members that it knew, which may hold its keys.
        let is_first = !self.is_returning() && self.view.node.has_only_legacy_peers();
        if is_first
            && self.view.routing().cluster_size == 0
            && self.view.rebalance().wants_history()
        {
            self.view.rebalance().bootstrap(DEFAULT_REPLICAS);
        }
    }

    /// Performs the next rebalance step that involves the disk, which is either reloading recovered entries
    /// or saving the rebalance state. Returns false if no such step is due. If the entries cannot be loaded, the
    /// store shuts down.
    pub fn recover_step(&self) -> bool {
        self.try_recover_step().unwrap_or_else(|e| {
            self.view.fail(e);
            true
        })
    }

    fn try_recover_step(&self) -> Result<bool, Error> {
        // Requests also take the rebalance lock, so it is released before the slow work on tables and disks.
        let (must_reload, wanted) = {
            let rebalance = self.view.rebalance();
            (rebalance.must_reload().cloned(), rebalance.wanted_save())
        };
        // Reloaded entries may come from writes whose ids were not recovered. The deduplicator must be told before
        // the entries are served. Otherwise it could take the retry of such a write for a new write.
        if must_reload.is_some() {
            self.dedup.on_restore();
        }
        match (&must_reload, &wanted) {
            (Some(Reload::Refused(doubt)), _) => self.view.fail((*doubt).into()),
            (Some(Reload::All), _) => {
                self.reload_all()?;
                let keys = counted(self.storage.table.keys(), "key");
                if self.view.rebalance().facts().is_restored() {
                    info!(
                        "the cluster is being restored from its data directories; this node holds {keys}"
                    );
                } else {
                    info!(
                        "merging {keys} from the data directory, which may have writes that the cluster has not seen"
                    );
                }
                self.view.rebalance().on_reloaded(false);
            }
            (Some(Reload::Lost(gaps)), _) => {
                let found = self.reload_lost(gaps)?;
                self.view.rebalance().on_reloaded(found > 0);
            }
            (None, Some(wanted)) => {
                // The keys of the old base may go only once the saved lineage has stopped vouching for them.
                if !self.view.save_lineage() {
                    return Ok(true);
                }
                // The verdict may have changed during that save.
                if self.view.rebalance().must_reload().is_some() {
                    return Ok(true);
                }
                // Stale entries are removed first, because saving the state marks the directory as up to date. In
                // the opposite order, a power failure between the two steps could bring deleted keys back.
                self.remove_unconfirmed(wanted).map_err(unreadable)?;
                self.dedup.confirm_recovered_writes();
                if self.write_state(wanted) {
                    self.view.rebalance().on_saved(wanted.clone());
                }
            }
            (None, None) => return Ok(false),
        }
        Ok(true)
    }

    /// Records in the data directory that this node is a member of a settled cluster at the current time. A later
    /// restart resumes the cluster's clock from that time.
    pub fn save_use(&self) {
        if let Some(directory) = &self.directory {
            directory.save_use(self.view.node.time());
            directory.save_skew(self.view.node.host_skew());
        }
    }

    /// Saves a change of the adopted list of trusted networks. That must not wait for the next rebalance, or a restart
    /// could bring back a list that the operator has revoked.
    pub fn save_trust(&self) {
        if let (Some(directory), Some(list)) = (&self.directory, self.view.node.trust().adopted()) {
            let saved = directory.node_file().update_trust(list);
            self.view.check_saved(directory.path(), saved);
        }
    }

    /// Loads all recovered entries into the table.
    fn reload_all(&self) -> Result<(), Error> {
        // A pending write with the same version must stay pending.
        self.reload(|key, entry| self.storage.table.version(key) < Some(entry.version))?;
        self.storage.recovered.store(None);
        Ok(())
    }

    /// Loads the recovered entries in the `gaps` into the table. Returns the number that the table accepted.
    fn reload_lost(&self, gaps: &[Gap]) -> Result<usize, Error> {
        let replicas = self.view.routing().replicas().unwrap_or(1);
        let found = self.reload(|key, _| gaps.iter().any(|gap| gap.contains(key, replicas)))?;
        if found > 0 {
            let keys = counted(found, "key");
            info!(
                "restoring {keys} from the local disk, because all other known replicas are gone"
            );
        }
        Ok(found)
    }

    /// Loads the recovered entries that `wanted` selects. Returns the number that the table accepted.
    ///
    /// # Errors
    /// Fails if the disk cannot be read.
    fn reload(&self, wanted: impl Fn(Key<'_>, &Entry) -> bool + Sync) -> Result<usize, Error> {
        let Some(recovered) = self.storage.recovered.load_full() else {
            return Ok(0);
        };
        recovered.restore(&self.storage, wanted).map_err(unreadable)
    }

    /// Removes from the disk the recovered entries that the running cluster did not send, except for
    /// entries that are still moving to other nodes. `wanted` is the state that is about to be saved.
    fn remove_unconfirmed(&self, wanted: &Saved) -> io::Result<()> {
        let Some(recovered) = self.storage.recovered.load_full() else {
            return Ok(());
        };
        let routing = self.view.routing().clone();
        let (current, replicas) = (routing.current(), routing.replicas().unwrap_or(0));
        let has_switched = wanted.is_of(current);
        // An entry that is moving to other nodes stays on disk until this node switches its reads to the new
        // placement. After a power failure before that switch, the cluster would restart with the old
        // placement and expect to find the entry here.
        // Mutation: `has_switched` → `true` fails `moving_key_on_disk`.
        let may_remove = |key: Key<'_>| has_switched || current.owns(routing.me(), key, replicas);
        let proof = self.view.rebalance().proof();
        let proof = proof.expect("a data directory must not give way without a proof");
        // A key that the cluster did not send may have been deleted, and its tombstone discarded, while
        // this node was down. If the key stayed on disk, a later restore would bring it back.
        let removed = recovered.remove_unconfirmed(&self.storage, may_remove)?;
        if removed > 0 {
            let keys = counted(removed, "key");
            info!(
                "discarded {keys} from the data directory (deleted, or moved to other nodes), because {proof}"
            );
        }
        if has_switched {
            self.storage.recovered.store(None);
        }
        Ok(())
    }

    /// Durably saves this node's cluster settings and rebalance state. Returns false if that fails, in which
    /// case the store shuts down. Without a data directory it does nothing and returns true.
    fn write_state(&self, saved: &Saved) -> bool {
        let Some(directory) = &self.directory else {
            return true;
        };
        let routing = self.view.routing().clone();
        let state = State {
            network: self.view.node.network(),
            replicas: routing.replicas().unwrap_or(DEFAULT_REPLICAS),
            saved: saved.clone(),
            sync: directory.sync(),
            trust: self.view.node.trust().adopted(),
        };
        // The saved state claims that this disk holds the keys of a placement, so those keys are flushed
        // first. Otherwise a restart after a power failure would trust a directory that lacks some of them.
        // Mutation: `!self.storage.disk().sync()` → `self.storage.disk().sync() && false` fails `whose_sync_fails`.
        if !self.storage.disk().sync() {
            return false;
        }
        self.view
            .check_saved(directory.path(), directory.save(&state))
    }
}

fn unreadable(error: io::Error) -> Error {
    Error::Data(format!("cannot load the data directory: {error}"))
}
