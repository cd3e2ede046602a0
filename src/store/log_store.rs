//! `LogStore`: assembles the parts of a node whose store runs on the log.

use std::path::Path;
use std::sync::Arc;

use super::keys::{self, Keys};
use super::local::{Disk, Local, Recovered};
use super::log::Log;
use super::table::Table;
use super::work_memory::WorkMemory;
use crate::base::error::Error;
use crate::node::Node;
use crate::protocol::limits::{MAX_COLLECTION, StoreLimits};

/// Cloning is cheap, and all clones share one store.
#[derive(Clone)]
pub(crate) struct LogStore {
    pub node: Node,
    pub log: Arc<Log>,
    pub keys: Keys,
    /// The size up to which a collection may grow.
    pub max_collection: usize,
    pub work_memory: Arc<WorkMemory>,
}

impl LogStore {
    /// Creates the store of a node that is one of `size` members. Blocks while it reads the data directory.
    ///
    /// # Errors
    /// Fails if the directory cannot be opened.
    pub fn open(
        node: Node,
        size: usize,
        (limits, max_collection): (StoreLimits, usize),
        directory: Option<&Path>,
    ) -> Result<LogStore, Error> {
        let (table, mut disk, mut recovered) = (Table::default(), None, Recovered::default());
        if let Some(path) = directory {
            let opened;
            (opened, recovered) = Disk::open(path, &table)?;
            disk = Some(opened);
        }
        let work_memory = Arc::new(WorkMemory::beside(limits.memory));
        let local = Local::new(node.clone(), limits, table, recovered.committed);
        let log = Log::new(node.clone(), size, local, (disk, recovered), keys::run);
        Ok(LogStore {
            node,
            keys: Keys(log.clone()),
            log,
            max_collection: max_collection.min(MAX_COLLECTION),
            work_memory,
        })
    }

    /// Starts the threads. The node must have joined the ring.
    pub fn start(&self) {
        self.log.start();
        self.log.start_job("expiry", keys::sweep);
    }

    pub fn local(&self) -> &Local {
        &self.log.local
    }
}
