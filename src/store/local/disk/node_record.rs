//! `NodeRecord`: the file `node`, which has what a restart needs besides keys and votes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::auth::TrustList;
use crate::base::error::Error;
use crate::store::durable::node_file::{trust_json, trust_list};
use crate::store::durable::provenance::Provenance;
use crate::store::state_file::StateFile;

const FILE: StateFile = StateFile {
    name: "node",
    format: 1,
    remedy: "delete this file, unless the directory is a copy",
};

#[derive(Clone, Default, PartialEq)]
pub(crate) struct NodeRecord {
    pub provenance: Option<Provenance>,
    /// The trusted networks that the node has adopted. Their origin may not return after a power cut.
    pub trust: Option<Arc<TrustList>>,
    /// How far the host's clock was ahead of the cluster time, in milliseconds.
    pub skew: i64,
    /// The era and the epoch in which the directory was taken out of its cluster, if it was.
    pub restored_in: Option<(u64, u64)>,
    /// A journal that has existed. Nothing else would show that the last one is missing.
    pub last_journal: u64,
}

impl NodeRecord {
    /// Returns true if `directory` has a record, and so belongs to the log.
    pub fn is_in(directory: &Path) -> bool {
        directory.join(FILE.name).exists()
    }

    pub fn read(directory: &Path) -> Result<NodeRecord, Error> {
        let parse = |body: &[u8]| {
            let record: Value = serde_json::from_slice(body).ok()?;
            Some(NodeRecord {
                provenance: Provenance::from_json(&record["provenance"]),
                trust: trust_list(&record["trust"]).map(Arc::new),
                skew: record["skew"].as_i64()?,
                last_journal: record["last_journal"].as_u64()?,
                restored_in: serde_json::from_value(record["restored_in"].clone()).ok()?,
            })
        };
        Ok(FILE.read_body(directory, parse)?.unwrap_or_default())
    }

    /// Blocks for two syncs.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        let record = json!({
            "provenance": self.provenance.as_ref().map(Provenance::to_json),
            "trust": self.trust.as_deref().map(trust_json),
            "skew": self.skew,
            "last_journal": self.last_journal,
            "restored_in": self.restored_in,
        });
        FILE.write_body(directory, record.to_string().as_bytes(), || ())
    }
}
