//! Recovery: what a store does with its data directory.
//!
//! At the start the entries on disk come into a table of their own, which answers nothing. If the
//! network runs, what it has counts: this node copies its keys as any new member does, but sends
//! digests of what it recovered, and what the source has too need not travel. Then the rest of what
//! was recovered is removed, also from disk. If no member runs, the recovered entries of those that
//! hold what was acknowledged become their tables (see [`rebalance`](crate::store::rebalance)).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{info, warn};

use super::consensus::PromiseFile;
use super::durable::committer::{Disk, PATIENCE};
use super::durable::directory::{Directory, State};
use super::durable::row::{Change, Stored};
use super::placement::{Key, NodeId, Placement};
use super::rebalance::{Absorb, DEFAULT_REPLICAS, LostKeys, Pull, Saved, Used};
use super::store::Store;
use super::table::{STRIPES, Table, bucket_of};
use super::types::Refusal;
use super::versions::{Entry, written_at};
use crate::error::Error;
use crate::location::Location;
use crate::plural::counted;
use crate::sys::Instant;

/// How old a write may be so that its id is recovered, in milliseconds: attempts are not repeated for
/// so long.
const RECENT_MS: i64 = 60_000;

/// Fewer bytes than these are copied without a comparison, which takes a call for each stripe.
const MIN_COMPARED: usize = 32 * 1024;

/// How long a node that starts gives the members that it knew to answer. Until it has heard them, a
/// network that runs looks the same as one that has ended.
const SEARCH_TIME: Duration = Duration::from_secs(3);

impl Store {
    /// Keeps the entries in this directory too, and recovers what is there. Called before the node
    /// joins. If it `is_forced`, a network is restored without the members that are missing. Blocks
    /// while the directory is read.
    ///
    /// # Errors
    /// [`Error::Data`]: a file is damaged or cannot be read. [`Error::Io`]: no thread can be started.
    pub fn use_directory(&mut self, directory: Directory, is_forced: bool) -> Result<(), Error> {
        let began = Instant::now();
        let path = directory.path().display();
        self.resume_time(&directory);
        let (recovered, now) = (Table::default(), self.node.time());
        let on_stored = |stored: Stored<'_>| {
            let is_recent = written_at(stored.entry.version) + RECENT_MS > now;
            if let Some((id, outcome)) = stored.write.filter(|_| is_recent) {
                let point = stored.key.point;
                self.recovered_writes.record(id, point, outcome, 0);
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
            self.rebalance().agree_on(replicas, stops_on_split);
        }
        let promises = PromiseFile::open(directory.path())?;
        self.consensus.use_file(promises, is_forced);
        if is_forced {
            warn!(
                "--force-bootstrap: this node does not wait for missing members; what only they have \
                 is missing, and what they acknowledged is lost if it is written meanwhile"
            );
        }
        let at = directory.used_at();
        let used = Used { is_forced, at };
        self.rebalance().use_storage(saved, used);
        let (table, locks) = (self.table.clone(), self.write_locks.clone());
        let newest = move |key: Key<'_>| {
            // In this order: a write that ends meanwhile is in the table by then.
            let pending = locks.pending_version(key);
            pending.max(table.version(key).unwrap_or(0))
        };
        let (engine, sync) = (directory.engine().clone(), directory.sync());
        let disk = Disk::start(engine, directory.path(), sync, PATIENCE, Box::new(newest));
        self.disk = disk.map_err(Error::Io)?;
        self.recovered.store(Some(Arc::new(recovered)));
        self.directory = Some(directory);
        Ok(())
    }

    /// Continues the network's time from the last one in the directory.
    fn resume_time(&self, directory: &Directory) {
        let lives = directory
            .state()
            .into_iter()
            .flat_map(|state| &state.saved.lives);
        let times = lives.map(|life| life.generation).chain(directory.used_at());
        if let Some(last) = times.max() {
            self.node.resume_time(last, directory.skew());
        }
    }

    /// The last placement that this node read by before it stopped.
    pub(crate) fn saved_placement(&self) -> Option<&Arc<Placement>> {
        let state = self.directory.as_ref()?.state()?;
        state.saved.placement.as_ref()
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
        let others = peers.iter().filter(|peer| *peer != self.node.location());
        for peer in others.clone() {
            let found = self.node.network_of(peer);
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
        if saved.is_some() {
            self.node.set_returning();
        }
        let known = saved.iter().flat_map(|placement| placement.members());
        let known = known.map(|node| &node.location);
        let known = known.filter(|peer| *peer != self.node.location());
        let seeds = known.chain(others).cloned().collect();
        self.node.add_seeds(seeds).map_err(Error::Io)
    }

    /// Starts a network. Where there is a directory, that is on disk before this node serves.
    pub(crate) fn bootstrap(&self) {
        let me = self.routing().me().clone();
        let saved = Saved {
            lives: vec![me.clone()],
            placement: Some(Arc::new(Placement::new([me]))),
            settlement: 0,
        };
        if self.write_state(&saved) {
            let mut rebalance = self.rebalance();
            rebalance.bootstrap(DEFAULT_REPLICAS);
            rebalance.on_saved(saved);
        }
    }

    /// Takes the steps of the rebalance that need the disk. Returns whether there was one. Called by
    /// the puller.
    pub(crate) fn recover_step(&self) -> bool {
        let (must_absorb, wanted) = {
            let rebalance = self.rebalance();
            (rebalance.must_absorb().cloned(), rebalance.wanted_save())
        };
        if must_absorb.is_some() {
            self.note_restore();
        }
        match (&must_absorb, &wanted) {
            (Some(Absorb::All), _) => {
                if let Some(recovered) = self.recovered.swap(None) {
                    self.table.absorb(&recovered);
                }
                let keys = counted(self.table.keys(), "key");
                info!("the network is restored from its disks: {keys} here");
                self.rebalance().on_absorbed(false);
            }
            (Some(Absorb::Lost(keys)), _) => {
                let found = self.absorb_lost(keys);
                self.rebalance().on_absorbed(found > 0);
            }
            (None, Some(wanted)) => {
                self.remove_unconfirmed(wanted);
                self.confirm_recovered_writes();
                if self.write_state(wanted) {
                    self.rebalance().on_saved(wanted.clone());
                }
            }
            (None, None) => return false,
        }
        true
    }

    /// Notes on disk that this node is a member of a settled network. Not on the smaller side of a split:
    /// the others may forget what they delete.
    pub(crate) fn note_use(&self) {
        let members = self.members_before_split.load(Relaxed);
        let is_smaller = 2 * self.node.silent_count() > members;
        if let Some(directory) = self.directory.as_ref().filter(|_| !is_smaller) {
            directory.note_use(self.node.time());
            directory.note_skew(self.node.host_skew());
        }
    }

    /// Takes those of the recovered keys into the table that the network has lost. Returns how many.
    fn absorb_lost(&self, lost: &LostKeys) -> usize {
        let Some(recovered) = self.recovered.load_full() else {
            return 0;
        };
        let mut found = 0;
        for stripe in 0..STRIPES {
            for (key, entry) in recovered.rows_of(stripe, |key| lost.include(key)) {
                found += usize::from(self.table.apply(Key::new(&key), entry));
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
        let Some(recovered) = self.recovered.swap(None) else {
            return;
        };
        let routing = self.routing().clone();
        let (current, replicas) = (routing.current(), routing.replicas().unwrap_or(0));
        let has_switched = wanted
            .placement
            .as_ref()
            .is_some_and(|p| p.id() == current.id());
        let is_over = |key: Key<'_>| has_switched || current.owns(routing.me(), key, replicas);
        let later = Table::default();
        for stripe in 0..STRIPES {
            let rows = recovered.rows_of(stripe, |key| self.table.version(key).is_none());
            let (over, moved): (Vec<_>, Vec<_>) = rows
                .into_iter()
                .partition(|(key, _)| is_over(Key::new(key)));
            let removed = over.iter().map(|(key, _)| Change::remove(Key::new(key)));
            self.disk.append(removed);
            for (key, entry) in moved {
                later.apply(Key::new(&key), entry);
            }
        }
        if !has_switched {
            self.recovered.store(Some(Arc::new(later)));
        }
    }

    /// Writes durably what this node is, after the entries of which it tells. Does nothing without a
    /// directory. False if that fails: then the store ends.
    fn write_state(&self, saved: &Saved) -> bool {
        let Some(directory) = &self.directory else {
            return true;
        };
        let routing = self.routing().clone();
        let state = State {
            network: self.node.network(),
            replicas: routing.replicas().unwrap_or(DEFAULT_REPLICAS),
            stops_on_split: routing.stops_on_split(),
            saved: saved.clone(),
            sync: directory.sync(),
        };
        if !self.disk.sync() {
            return false;
        }
        let written = directory.save(&state);
        if let Err(e) = &written {
            let path = directory.path().display();
            self.fail(Error::Data(format!("cannot write to {path}: {e}")));
        }
        written.is_ok()
    }

    /// When the members that have not answered are called missing.
    fn end_of_search(&self) -> Instant {
        *self
            .searches_until
            .get_or_init(|| Instant::now() + SEARCH_TIME)
    }

    /// Does the network run, or can it be restored? Blocks until the end of the search at most.
    ///
    /// # Errors
    /// Too many members are missing.
    pub(crate) fn check_restore(&self) -> Result<(), Refusal> {
        loop {
            let missing = self.routing().missing().to_vec();
            if missing.is_empty() {
                return Ok(());
            }
            if !self.pause_until(self.end_of_search()) {
                return Err(waiting_for(&missing));
            }
        }
    }

    /// Tells which members are missing to restore the network, if they are others than before.
    pub(crate) fn tell_missing(&self, told: &mut Vec<NodeId>) {
        let routing = self.routing();
        if routing.missing() != told.as_slice() && Instant::now() >= self.end_of_search() {
            *told = routing.missing().to_vec();
            if !told.is_empty() {
                warn!("{}", waiting_for(told));
            }
        }
    }

    /// Adds the digests of what this node has, if it has anything, to a pull from `source`.
    pub(crate) fn add_digests(&self, source: &NodeId, pull: &mut Pull) {
        let recovered = self.recovered.load_full();
        let (offers_all, shared) = {
            let rebalance = self.rebalance();
            (rebalance.offers_all(), rebalance.shared_keys(source))
        };
        let held = recovered.or_else(|| offers_all.then(|| self.table.clone()));
        let held = held.filter(|held| held.bytes() >= MIN_COMPARED);
        if let (Some(held), Some(shared)) = (held, shared) {
            pull.digests = held.digests(pull.cursor.stripe, |key| shared.include(key));
        }
    }

    /// The source has the same as this node in these buckets: what was recovered in them counts.
    pub(crate) fn take_same(&self, source: &NodeId, stripe: usize, same: &[usize]) {
        let recovered = self.recovered.load_full();
        let shared = self.rebalance().shared_keys(source);
        if let (Some(recovered), Some(shared), false) = (recovered, shared, same.is_empty()) {
            let is_same =
                |key: Key<'_>| same.contains(&bucket_of(key.point)) && shared.include(key);
            for (key, entry) in recovered.rows_of(stripe, is_same) {
                // It is on disk already.
                self.table.apply(Key::new(&key), entry);
            }
        }
    }

    /// Another entry of the key has come: what was recovered is older, if it is.
    pub(crate) fn note_recovered(&self, key: Key<'_>, entry: &Entry) {
        if let Some(recovered) = &*self.recovered.load() {
            recovered.apply(key, entry.clone());
        }
    }
}

/// Why nobody is served while these members are missing.
fn waiting_for(missing: &[NodeId]) -> String {
    let nodes = missing.iter().map(|node| node.location.to_string());
    format!(
        "the network starts again from its disks and waits for more of its members: start {} (or \
         see --force-bootstrap)",
        nodes.collect::<Vec<_>>().join(", ")
    )
}
