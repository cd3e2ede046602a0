//! `Restart`: what a node does with the entries in its data directory when it starts.
//!
//! It reads them into a second table, which answers nothing: they may be old. There are two cases then.
//!
//! * **The network runs.** Its entries count. This node copies its keys as any new member does, except for
//!   those that it has already. The rest of the second table is removed, also from disk.
//! * **No member runs.** The [`rebalance`](super::rebalance) finds the nodes whose disks have what was
//!   acknowledged. These reload the second table into the first one.
//!
//! Before a node tells others of a step of a rebalance, that step is saved here.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use log::{info, warn};

use super::cluster::view::View;
use super::consensus::{Consensus, PromiseFile};
use super::dedup::deduplicator::Deduplicator;
use super::durable::directory::{Directory, State};
use super::durable::row::{Change, Stored};
use super::partitions::guard::PartitionGuard;
use super::placement::{Key, Placement};
use super::rebalance::{DEFAULT_REPLICAS, LostKeys, Reload, Saved, Used};
use super::storage::Storage;
use super::table::{STRIPES, Table};
use super::versions::written_at;
use crate::error::Error;
use crate::location::Location;
use crate::parallel::parallel_map;
use crate::plural::counted;
use crate::sys::Instant;

/// How old a write may be so that its id is recovered, in milliseconds: attempts are not repeated for
/// so long.
const RECENT_MS: i64 = 60_000;

/// Members that are called at the same time.
const PARALLEL: usize = 16;

/// Owns the data directory, if there is one. Shared by threads.
pub(crate) struct Restart {
    view: Arc<View>,
    storage: Arc<Storage>,
    guard: Arc<PartitionGuard>,
    dedup: Arc<Deduplicator>,
    consensus: Arc<Consensus>,
    directory: Option<Directory>,
    /// The members that this node knew, and the peers that it was given.
    seeds: OnceLock<BTreeSet<Location>>,
}

impl Restart {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        guard: &Arc<PartitionGuard>,
        dedup: &Arc<Deduplicator>,
        consensus: &Arc<Consensus>,
    ) -> Restart {
        Restart {
            view: view.clone(),
            storage: storage.clone(),
            guard: guard.clone(),
            dedup: dedup.clone(),
            consensus: consensus.clone(),
            directory: None,
            seeds: OnceLock::new(),
        }
    }

    /// Reads the directory, and keeps entries there from now on. Called before the node joins.
    pub fn use_directory(&mut self, directory: Directory, is_forced: bool) -> Result<(), Error> {
        let began = Instant::now();
        let path = directory.path().display();
        self.resume_time(&directory);
        let (recovered, now) = (Table::default(), self.view.node.time());
        let on_stored = |stored: Stored<'_>| {
            let is_recent = written_at(stored.entry.version) + RECENT_MS > now;
            if let Some((id, outcome)) = stored.write.filter(|_| is_recent) {
                let point = stored.key.point;
                self.dedup.recovered_writes.record(id, point, outcome, 0);
            }
            recovered.apply(stored.key, stored.entry);
        };
        let loaded = directory.engine().load(&on_stored);
        loaded.map_err(|e| Error::Data(format!("the data directory {path}: {e}")))?;
        let mut saved = Saved::default();
        if let Some(state) = directory.state() {
            let (keys, network) = (counted(recovered.keys(), "key"), &state.network);
            let took = began.elapsed().as_secs_f64();
            info!("{path} has {keys} of the network {network}, read in {took:.2} s");
            saved = state.saved.clone();
            let (replicas, stops_on_split) = (state.replicas, state.stops_on_split);
            self.view.rebalance().agree_on(replicas, stops_on_split);
        }
        let (mut promises, storage) = (PromiseFile::open(directory.path())?, self.storage.clone());
        // Before a sync the engine looks at its room, and gives its ballast back.
        promises.on_full_disk(move || _ = storage.disk().sync());
        self.consensus.use_file(promises, is_forced);
        if is_forced {
            warn!(
                "--force-bootstrap: this node does not wait for missing members; what only they have \
                 is missing, and what they acknowledged is lost if it is written meanwhile"
            );
        }
        let at = directory.used_at();
        let used = Used { is_forced, at };
        self.view.rebalance().use_storage(saved, used);
        self.storage.attach(&directory, recovered)?;
        self.directory = Some(directory);
        Ok(())
    }

    /// Continues the network's time from the last one in the directory.
    fn resume_time(&self, directory: &Directory) {
        let processes = directory
            .state()
            .into_iter()
            .flat_map(|state| &state.saved.processes);
        let times = processes
            .map(|process| process.generation)
            .chain(directory.used_at());
        if let Some(last) = times.max() {
            self.view.node.resume_time(last, directory.skew());
        }
    }

    /// The last placement that this node read by before it stopped.
    fn saved_placement(&self) -> Option<&Arc<Placement>> {
        let state = self.directory.as_ref()?.state()?;
        state.saved.placement.as_ref()
    }

    /// Has this node been a member? Then it starts no new store, even if it ended in its first join and
    /// knows no placement.
    pub fn is_returning(&self) -> bool {
        self.directory.as_ref().and_then(Directory::state).is_some()
    }

    /// Looks for the members that this node knew, and for these peers. Called before it joins.
    ///
    /// # Errors
    /// [`Error::Data`]: a peer belongs to another network. [`Error::Io`]: no thread can be started.
    pub fn find_members(&self, peers: &[Location]) -> Result<(), Error> {
        let Some(directory) = &self.directory else {
            return Ok(());
        };
        let own = directory.state().map(|state| &state.network);
        let others = peers
            .iter()
            .filter(|peer| *peer != self.view.node.location());
        for peer in others.clone() {
            let found = self.view.node.network_of(peer);
            if let (Some(found), Some(own)) = (found.filter(|found| found.contains('/')), own)
                && found != *own
            {
                let path = directory.path().display();
                return Err(Error::Data(format!(
                    "the data directory {path} belongs to the network {own}, and {peer} to {found}"
                )));
            }
        }
        let saved = self.saved_placement();
        if self.is_returning() {
            self.view.node.set_returning();
            if saved.is_none() {
                info!(
                    "this node ended while it joined: it waits for a member (see -h, --force-bootstrap)"
                );
            }
        }
        let known = saved.iter().flat_map(|placement| placement.members());
        let known = known.map(|node| &node.location);
        let known = known.filter(|peer| *peer != self.view.node.location());
        let seeds = self
            .seeds
            .get_or_init(|| known.chain(others).cloned().collect());
        let seeds = seeds.iter().cloned().collect();
        self.view.node.add_seeds(seeds).map_err(Error::Io)
    }

    /// A forced node waits for no member, but must not start alone beside those that run: its entries may
    /// be old. Calls each of them once. Returns whether the node is forced.
    pub fn call_members_if_forced(&self) -> bool {
        let is_forced = self.view.rebalance().is_forced();
        let seeds = Vec::from_iter(self.seeds.get().filter(|_| is_forced).into_iter().flatten());
        parallel_map(&seeds, PARALLEL, |seed| {
            self.view.node.push_pull(seed).is_ok()
        });
        is_forced
    }

    /// Starts a network. Where there is a directory, that is on disk before this node serves.
    pub fn bootstrap(&self) {
        let me = self.view.routing().me().clone();
        let saved = Saved {
            processes: vec![me.clone()],
            placement: Some(Arc::new(Placement::new([me]))),
            switch_number: 0,
        };
        if self.write_state(&saved) {
            let mut rebalance = self.view.rebalance();
            rebalance.bootstrap(DEFAULT_REPLICAS);
            rebalance.on_saved(saved);
        }
    }

    /// A node that has joined legacy nodes only is the first of its kind.
    pub fn bootstrap_among_legacy_nodes(&self) {
        // With a directory it waits for the members that it knew.
        let is_first = !self.is_returning() && self.view.node.has_only_legacy_peers();
        if is_first && self.view.rebalance().wants_history() {
            self.view.rebalance().bootstrap(DEFAULT_REPLICAS);
        }
    }

    /// Takes the steps of the rebalance that need the disk. Returns whether there was one.
    pub fn recover_step(&self) -> bool {
        let (must_reload, wanted) = {
            let rebalance = self.view.rebalance();
            (rebalance.must_reload().cloned(), rebalance.wanted_save())
        };
        if must_reload.is_some() {
            self.dedup.on_restore();
        }
        match (&must_reload, &wanted) {
            (Some(Reload::All), _) => {
                if let Some(recovered) = self.storage.recovered.swap(None) {
                    self.storage.table.merge(&recovered);
                }
                let keys = counted(self.storage.table.keys(), "key");
                info!("the network is restored from its disks: {keys} here");
                self.view.rebalance().on_reloaded(false);
            }
            (Some(Reload::Lost(keys)), _) => {
                let found = self.reload_lost(keys);
                self.view.rebalance().on_reloaded(found > 0);
            }
            (None, Some(wanted)) => {
                self.remove_unconfirmed(wanted);
                self.dedup.confirm_recovered_writes();
                if self.write_state(wanted) {
                    self.view.rebalance().on_saved(wanted.clone());
                }
            }
            (None, None) => return false,
        }
        true
    }

    /// Saves that this node is a member of a settled network. Not on the smaller side of a split:
    /// the others may forget what they delete.
    pub fn save_use(&self) {
        let is_smaller = self.guard.is_smaller_side();
        if let Some(directory) = self.directory.as_ref().filter(|_| !is_smaller) {
            directory.save_use(self.view.node.time());
            directory.save_skew(self.view.node.host_skew());
        }
    }

    /// Takes those of the recovered keys into the table that the network has lost. Returns how many.
    fn reload_lost(&self, lost: &LostKeys) -> usize {
        let Some(recovered) = self.storage.recovered.load_full() else {
            return 0;
        };
        let mut found = 0;
        for stripe in 0..STRIPES {
            for (key, entry) in recovered.rows_of(stripe, |key| lost.include(key)) {
                found += usize::from(self.storage.table.apply(Key::new(&key), entry));
            }
        }
        if found > 0 {
            let keys = counted(found, "key");
            info!("no owner that this node knew is left of {keys} on disk here: it offers them");
        }
        found
    }

    /// Removes the recovered entries that the network does not have, also from disk. Those that other
    /// nodes own now stay until it reads by their placement: a power cut may come before.
    fn remove_unconfirmed(&self, wanted: &Saved) {
        let Some(recovered) = self.storage.recovered.swap(None) else {
            return;
        };
        let routing = self.view.routing().clone();
        let (current, replicas) = (routing.current(), routing.replicas().unwrap_or(0));
        let has_switched = wanted
            .placement
            .as_ref()
            .is_some_and(|p| p.id() == current.id());
        let is_over = |key: Key<'_>| has_switched || current.owns(routing.me(), key, replicas);
        let later = Table::default();
        for stripe in 0..STRIPES {
            let rows = recovered.rows_of(stripe, |key| self.storage.table.version(key).is_none());
            let (over, moved): (Vec<_>, Vec<_>) = rows
                .into_iter()
                .partition(|(key, _)| is_over(Key::new(key)));
            let removed = over.iter().map(|(key, _)| Change::remove(Key::new(key)));
            self.storage.disk().append(removed);
            for (key, entry) in moved {
                later.apply(Key::new(&key), entry);
            }
        }
        if !has_switched {
            self.storage.recovered.store(Some(Arc::new(later)));
        }
    }

    /// Writes durably what this node is, after the entries of which it tells. Does nothing without a
    /// directory. False if that fails: then the store ends.
    fn write_state(&self, saved: &Saved) -> bool {
        let Some(directory) = &self.directory else {
            return true;
        };
        let routing = self.view.routing().clone();
        let state = State {
            network: self.view.node.network(),
            replicas: routing.replicas().unwrap_or(DEFAULT_REPLICAS),
            stops_on_split: routing.stops_on_split(),
            saved: saved.clone(),
            sync: directory.sync(),
        };
        if !self.storage.disk().sync() {
            return false;
        }
        let written = directory.save(&state);
        if let Err(e) = &written {
            let path = directory.path().display();
            self.view
                .fail(Error::Data(format!("cannot write to {path}: {e}")));
        }
        written.is_ok()
    }
}
