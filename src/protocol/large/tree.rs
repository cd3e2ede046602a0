//! `Tree`: a sequence of records in a B-tree, whose branches count the records below them.
//!
//! Cloning takes constant time, and a change copies only the chunks on its path. The methods fail only for a position
//! that does not exist, or if a remote chunk cannot be fetched.

use std::ops::Range;
use std::sync::Arc;

use super::chunk::{Body, Chunk, ChunkRequest, Head, Parts, Source, Splice, locate};
use super::records::{Damaged, Records, Totals, split_run};

#[derive(Clone, Default)]
pub(crate) struct Tree {
    root: Chunk,
    totals: Totals,
}

impl Tree {
    pub(super) fn remote(source: &Arc<dyn Source>, totals: Totals) -> Tree {
        let root = Chunk::remote(source, 0, totals.records, Head::default());
        Tree { root, totals }
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.totals.records
    }

    pub fn totals(&self) -> Totals {
        self.totals
    }

    pub fn get(&self, position: usize) -> Result<&[u8], Damaged> {
        let (run, offset) = self.leaf_at(position, &(0..0))?;
        Records(run).nth(offset).ok_or(Damaged)
    }

    pub fn records(&self, positions: Range<usize>) -> Cursor<'_> {
        Cursor {
            tree: self,
            positions,
            front: Records::default(),
            back: Vec::new(),
        }
    }

    /// Works like [`slice::partition_point`] on the records at `positions`, and also returns the record at the result,
    /// if that is at hand. `by_head` predicts `is_before` from the first bytes of a record, or returns None.
    pub fn search(
        &self,
        positions: Range<usize>,
        by_head: impl Fn(Head) -> Option<bool>,
        is_before: impl Fn(&[u8]) -> bool,
    ) -> Result<(usize, Option<&[u8]>), Damaged> {
        let (mut chunk, mut start) = (&self.root, 0);
        let run = loop {
            let children = match chunk.parts(false)? {
                Parts::Records(run) => break run,
                Parts::Chunks(children) => children,
            };
            // The wanted child is the last one that begins before the result. `start` is where `low` begins.
            let (mut low, mut high) = (0, children.len());
            while high - low > 1 {
                let middle = low.midpoint(high);
                let skipped = children[low..middle].iter().map(|child| child.count);
                let first = start + skipped.sum::<usize>();
                let begins_before = match by_head(children[middle].head) {
                    _ if !positions.contains(&first) => first < positions.end,
                    Some(is_before) => is_before,
                    None => is_before(self.get(first)?),
                };
                if begins_before {
                    (low, start) = (middle, first);
                } else {
                    high = middle;
                }
            }
            chunk = &children[low];
        };
        for record in Records(run).take(positions.end.saturating_sub(start)) {
            if start >= positions.start && !is_before(record) {
                return Ok((start, Some(record)));
            }
            start += 1;
        }
        Ok((start.max(positions.start), None))
    }

    /// Replaces the records at `positions` by those of a run. After a failure, some of them may have been replaced.
    pub(super) fn splice(&mut self, positions: Range<usize>, run: &[u8]) -> Result<(), Damaged> {
        if positions.end > self.len() {
            return Err(Damaged);
        }
        let (mut position, mut added) = (positions.start, Totals::of(run)?);
        let mut splice = Splice {
            max_removed: positions.len(),
            inserted: run,
            inserted_count: added.records,
            removed: Totals::default(),
        };
        while splice.max_removed + splice.inserted_count > 0 {
            let mut overflow = self.root.splice(position, &mut splice)?;
            if !overflow.is_empty() {
                overflow.insert(0, std::mem::take(&mut self.root));
                self.root = Chunk::root_of(overflow);
            }
            while let Body::Branch(children) = &self.root.body
                && let [only] = &children[..]
            {
                self.root = only.clone();
            }
            self.totals.remove(splice.removed);
            self.totals.add(added);
            position += added.records;
            splice.max_removed -= splice.removed.records;
            (splice.inserted, splice.inserted_count, added) = (&[], 0, Totals::default());
        }
        Ok(())
    }

    /// Returns a run of the records from `first` on. It ends with a leaf, and has at most `max_bytes` unless it has
    /// only one leaf.
    pub(super) fn run_from(&self, mut first: usize, max_bytes: usize) -> Result<Vec<u8>, Damaged> {
        let mut run = Vec::with_capacity(max_bytes.min(self.totals.bytes + self.len()));
        while first < self.len() {
            let (leaf, offset) = self.leaf_at(first, &(first..self.len()))?;
            let (_, rest) = split_run(leaf, offset);
            if !run.is_empty() && run.len() + rest.len() > max_bytes {
                break;
            }
            run.extend_from_slice(rest);
            first += Records(rest).count();
        }
        Ok(run)
    }

    /// Returns the reply to another node's request for a chunk.
    pub(super) fn describe(&self, request: ChunkRequest) -> Result<Vec<u8>, Damaged> {
        let (mut chunk, mut first) = (&self.root, request.first);
        // A branch with one child has the same records as that child, and is skipped.
        while let Parts::Chunks(children) = chunk.parts(false)? {
            let (index, offset) = locate(children, first);
            if children[index].count < request.count {
                break;
            }
            (chunk, first) = (&children[index], offset);
        }
        if (first, chunk.count) != (0, request.count) {
            return Err(Damaged);
        }
        chunk.describe(request.wants_all)
    }

    pub(super) fn unshared_bytes(&self) -> usize {
        self.root.unshared_bytes()
    }

    /// Returns true if dropping this tree would free thousands of chunks, as far as a few samples show.
    pub(super) fn is_slow_to_drop(&self) -> bool {
        let mut samples = (1..16).map(|nth| self.len() / 16 * nth);
        self.totals.bytes > 4 << 20 && samples.any(|position| self.root.owns_leaf_at(position))
    }

    /// Returns the leaf that holds a position, and the position within that leaf. The caller will read `wanted`.
    fn leaf_at(&self, position: usize, wanted: &Range<usize>) -> Result<(&[u8], usize), Damaged> {
        if position >= self.len() {
            return Err(Damaged);
        }
        let (mut chunk, mut offset) = (&self.root, position);
        loop {
            let start = position - offset;
            match chunk.parts(wanted.start <= start && start + chunk.count <= wanted.end)? {
                Parts::Records(run) => return Ok((run, offset)),
                Parts::Chunks(children) => {
                    let (index, within) = locate(children, offset);
                    (chunk, offset) = (&children[index], within);
                }
            }
        }
    }
}

/// Yields consecutive records from either end, and searches for each leaf only once.
pub(crate) struct Cursor<'a> {
    tree: &'a Tree,
    positions: Range<usize>,
    /// The rest of the leaf at the front, and the earlier records of the leaf at the back.
    front: Records<'a>,
    back: Vec<&'a [u8]>,
}

impl<'a> Iterator for Cursor<'a> {
    type Item = Result<&'a [u8], Damaged>;

    fn next(&mut self) -> Option<Self::Item> {
        let position = self.positions.next()?;
        if self.front.0.is_empty()
            && let Ok((leaf, offset)) = self.tree.leaf_at(position, &(position..self.positions.end))
        {
            self.front = Records(split_run(leaf, offset).1);
        }
        Some(self.front.next().ok_or(Damaged))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.positions.size_hint()
    }
}

impl DoubleEndedIterator for Cursor<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let position = self.positions.next_back()?;
        if self.back.is_empty()
            && let Ok((leaf, offset)) = self
                .tree
                .leaf_at(position, &(self.positions.start..position + 1))
        {
            self.back.extend(Records(leaf).take(offset + 1));
        }
        Some(self.back.pop().ok_or(Damaged))
    }
}

impl ExactSizeIterator for Cursor<'_> {}
