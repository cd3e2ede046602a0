//! `LogStore`: assembles the parts of a node whose store runs on the log, and starts and ends them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{info, warn};

use super::consensus::layout::Offer;
use super::consensus::{Agreement, Consensus, LeaseStatus, PromiseFile};
use super::CacheKeys;
use super::client_reads::lister::Lister;
use super::container::{Container, gauge};
use super::keys::{self, Keys, Watches};
use super::large_values::uploads::Uploads;
use super::traffic::Traffic;
use super::local::{Checkpoint, Disk, Local};
use super::log::Log;
use super::members::Members;
use super::moves::{self, Progress};
use super::storage::memory::MemoryBudget;
use super::table::Table;
use super::work_memory::WorkMemory;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::node::Node;
use crate::protocol::PROTOCOL;
use crate::protocol::limits::{MAX_COLLECTION, StoreLimits};
use crate::protocol::placement::ProcessId;
use crate::protocol::ranges::Ranges;
use crate::protocol::versions::written_at;
use crate::sys::Instant;

/// How often a leaving node looks whether the others have its keys.
const POLL: Duration = Duration::from_millis(10);

/// A leaving node gives up when it has had no majority for this long.
const ALONE_TIME: Duration = Duration::from_secs(5);

/// It also gives up when nobody has copied from it for this long.
const IDLE_TIME: Duration = Duration::from_mins(10);

pub(crate) struct Settings {
    /// `--replicas`.
    pub replicas: Option<usize>,
    pub limits: StoreLimits,
    pub cache: CacheKeys,
    pub work_memory: WorkMemory,
    pub container: Option<Container>,
    /// The size up to which a collection may grow.
    pub max_collection: usize,
    /// `--cluster-size`, or 0.
    pub cluster_size: usize,
    /// The number of empty nodes that must meet to found a store.
    pub founders: usize,
    /// `--force-bootstrap`.
    pub is_forced: bool,
}

/// What a node has found in its data directory. The default describes a node without one.
#[derive(Default)]
pub(crate) struct Stored {
    table: Table,
    end: Checkpoint,
    directory: Option<(Disk, PromiseFile)>,
}

impl Stored {
    /// Reads a data directory, or creates it. Blocks.
    ///
    /// # Errors
    /// Fails if the directory is in use, holds other files, or is damaged.
    pub fn open(path: &Path) -> Result<Stored, Error> {
        let (table, began) = (Table::default(), Instant::now());
        let (disk, end) = Disk::open(path, &table)?;
        let stored = Stored { table, end, directory: Some((disk, PromiseFile::open(path)?)) };
        if let Some(network) = stored.network() {
            let (keys, took) = (counted(stored.table.keys(), "key"), began.elapsed().as_secs_f64());
            info!("loaded {keys} of the cluster {network} from {} in {took:.2} s", path.display());
        }
        Ok(stored)
    }

    /// Returns the name of the node's cluster, if it has been in one.
    pub fn network(&self) -> Option<&str> {
        let (network, configuration) = self.directory.as_ref()?.1.cluster()?;
        (!configuration.is_dormant()).then_some(network)
    }

    /// Returns the addresses of the nodes that it has known there.
    pub fn former_members(&self) -> BTreeSet<Location> {
        let cluster = self.directory.iter().filter_map(|(_, file)| file.cluster());
        let nodes = cluster.flat_map(|(_, configuration)| configuration.known());
        nodes.map(|it| it.node.location.clone()).collect()
    }
}

/// Cloning is cheap, and all clones share one store.
#[derive(Clone)]
pub(crate) struct LogStore {
    pub node: Node,
    pub log: Arc<Log>,
    pub keys: Keys,
    pub(super) members: Arc<Members>,
    pub(super) consensus: Arc<Consensus>,
    pub(super) received: Arc<Progress>,
    pub max_collection: usize,
    pub work_memory: Arc<WorkMemory>,
    pub(super) watches: Arc<Watches>,
    pub(super) lister: Arc<Lister<Keys>>,
    pub(super) uploads: Arc<Uploads>,
    pub(super) traffic: Arc<Traffic>,
    cache: Arc<CacheKeys>,
    founders: usize,
}

impl LogStore {
    pub fn new(node: Node, settings: Settings, stored: Stored) -> LogStore {
        node.require_proof();
        node.set_protocol(PROTOCOL);
        let is_returning = stored.network().is_some() || stored.end.standing.epoch.is_some();
        if is_returning {
            node.set_returning();
            node.resume_time(written_at(stored.end.version), 0);
        } else if settings.founders > 1 {
            node.defer_founding();
        }
        let (agreement, (disk, promises)) = (Arc::new(Agreement::for_log()), stored.directory.unzip());
        let table = (stored.table, stored.end.committed);
        let local = Local::new(node.clone(), agreement.clone(), settings.limits, table);
        if let Some(container) = settings.container {
            local.memory.fit_into(container);
        }
        let own = (node.clone(), agreement.clone(), Offer { replicas: settings.replicas, ..Offer::default() });
        let log = Log::new(own, local, (disk, stored.end), keys::run);
        let members = Members::new(node.clone(), log.clone(), agreement.clone(), settings.cluster_size);
        let consensus = Consensus::new(node.clone(), agreement, members.clone(), log.stopped.clone());
        if let Some(file) = promises {
            consensus.use_file(file, settings.is_forced && is_returning);
        }
        let advancing = Arc::downgrade(&consensus);
        log.start(move || advancing.upgrade().iter().for_each(|it| it.advance()));
        let (keys, local) = (Keys(log.clone()), log.local.clone());
        let max_collection = settings.max_collection.min(MAX_COLLECTION);
        let uploads = Uploads::new(local.limits.value, move |key, link| local.check_upload(key, link, max_collection));
        LogStore {
            watches: Arc::new(Watches::new(&node, keys.clone())),
            lister: Arc::new(Lister::new(keys.clone())),
            uploads: Arc::new(uploads),
            traffic: Arc::default(),
            cache: Arc::new(settings.cache),
            node,
            keys,
            log,
            members,
            consensus,
            received: Arc::default(),
            max_collection,
            work_memory: Arc::new(settings.work_memory),
            founders: if is_returning { 0 } else { settings.founders },
        }
    }

    /// Starts the threads. The node must have joined the ring, or have begun one if `is_first`.
    pub fn start(&self, is_first: bool) {
        if self.founders > 1 || (self.founders == 1 && is_first) {
            self.members.found_with(self.founders);
        }
        self.spawn("mover", |store| moves::run(&store.log, &store.received));
        self.spawn("expiry", |store| keys::sweep(&store.log, || store.uploads.drop_idle()));
        if self.local().memory.limit().is_some() {
            self.spawn("eviction", |store| keys::evict(&store.log, &store.cache));
            self.spawn("memory", |store| gauge(&store.log.stopped, store.memory(), &store.work_memory));
        }
        if Traffic::is_sampled(self.node.endpoint()) {
            self.spawn("traffic", |store| store.traffic.run(&store.node, &store.log.stopped, store.memory()));
        }
        self.consensus.begin(ProcessId::from(&self.node.snapshot().own), false);
        self.spawn("consensus", |store| store.consensus.run());
    }

    fn spawn(&self, name: &str, run: fn(&LogStore)) {
        let store = self.clone();
        self.log.spawn(name, move |_| run(&store));
    }

    fn memory(&self) -> (&MemoryBudget, &Table) {
        (&self.local().memory, &self.local().table)
    }

    /// Leaves the ring, and waits until other members hold this node's ranges. Blocks.
    ///
    /// # Errors
    /// Fails if the node gives up while it may have the only copies of some keys.
    pub fn leave(&self) -> Result<(), Error> {
        self.node.leave();
        self.watches.close();
        let (began, mut served_at) = (Instant::now(), Instant::now());
        while self.must_hand_over() && !self.log.stopped.wait_for(POLL) {
            if self.members.wait().is_none() {
                served_at = Instant::now();
            }
            let asked_at = self.log.holders.answers.last_copy().map_or(began, |at| at.max(began));
            if served_at.elapsed() > ALONE_TIME || asked_at.elapsed() > IDLE_TIME {
                return self.give_up_handoff();
            }
        }
        Ok(())
    }

    fn must_hand_over(&self) -> bool {
        let (Some(status), Some(epoch)) = (self.members.agreement.lease_status(), self.local().epoch()) else {
            return false;
        };
        let is_last = status.is_irreplaceable || status.configuration.placement().is_empty();
        let is_leading = epoch.seat == Some(epoch.layout.leader);
        (is_leading || !epoch.held.is_empty()) && !is_last && !self.node.is_out_of_service()
    }

    fn give_up_handoff(&self) -> Result<(), Error> {
        let epoch = self.local().epoch().expect("the node has had ranges");
        let others = epoch.layout.shares.iter().enumerate().filter(|(seat, _)| Some(*seat) != epoch.seat);
        let elsewhere = Ranges::from_iter(others.map(|(_, share)| &share.held));
        let message = format!("the handoff of {} is not complete", counted(self.local().table.keys(), "key"));
        if elsewhere.covers(&epoch.held) {
            warn!("{message}");
            return Ok(());
        }
        Err(Error::Data(message))
    }

    /// Lets the other members go on without this node, and ends the threads.
    pub fn stop(&self) {
        // A thread that is saving a vote may never return from a failed disk.
        if !self.log.stopped.is_requested() {
            self.consensus.say_goodbye();
        }
        self.watches.close();
        self.log.stop();
    }

    pub fn lease_status(&self) -> Option<Arc<LeaseStatus>> {
        self.members.agreement.lease_status()
    }

    pub fn local(&self) -> &Local {
        &self.log.local
    }

    /// Returns true if clients should come to this node.
    pub fn serves_clients(&self) -> bool {
        let (local, is_stopping) = (self.local(), self.node.endpoint().shutdown().is_requested());
        let is_member = local.epoch().is_some_and(|it| it.seat.is_some());
        is_member && local.check_serving().is_ok() && !is_stopping
    }

    /// Returns the number of values that have been evicted at this node's request, or None if no keys are a cache.
    pub fn evicted(&self) -> Option<u64> {
        (!self.cache.is_empty()).then(|| self.local().evicted.load(Relaxed))
    }

    /// Returns the number of nodes that are sure to hold an acknowledged write of any key.
    pub fn live_replicas(&self) -> usize {
        self.local().epoch().map_or(0, |epoch| epoch.fewest_holders)
    }
}
