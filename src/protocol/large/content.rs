//! `Content`: one version of a large value, and the ways in which a node comes by it.

use std::sync::Arc;
use std::{fmt, mem};

use super::chunk::{ChunkRequest, Source};
use super::link::{Link, new_id};
use super::patch::Patch;
use super::records::{Damaged, Records};
use super::tree::Tree;
use crate::sys::drop_in_background;

pub(crate) struct Content {
    pub link: Link,
    pub(super) tree: Tree,
    pub(super) presence: Presence,
}

/// Says where the chunks of a content are.
#[derive(Clone)]
pub(super) enum Presence {
    Whole,
    Remote(Arc<dyn Source>),
    /// This node has changed a remote content, and has only the chunks that it needed for that.
    Changed(Arc<dyn Source>),
}

impl Content {
    /// Returns a content whose chunks are fetched when they are read.
    pub fn remote(link: Link, source: Arc<dyn Source>) -> Content {
        Content {
            link,
            tree: Tree::remote(&source, link.totals),
            presence: Presence::Remote(source),
        }
    }

    /// Applies a patch to its base, which must be whole.
    pub fn patched(base: Option<&Content>, patch: &Patch) -> Result<Content, Damaged> {
        if base.map(|base| base.link) != patch.base {
            return Err(Damaged);
        }
        let tree = base.map(|base| base.tree.clone()).unwrap_or_default();
        Ok(Content {
            link: patch.result,
            tree: patch.apply(tree)?,
            presence: Presence::Whole,
        })
    }

    pub fn with_new_id(mut self) -> Content {
        self.link.id = new_id();
        self
    }

    /// Returns true if all chunks are in this process, so that no read blocks or fails.
    pub fn is_whole(&self) -> bool {
        matches!(self.presence, Presence::Whole)
    }

    /// Returns true if another node has exactly this content.
    pub fn is_unchanged_remote(&self) -> bool {
        matches!(self.presence, Presence::Remote(_))
    }

    /// Returns true if a remote chunk could not be fetched.
    pub fn is_lost(&self) -> bool {
        match &self.presence {
            Presence::Whole => false,
            Presence::Remote(source) | Presence::Changed(source) => source.has_failed(),
        }
    }

    /// Returns about how much memory dropping this reference would free.
    pub fn unshared_bytes(self: &Arc<Self>) -> usize {
        if Arc::strong_count(self) > 1 {
            return 0;
        }
        self.tree.unshared_bytes()
    }

    /// Returns a run of the records from `first` on. It has at most `max_bytes`, unless one leaf has more.
    pub fn piece(&self, first: usize, max_bytes: usize) -> Result<Vec<u8>, Damaged> {
        match &self.presence {
            // The tree would keep all that passes through it.
            Presence::Remote(source) => source.piece(first, max_bytes).ok_or(Damaged),
            Presence::Whole | Presence::Changed(_) => self.tree.run_from(first, max_bytes),
        }
    }

    /// Returns the piece that begins at `next`, and moves `next` behind it. Returns None after the last piece. The
    /// content must be whole.
    pub fn next_piece(&self, next: &mut usize, max_bytes: usize) -> Option<Vec<u8>> {
        let piece = self.piece(*next, max_bytes).expect("the content is whole");
        *next += Records(&piece).count();
        (!piece.is_empty()).then_some(piece)
    }

    /// Returns the reply for [`Source::chunk`].
    pub fn chunk(&self, request: ChunkRequest) -> Result<Vec<u8>, Damaged> {
        self.tree.describe(request)
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        // The last owner may hold a lock of the table.
        if self.is_whole() && self.tree.is_slow_to_drop() {
            drop_in_background(mem::take(&mut self.tree));
        }
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.link.fmt(f)
    }
}

/// A content whose pieces are arriving.
pub(crate) struct Assembly {
    pub link: Link,
    tree: Tree,
}

impl Assembly {
    pub fn new(link: Link) -> Assembly {
        let tree = Tree::default();
        Assembly { link, tree }
    }

    /// Returns the position at which the next piece begins, or None if no record is missing.
    pub fn next(&self) -> Option<usize> {
        (self.tree.len() < self.link.totals.records).then_some(self.tree.len())
    }

    /// Adds the next piece. Fails if it is empty, or if the content becomes longer than its link says.
    pub fn add(&mut self, piece: &[u8]) -> Result<(), Damaged> {
        self.tree.splice(self.tree.len()..self.tree.len(), piece)?;
        let (own, all) = (self.tree.totals(), self.link.totals);
        let is_sound = !piece.is_empty() && own.records <= all.records && own.bytes <= all.bytes;
        is_sound.then_some(()).ok_or(Damaged)
    }

    /// Returns the content, unless it differs from what its link describes.
    pub fn finish(self) -> Result<Content, Damaged> {
        if self.tree.totals() != self.link.totals {
            return Err(Damaged);
        }
        Ok(Content {
            link: self.link,
            tree: self.tree,
            presence: Presence::Whole,
        })
    }

    /// Goes on to the result of a patch, once all pieces have been added. Unlike [`Content::patched`], it changes the
    /// branches in place.
    pub fn patch(self, patch: &Patch) -> Result<Assembly, Damaged> {
        if patch.base != Some(self.link) {
            return Err(Damaged);
        }
        Ok(Assembly {
            link: patch.result,
            tree: patch.apply(self.tree)?,
        })
    }
}
