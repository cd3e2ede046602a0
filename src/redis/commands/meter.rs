//! `Meter`: makes a command on a collection pay for its work before it does that work.
//!
//! A short command can ask for a reply of any size. If the thread cannot afford the time or the memory, the command
//! stops without any change, and runs again on a worker or after a wait.

use crate::protocol::collections::{Collection, Item};
use crate::redis::wire::reply::{MAX_WORKING_BYTES, Outcome, Reply, TOO_MUCH_DATA};

/// The bytes that any command may spend without asking.
const FREE: usize = 4096;

/// Taking an item out of an index takes about as long as computing this many bytes.
const UNINDEXING: usize = 512;

/// The most that a removal pays. That is enough to move it to a worker, and no collection is too large to shrink.
const MAX_REMOVAL: usize = 2 * 1024 * 1024;

pub(crate) struct Meter<'a> {
    /// The bytes that the command has built or searched.
    pub spent: usize,
    allowed: usize,
    /// Returns true if the command may spend this many bytes in total.
    allow: &'a mut dyn FnMut(usize) -> bool,
}

impl<'a> Meter<'a> {
    pub fn new(allow: &'a mut dyn FnMut(usize) -> bool) -> Meter<'a> {
        Meter {
            spent: 0,
            allowed: FREE,
            allow,
        }
    }

    pub fn spend(&mut self, bytes: usize) -> Result<(), Reply> {
        let total = self.spent.saturating_add(bytes);
        if total > self.allowed {
            // The extra eighth saves a request for each item.
            let wanted = total.saturating_add(total / 8);
            if total > MAX_WORKING_BYTES || !(self.allow)(wanted) {
                return Err(TOO_MUCH_DATA);
            }
            self.allowed = wanted.min(MAX_WORKING_BYTES);
        }
        self.spent = total;
        Ok(())
    }

    /// Pays for removing `count` items that the command does not read. A flat collection has been paid for as a whole.
    pub fn removal(&mut self, collection: &Collection<'_>, count: usize) -> Result<(), Reply> {
        if collection.patch_len().is_none() {
            return Ok(());
        }
        let mut each = collection.encoded_len() / collection.len().max(1);
        if collection.kind().has_index() {
            each += UNINDEXING;
        }
        self.work(count.saturating_mul(each))
    }

    /// Pays for a removal that takes as long as computing this many bytes, but needs little memory.
    pub fn work(&mut self, bytes: usize) -> Result<(), Reply> {
        self.spend(bytes.min(MAX_REMOVAL))
    }

    pub fn copy(&mut self, bytes: &[u8]) -> Outcome {
        // The allocator rounds up, which matters for short items.
        self.spend(bytes.len().next_multiple_of(32))?;
        Ok(Reply::Bytes(bytes.to_vec()))
    }

    pub fn collect<I: ExactSizeIterator, T>(
        &mut self,
        inputs: I,
        mut build: impl FnMut(&mut Self, I::Item) -> Result<T, Reply>,
    ) -> Result<Vec<T>, Reply> {
        self.spend(inputs.len().saturating_mul(size_of::<T>()))?;
        let mut built = Vec::with_capacity(inputs.len());
        for input in inputs {
            built.push(build(self, input)?);
        }
        Ok(built)
    }

    pub fn names<'i>(
        &mut self,
        items: impl ExactSizeIterator<Item = Item<'i>>,
    ) -> Result<Vec<Reply>, Reply> {
        self.collect(items, |meter, item| meter.copy(item.name))
    }
}
