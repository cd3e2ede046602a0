//! `Draft`: a content that is being changed or built.

use std::ops::Range;
use std::sync::Arc;

use super::attachment::Attachment;
use super::content::{Content, Presence};
use super::link::{Link, new_id};
use super::patch::{Patch, apply_splices, put_splice};
use super::records::{Damaged, put_record};
use super::sizes::sizes;
use super::tree::Tree;

/// Cloning takes constant time, because each script and transaction keeps a clone for a rollback.
#[derive(Clone)]
pub(crate) struct Draft {
    base: Option<Arc<Content>>,
    tree: Tree,
    /// Each record is one splice of the patch from the base.
    splices: Tree,
}

impl Draft {
    pub fn of(base: Arc<Content>) -> Draft {
        Draft {
            tree: base.tree.clone(),
            base: Some(base),
            splices: Tree::default(),
        }
    }

    /// Returns a draft without a base. `fill` passes the parts of each record to the function that it gets.
    pub fn build(fill: impl FnOnce(&mut dyn FnMut(&[&[u8]]))) -> Draft {
        let (mut tree, mut run) = (Tree::default(), Vec::new());
        let mut append = |run: &[u8]| {
            let end = tree.len();
            tree.splice(end..end, run).expect("the tree is local");
        };
        fill(&mut |parts| {
            put_record(parts, &mut run);
            if run.len() >= sizes().piece {
                append(&run);
                run.clear();
            }
        });
        append(&run);
        Draft {
            base: None,
            tree,
            splices: Tree::default(),
        }
    }

    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Lets go of the changed chunks, so that a draft which shares them can go on changing them in place. This one must
    /// not be used until it is [rebuilt](Draft::rebuild). Its base must be whole.
    pub fn release(&mut self) {
        if let Some(base) = &self.base {
            self.tree = base.tree.clone();
        }
    }

    /// Makes the changes again after [`release`](Draft::release).
    pub fn rebuild(&mut self) {
        if self.base.is_some() {
            for splice in self.splices.records(0..self.splices.len()) {
                let applied = splice.and_then(|splice| apply_splices(splice, &mut self.tree));
                applied.expect("each splice has been applied before");
            }
        }
    }

    /// Returns the bytes of the patch so far.
    pub fn patch_len(&self) -> usize {
        self.splices.totals().bytes
    }

    pub fn remove(&mut self, positions: Range<usize>) -> Result<(), Damaged> {
        self.splice(positions, &[])
    }

    /// Replaces the records at `positions`, if there are any, by one record that consists of these parts.
    pub fn put(&mut self, positions: Range<usize>, parts: &[&[u8]]) -> Result<(), Damaged> {
        let mut run = Vec::with_capacity(parts.iter().map(|part| part.len() + 4).sum());
        put_record(parts, &mut run);
        self.splice(positions, &run)
    }

    fn splice(&mut self, positions: Range<usize>, run: &[u8]) -> Result<(), Damaged> {
        let (mut numbers, mut record) =
            (Vec::with_capacity(16), Vec::with_capacity(run.len() + 20));
        put_splice(&positions, run.len(), &mut numbers);
        put_record(&[&numbers, run], &mut record);
        self.tree.splice(positions, run)?;
        let end = self.splices.len();
        self.splices.splice(end..end, &record)
    }

    /// Returns the link to the result, and what goes with it. A patch of more than `max_patch` bytes is left out.
    pub fn finish(&self, type_number: u8, size: usize, max_patch: usize) -> (Link, Attachment) {
        if let Some(base) = &self.base
            && self.splices.len() == 0
        {
            return (base.link, Attachment::of(base.clone()));
        }
        let link = Link {
            type_number,
            id: new_id(),
            size,
            totals: self.tree.totals(),
        };
        let presence = match self.base.as_ref().map(|base| &base.presence) {
            Some(Presence::Remote(source) | Presence::Changed(source)) => {
                Presence::Changed(source.clone())
            }
            Some(Presence::Whole) | None => Presence::Whole,
        };
        let tree = self.tree.clone();
        let attachment = Attachment {
            patch: self.patch(link, max_patch).map(Arc::new),
            base: self.base.clone(),
            ..Attachment::of(Arc::new(Content {
                link,
                tree,
                presence,
            }))
        };
        (link, attachment)
    }

    fn patch(&self, link: Link, max_len: usize) -> Option<Patch> {
        let patch = match &self.base {
            Some(base) if self.patch_len() < max_len => {
                let splices = self.splices.records(0..self.splices.len());
                Patch::new(link, Some(base.link), splices.flatten())
            }
            None if link.totals.bytes < max_len => {
                let (run, mut numbers) = (self.tree.run_from(0, usize::MAX).ok()?, Vec::new());
                put_splice(&(0..0), run.len(), &mut numbers);
                Patch::new(link, None, [&numbers[..], &run])
            }
            _ => return None,
        };
        (patch.bytes().len() <= max_len).then_some(patch)
    }
}
