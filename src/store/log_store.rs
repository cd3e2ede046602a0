//! `LogStore`: assembles the parts of a node whose store runs on the log, and starts and ends them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{debug, warn};

use super::client_reads::lister::Lister;
use super::consensus::layout::Offer;
use super::consensus::{Agreement, Consensus, LeaseStatus};
use super::container::Container;
use super::eviction::CacheKeys;
use super::keys::{self, Keys, Legacy, Watches};
use super::large_values::uploads::Uploads;
use super::local::{Local, NodeRecord};
use super::log::Log;
use super::members::Members;
use super::moves::{self, Progress};
use super::rivals::Rivals;
use super::storage::gauge::gauge;
use super::storage::memory::MemoryBudget;
use super::stored::Stored;
use super::table::{Count, Table};
use super::traffic::Traffic;
use super::work_memory::WorkMemory;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::node::Node;
use crate::protocol::PROTOCOL;
use crate::protocol::databases::DATABASES;
use crate::protocol::limits::{MAX_COLLECTION, StoreLimits};
use crate::protocol::placement::ProcessId;
use crate::protocol::transactions::is_record;
use crate::protocol::versions::written_at;
use crate::sys::Instant;

/// How often a node looks for another store.
const RIVAL_INTERVAL: Duration = Duration::from_millis(500);

/// The pause after a holder has not answered, and between two looks at the record.
const RETRY: Duration = Duration::from_millis(50);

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
    /// True if the node founds a store alone, with the keys of its directory.
    pub is_refounding: bool,
    /// `--page-delay`, which only tests have.
    pub page_delay: Option<Duration>,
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
    pub(super) legacy: Arc<Legacy>,
    pub(super) traffic: Arc<Traffic>,
    pub rivals: Arc<Rivals>,
    record: Arc<NodeRecord>,
    cache: Arc<CacheKeys>,
    founders: usize,
    page_delay: Option<Duration>,
}

impl LogStore {
    pub fn new(node: Node, settings: Settings, mut stored: Stored) -> LogStore {
        node.require_proof();
        node.set_protocol(PROTOCOL);
        if settings.is_refounding {
            warn!("this node founds a new store with the keys of its data directory");
            stored.detach();
            node.resume_time(written_at(stored.end.version), stored.record.skew);
        }
        let is_returning = stored.network().is_some() || stored.has_lost_votes();
        let founders = match (is_returning, settings.is_refounding) {
            (true, _) => 0,
            (false, true) => 1,
            (false, false) => settings.founders,
        };
        if is_returning {
            node.set_returning();
            node.resume_time(written_at(stored.end.version), stored.record.skew);
        } else if founders > 1 {
            node.defer_founding();
        }
        if let Some(list) = stored.record.trust.as_deref() {
            node.trust().adopt(list.clone(), &list.origin);
        }
        let (claim, history) = (
            stored.claim(&node),
            (stored.record.restored_in, stored.has_lost_votes()),
        );
        let (agreement, (disk, promises)) = (Arc::new(Agreement::for_log()), stored.files.unzip());
        let table = (stored.table, stored.end.committed);
        let local = Local::new(node.clone(), agreement.clone(), settings.limits, table);
        if let Some(container) = settings.container {
            local.memory.fit_into(container);
        }
        let own = (
            node.clone(),
            agreement.clone(),
            Offer {
                replicas: settings.replicas,
                ..Offer::default()
            },
        );
        let log = Log::new(own, local, (disk, stored.end), keys::NATIVE);
        let members = Members::new(
            node.clone(),
            log.clone(),
            agreement.clone(),
            settings.cluster_size,
            history,
        );
        let consensus = Consensus::new(
            node.clone(),
            agreement,
            members.clone(),
            log.stopped.clone(),
        );
        if let Some(file) = promises {
            consensus.use_file(file, settings.is_forced && is_returning);
        }
        let advancing = Arc::downgrade(&consensus);
        log.start(move || advancing.upgrade().iter().for_each(|it| it.advance()));
        let (keys, local) = (Keys(log.clone()), log.local.clone());
        let max_collection = settings.max_collection.min(MAX_COLLECTION);
        let uploads = Uploads::new(local.limits.value, move |key, link| {
            local.check_upload(key, link, max_collection)
        });
        LogStore {
            rivals: Arc::new(Rivals {
                node: node.clone(),
                log: log.clone(),
                members: members.clone(),
                claim,
            }),
            watches: Arc::new(Watches::new(&node, keys.clone())),
            lister: Arc::new(Lister::new(keys.clone())),
            legacy: Arc::new(Legacy::new(keys.clone())),
            uploads: Arc::new(uploads),
            traffic: Arc::default(),
            record: Arc::new(stored.record),
            cache: Arc::new(settings.cache),
            node,
            keys,
            log,
            members,
            consensus,
            received: Arc::default(),
            max_collection,
            work_memory: Arc::new(settings.work_memory),
            founders,
            page_delay: settings.page_delay,
        }
    }

    /// Starts the threads. The node must have joined the ring, or have begun one if `is_first`.
    pub fn start(&self, is_first: bool) {
        if self.founders > 1 || (self.founders == 1 && (is_first || self.node.has_legacy())) {
            self.members.found_with(self.founders, is_first);
        }
        self.spawn("record", LogStore::keep_record);
        self.spawn("rivals", |store| {
            while !store.log.stopped.wait_for(RIVAL_INTERVAL) {
                store.rivals.look_for_first_store();
            }
        });
        self.spawn("claim", |store| store.rivals.watch_for_twin());
        self.legacy.on_ring_change();
        self.spawn("legacy", |store| store.legacy.sweep());
        self.spawn("mover", |store| {
            moves::run(&store.log, &store.received, store.page_delay)
        });
        self.spawn("expiry", |store| {
            keys::sweep(&store.log, || store.uploads.drop_idle())
        });
        if self.local().memory.limit().is_some() {
            self.spawn("eviction", |store| keys::evict(&store.log, &store.cache));
            self.spawn("memory", |store| {
                gauge(&store.log.stopped, store.memory(), &store.work_memory)
            });
        }
        if Traffic::is_sampled(self.node.endpoint()) {
            self.spawn("traffic", |store| {
                store
                    .traffic
                    .run(&store.node, &store.log.stopped, store.memory())
            });
        }
        self.consensus
            .begin(ProcessId::from(&self.node.snapshot().own), false);
        self.spawn("consensus", |store| store.consensus.run());
    }

    fn spawn(&self, name: &str, run: fn(&LogStore)) {
        let store = self.clone();
        self.log.spawn(name, move |_| run(&store));
    }

    fn memory(&self) -> (&MemoryBudget, &Table) {
        (&self.local().memory, &self.local().table)
    }

    /// Saves each change of the node's record, until the store stops.
    fn keep_record(&self) {
        let mut saved = None;
        while let Some(disk) = self
            .log
            .disk
            .as_ref()
            .filter(|_| !self.log.stopped.is_requested())
        {
            let (trust, skew) = (self.node.trust().adopted(), self.node.host_skew());
            let record = NodeRecord {
                trust,
                skew,
                last_journal: disk.last_journal.load(Relaxed),
                ..NodeRecord::clone(&self.record)
            };
            if saved.as_ref() != Some(&record) {
                // A full disk takes the record later.
                let written = record
                    .write(&disk.path)
                    .inspect_err(|e| debug!("cannot save the node's record: {e}"));
                saved = written.ok().map(|()| record);
            }
            self.log.stopped.wait_for(RETRY);
        }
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

    /// Counts the keys of the table, and those that the tail may add. Their writes may have been acknowledged.
    pub fn own_keys(&self) -> usize {
        let (table, tail) = (&self.local().table, self.log.end().tail);
        let named = tail.iter().flat_map(|frame| frame.keys());
        let new = named.filter(|key| !is_record(key.bytes) && table.version(*key).is_none());
        BTreeSet::from_iter(new.map(|key| key.bytes)).len() + table.keys()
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

    /// Counts the keys of each database. If a holder does not answer, it asks again in the next epoch.
    pub fn count_keys(&self, deadline: Instant) -> Result<[Count; DATABASES], StoreError> {
        let local = self.local();
        loop {
            local.check_serving()?;
            local.wait_until_applied(local.read().arrived, deadline)?;
            let epoch = local
                .epoch()
                .ok_or(RefusalKind::Unavailable.because("this node is joining"))?;
            let counts = self.log.holders.count((&epoch, local.applied()));
            if counts.is_ok()
                || !epoch.closed.is_empty()
                || Instant::now() > deadline
                || self.log.stopped.wait_for(RETRY)
            {
                return counts;
            }
        }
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
