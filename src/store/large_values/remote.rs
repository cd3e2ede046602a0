//! `RemoteContent`: reads the chunks and pieces of one content at the node that has it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use log::debug;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::TStoreSyncClient;
use crate::protocol::large::{ChunkRequest, ContentId, Source};
use crate::protocol::placement::Key;
use crate::store::cluster::peers::Peers;

pub(super) struct RemoteContent {
    peers: Arc<Peers>,
    holder: Location,
    key: Vec<u8>,
    id: ContentId,
    has_failed: AtomicBool,
}

impl RemoteContent {
    pub fn new(peers: &Arc<Peers>, holder: &Location, key: &[u8], id: ContentId) -> RemoteContent {
        RemoteContent {
            peers: peers.clone(),
            holder: holder.clone(),
            key: key.into(),
            id,
            has_failed: AtomicBool::new(false),
        }
    }

    /// Makes a call, unless one has failed. A command would otherwise wait for a timeout at each item.
    fn read(&self, call: impl FnOnce() -> Result<Vec<u8>, Error>) -> Option<Vec<u8>> {
        if self.has_failed() {
            return None;
        }
        let failed = |error: &Error| {
            debug!(
                "cannot read the large value of {}: {error}",
                Key::new(&self.key)
            );
            self.fail();
        };
        call().inspect_err(failed).ok()
    }
}

impl Source for RemoteContent {
    fn chunk(
        &self,
        ChunkRequest {
            first,
            count,
            wants_all,
        }: ChunkRequest,
    ) -> Option<Vec<u8>> {
        self.read(|| {
            self.peers.ask(&self.holder, |holder| {
                holder.read_chunk(
                    self.key.clone(),
                    self.id.into(),
                    first as i32,
                    count as i32,
                    wants_all,
                )
            })
        })
    }

    fn piece(&self, first: usize, max_bytes: usize) -> Option<Vec<u8>> {
        self.read(|| {
            self.peers.pull_from(&self.holder, |holder| {
                holder.read_piece(
                    self.key.clone(),
                    self.id.into(),
                    first as i32,
                    max_bytes as i32,
                )
            })
        })
    }

    fn fail(&self) {
        self.has_failed.store(true, Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }
}
