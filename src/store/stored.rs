//! `Stored`: what a node finds in its data directory when it starts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use log::info;

use super::consensus::PromiseFile;
use super::directory_claim::{DirectoryClaim, Former};
use super::durable::engine::SyncMode;
use super::durable::provenance::{Origin, Provenance};
use super::local::{Checkpoint, Disk, NodeRecord};
use super::table::Table;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::node::Node;
use crate::sys::{Instant, random_bits};

/// The default describes a node without a directory.
#[derive(Default)]
pub(crate) struct Stored {
    pub(super) table: Table,
    pub(super) end: Checkpoint,
    pub(super) record: NodeRecord,
    pub(super) files: Option<(Disk, PromiseFile)>,
    path: PathBuf,
}

impl Stored {
    /// Reads a data directory, or creates it. Blocks.
    ///
    /// # Errors
    /// Fails if the directory is in use, holds other files, or is damaged.
    pub fn open(path: &Path, sync: SyncMode) -> Result<Stored, Error> {
        let (table, began) = (Table::default(), Instant::now());
        let record = NodeRecord::read(path)?;
        let (disk, end) = Disk::open(path, sync, &table, record.last_journal)?;
        let files = Some((disk, PromiseFile::open(path)?));
        let mut stored = Stored {
            table,
            end,
            record,
            files,
            path: path.into(),
        };
        if stored.was_detached() {
            stored.end.standing.epoch = None;
        }
        if let Some(network) = stored.network() {
            let (keys, took) = (
                counted(stored.table.keys(), "key"),
                began.elapsed().as_secs_f64(),
            );
            info!(
                "loaded {keys} of the cluster {network} from {} in {took:.2} s",
                path.display()
            );
        }
        Ok(stored)
    }

    /// Returns true if a node on the log has used this directory.
    pub fn is_in(path: &Path) -> bool {
        NodeRecord::is_in(path)
    }

    /// Returns the name of the node's cluster, if it has been in one.
    pub fn network(&self) -> Option<&str> {
        let (network, configuration) = self.files.as_ref()?.1.cluster()?;
        (!configuration.is_dormant()).then_some(network)
    }

    /// Returns true if the directory has been in a store, but lacks the file that names its members.
    pub fn has_lost_votes(&self) -> bool {
        self.network().is_none() && self.end.standing.epoch.is_some()
    }

    /// Lets a new store begin with this table.
    pub fn detach(&mut self) {
        self.end.standing.epoch = None;
        self.files
            .iter_mut()
            .for_each(|(_, promises)| promises.forget());
    }

    /// Returns true if a crash has come between the vote for such a store and its first epoch.
    fn was_detached(&self) -> bool {
        let cluster = self
            .files
            .as_ref()
            .and_then(|(_, promises)| promises.cluster());
        let first = cluster
            .and_then(|(_, it)| it.layout.as_ref())
            .filter(|it| it.shares[0].needs.is_none());
        first
            .zip(self.end.standing.epoch)
            .is_some_and(|(first, (own, _))| first.identity != own)
    }

    pub fn origin(&self) -> Origin {
        let cluster = self
            .files
            .as_ref()
            .and_then(|(_, promises)| promises.cluster());
        if cluster.is_some_and(|(_, it)| Some((it.id.era, it.id.epoch)) == self.record.restored_in)
        {
            return Origin::OtherCluster;
        }
        self.record
            .provenance
            .as_ref()
            .map_or(Origin::Original, |it| it.origin_of(&self.path))
    }

    /// Makes the directory part of the cluster `network` for good. Returns false if it is already.
    ///
    /// # Errors
    /// Fails if the directory is empty, or if it is a copy from a cluster of that name, which it would then join.
    pub fn assign_to(&mut self, network: &str) -> Result<bool, Error> {
        let (path, origin) = (self.path.display(), self.origin());
        match self.network() {
            None => {
                return Err(Error::Data(format!(
                    "there is nothing to restore in {path}; check the path"
                )));
            }
            Some(own) if own != network => (),
            Some(_) if matches!(origin, Origin::Original | Origin::OtherCluster) => {
                return Ok(false);
            }
            Some(_) => {
                return Err(Error::Usage(format!(
                    "{path} is a copy from the cluster {network}, so --restore-as needs a different name"
                )));
            }
        }
        let (_, promises) = self.files.as_mut().expect("the directory names a cluster");
        let restored_in = promises.cluster().map(|(_, it)| (it.id.era, it.id.epoch));
        // The record goes first. With the new name alone, the node would look for its former members.
        self.record = NodeRecord {
            restored_in,
            skew: self.record.skew,
            ..NodeRecord::default()
        };
        self.record
            .write(&self.path)
            .map_err(|e| Error::Data(format!("cannot write to {path}: {e}")))?;
        promises.move_to(network)?;
        Ok(true)
    }

    /// Claims the directory for `node`, if there is one. The record then names that node.
    pub(super) fn claim(&mut self, node: &Node) -> Option<DirectoryClaim> {
        let (cluster, provenance) = (
            self.files.as_ref()?.1.cluster(),
            self.record.provenance.as_ref(),
        );
        let members = cluster
            .iter()
            .flat_map(|(_, configuration)| configuration.known());
        let former = Former {
            network: self.network().unwrap_or_default().into(),
            origin: self.origin(),
            address: provenance.map(|it| it.address.clone()),
            members: members
                .map(|it| it.node.location.clone())
                .collect::<BTreeSet<Location>>(),
        };
        let id = provenance.map_or_else(|| random_bits() as u64, |it| it.node);
        self.record.provenance = Some(Provenance::new(id, node.location().clone(), &self.path));
        Some(DirectoryClaim::of(id, &self.path, former))
    }
}
