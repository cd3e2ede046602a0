//! `LargeString`: a string in the records of a [large value](crate::protocol::large). Each record is a block of 256
//! bytes, except that the last may be shorter.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use crate::protocol::large::{Content, Damaged, Draft};
use crate::protocol::versions::Value;

const BLOCK: usize = 256;

/// Cloning takes constant time.
#[derive(Clone)]
pub(crate) struct LargeString {
    pub(super) draft: Draft,
    /// The string in one piece, once a command has needed that.
    whole: OnceLock<Value>,
}

impl LargeString {
    pub(super) fn open(content: &Arc<Content>) -> LargeString {
        LargeString::of(Draft::of(content.clone()))
    }

    pub fn build(string: &[u8]) -> LargeString {
        LargeString::of(Draft::build(|put| {
            string.chunks(BLOCK).for_each(|block| put(&[block]))
        }))
    }

    fn of(draft: Draft) -> LargeString {
        let whole = OnceLock::new();
        LargeString { draft, whole }
    }

    pub fn len(&self) -> usize {
        self.draft.tree().totals().bytes
    }

    /// Returns the bytes of the patch so far.
    pub fn patch_len(&self) -> usize {
        self.draft.patch_len()
    }

    /// Copies a range that lies within the string.
    pub fn read(&self, range: Range<usize>) -> Result<Vec<u8>, Damaged> {
        let (first, mut bytes) = (range.start / BLOCK, Vec::with_capacity(range.len()));
        let mut skipped = range.start % BLOCK;
        for block in self.draft.tree().records(first..range.end.div_ceil(BLOCK)) {
            let rest = block?.get(std::mem::take(&mut skipped)..).ok_or(Damaged)?;
            bytes.extend_from_slice(&rest[..rest.len().min(range.len() - bytes.len())]);
        }
        (bytes.len() == range.len()).then_some(bytes).ok_or(Damaged)
    }

    pub fn whole(&self) -> Result<&Value, Damaged> {
        if let Some(whole) = self.whole.get() {
            return Ok(whole);
        }
        let whole = Value::of(&[], &self.read(0..self.len())?);
        Ok(self.whole.get_or_init(|| whole))
    }

    /// Writes `part` at `offset`, and fills any gap with zeros.
    pub fn overwrite(&mut self, offset: usize, part: &[u8]) -> Result<(), Damaged> {
        let (length, end) = (self.len(), offset + part.len());
        self.whole.take();
        for number in offset.min(length) / BLOCK..end.div_ceil(BLOCK) {
            let (start, count) = (number * BLOCK, self.draft.tree().len());
            let mut block = Vec::with_capacity(BLOCK);
            if number < count {
                block.extend_from_slice(self.draft.tree().get(number)?);
            }
            block.resize(BLOCK.min(length.max(end) - start), 0);
            let (from, to) = (offset.max(start), end.min(start + BLOCK));
            if from < to {
                block[from - start..to - start].copy_from_slice(&part[from - offset..to - offset]);
            }
            self.draft
                .put(number..count.clamp(number, number + 1), &[&block])?;
        }
        Ok(())
    }
}

impl fmt::Debug for LargeString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a string of {} bytes", self.len())
    }
}
