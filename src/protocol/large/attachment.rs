//! `Attachment`: what a value has besides its bytes, if those are a link or an intent with links.

use std::sync::Arc;

use smallvec::SmallVec;

use super::content::Content;
use super::link::Link;
use super::patch::Patch;
use crate::base::location::Location;

#[derive(Debug, Clone, Default)]
pub(crate) struct Attachment {
    /// The contents of the links, as far as this process has them. In a table, none is missing and all are whole.
    pub contents: SmallVec<Arc<Content>, 2>,
    /// The patch that leads to the value's last link. Only a value that is being written has one.
    pub patch: Option<Arc<Patch>>,
    /// Keeps the base of the patch in memory, for the replicas that lack it and for a rollback.
    pub base: Option<Arc<Content>>,
    /// The node from which a missing content can be copied. If there is a patch, that node may have only its base.
    pub holder: Option<Location>,
}

impl Attachment {
    pub fn of(content: Arc<Content>) -> Attachment {
        Attachment {
            contents: SmallVec::from([content]),
            ..Attachment::default()
        }
    }

    pub fn content(&self, link: &Link) -> Option<&Arc<Content>> {
        self.contents.iter().find(|content| content.link == *link)
    }

    pub fn patch_len(&self) -> usize {
        self.patch.as_ref().map_or(0, |patch| patch.bytes().len())
    }

    /// Returns the estimated memory of the contents. The two of an intent usually share most of their chunks.
    pub fn memory(&self) -> usize {
        let memories = self.contents.iter().map(|content| content.link.memory());
        memories.max().unwrap_or(0)
    }
}
