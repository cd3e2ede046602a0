//! `Vetting`: removes the values that a peer has deleted while this node was away, and whose tombstones are gone.
//!
//! [`lineage`](crate::store::lineage) says which values a witness must have had. This node sends it their keys in
//! pages, and the witness replies which of them it lacks.

use std::cell::Cell;
use std::sync::Arc;

use log::{debug, info, warn};

use crate::base::error::Error;
use crate::base::plural::counted;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::wire::refused;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::durable::row::RowWrite;
use crate::store::lineage::{Absence, TermId, Testimony};
use crate::store::storage::Storage;
use crate::store::table::{Cursor, Listed, Row, STRIPES};

/// The size of the keys in one call, in bytes. Each key also counts with `KEY_OVERHEAD`.
const PAGE_BYTES: usize = 128 << 10;
const KEY_OVERHEAD: usize = 32;

/// Both sides of the call `vet`. Threads share one instance.
pub(crate) struct Vetting {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
}

impl Vetting {
    pub fn new(view: &Arc<View>, peers: &Arc<Peers>, storage: &Arc<Storage>) -> Vetting {
        Vetting {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
        }
    }

    /// Vets this node's values against the next witness. Returns false if there is none.
    pub fn step(&self) -> bool {
        let rebalance = self.view.rebalance();
        let facts = rebalance.facts();
        let Some((status, theirs)) = facts.next_witness() else {
            return false;
        };
        let (witness, theirs) = (status.sender.clone(), theirs.clone());
        let own = rebalance.record.lineage.clone();
        let met_at = rebalance.term_began_at;
        drop(rebalance);
        if let Some(testimony) = Testimony::new(&own, &theirs, met_at)
            && let Err(e) = self.vet_all(&witness, &testimony)
        {
            debug!("could not compare keys with {} yet: {e}", witness.location);
            self.view.pause();
            return true;
        }
        self.view.rebalance().on_vetted(witness);
        true
    }

    fn vet_all(&self, witness: &ProcessId, testimony: &Testimony) -> Result<(), Error> {
        let (mut removed, unseen) = (0, Cell::new(0_usize));
        let select = |row: &Row<'_>| {
            if row.is_tombstone {
                return None;
            }
            let absence = testimony.absence_of(row.key(), row.version);
            unseen.set(unseen.get() + usize::from(absence == Absence::Unseen));
            (absence == Absence::Deleted).then_some(row.key().bytes.len() + KEY_OVERHEAD)
        };
        let mut next = Some(Cursor::default());
        while let Some(cursor) = next {
            let page = self
                .storage
                .table
                .page_by(&cursor, PAGE_BYTES, STRIPES, |_| true, select);
            if !page.entries.is_empty() {
                removed += self.vet_page(witness, testimony, &page.entries)?;
            }
            next = page.next;
        }
        let peer = &witness.location;
        if removed > 0 {
            info!(
                "removed {} that {peer} has deleted meanwhile",
                counted(removed, "key")
            );
        }
        if unseen.get() > 0 {
            warn!(
                "merging {} that {peer} has not seen. It has dropped tombstones meanwhile, so if clients deleted \
                 such a key on its side, the key comes back",
                counted(unseen.get(), "value")
            );
        }
        Ok(())
    }

    /// Removes the `values` that the witness lacks, and returns their number.
    fn vet_page(
        &self,
        witness: &ProcessId,
        testimony: &Testimony,
        values: &[(Vec<u8>, Listed)],
    ) -> Result<usize, Error> {
        let encode = |(key, value): &(Vec<u8>, Listed)| {
            wire::KeyValue::new(key.clone(), None, value.version, None)
        };
        let lacking = self.peers.pull(witness, |peer| {
            peer.vet(
                witness.generation,
                testimony.base.into(),
                values.iter().map(encode).collect(),
            )
        })?;
        let mut removals = Vec::new();
        for (key, value) in lacking
            .iter()
            .filter_map(|index| values.get(*index as usize))
        {
            let key = Key::new(key);
            assert_eq!(
                testimony.absence_of(key, value.version),
                Absence::Deleted,
                "a value may be removed only if the witness has seen it"
            );
            if self.storage.table.remove(key, value.version) {
                removals.push(RowWrite::remove(key));
            }
        }
        let count = removals.len();
        self.storage.disk().append(removals);
        Ok(count)
    }

    /// Answers as a witness. Returns the positions of the `values` that this node has deleted, if it ever had them.
    pub fn testify(
        &self,
        generation: i64,
        base: TermId,
        values: &[wire::KeyValue],
    ) -> thrift::Result<Vec<i32>> {
        let mut lacking = Vec::new();
        for (index, value) in values.iter().enumerate() {
            let key = Key::new(value.key.as_deref().unwrap_or_default());
            if self.storage.lacks(key, value.version.unwrap_or(0)) {
                lacking.push(index as i32);
            }
        }
        // This comes last, because the node drops the keys of a base once it has moved on.
        let rebalance = self.view.rebalance();
        if rebalance.me().generation != generation
            || rebalance.record.lineage.base_term() != Some(base)
        {
            return Err(refused("this node holds the keys of another placement now"));
        }
        Ok(lacking)
    }
}
