//! `Foreign`: the keys that the leader does not hold. It fetches them from their holders, and caches them.
//!
//! The leader makes no frame while it fetches, and fetches no key that its tail changes. The holder's entry is
//! therefore the latest one at any position from the leader's last applied frame on.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use foldhash::fast::RandomState;
use log::debug;
use serde_bytes::ByteBuf;

use crate::base::location::Location;
use crate::base::refusal::StoreError;
use crate::protocol::large::{Attachment, ChunkRequest, Content, ContentId, Link, Records, Source};
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::versions::{Entry, written_at};
use crate::store::holders::{Answer, Holders, LOAN_TIME, Shipped, Topic, misfit};
use crate::store::local::{Epoch, Index};
use crate::sys::Instant;

/// The cache has two generations, each of up to this many bytes and what one frame has fetched.
const GENERATION_BYTES: usize = 8 << 20;

/// About the memory of a cached entry besides its key and its value.
const OVERHEAD: usize = 128;

/// The most bytes of keys in one question.
const QUESTION_BYTES: usize = 256 << 10;

/// A holder hears of the reads of a key at most once in this many milliseconds.
const READ_NOTE_MS: i64 = 1_000;

struct Cached {
    /// None stands for a key without a value.
    entry: Option<Entry>,
    /// The cluster time at which the key was last written, or at which a read was last noted.
    used_at: i64,
}

type Generation = HashMap<KeyBytes, Cached, RandomState>;

#[derive(Default)]
struct Cache {
    young: Generation,
    old: Generation,
    young_bytes: usize,
}

impl Cache {
    fn get(&mut self, key: &[u8]) -> Option<&mut Cached> {
        if let Some(cached) = self.old.remove(key) {
            self.insert(key, cached.entry);
        }
        self.young.get_mut(key)
    }

    fn insert(&mut self, key: &[u8], entry: Option<Entry>) {
        let size = |entry: &Option<Entry>| {
            OVERHEAD + key.len() + entry.as_ref().map_or(0, Entry::value_len)
        };
        self.young_bytes += size(&entry);
        let used_at = entry.as_ref().map_or(0, |it| written_at(it.version));
        let replaced = self.young.insert(key.into(), Cached { entry, used_at });
        self.young_bytes -= replaced.map_or(0, |it| size(&it.entry));
    }
}

pub(super) struct Foreign {
    pub holders: Arc<Holders>,
    pub epoch: Arc<Epoch>,
    cache: RefCell<Cache>,
    /// The next frame tells a holder that these keys have been read. It would otherwise evict them as unused.
    pub reads: RefCell<Vec<KeyBytes>>,
    /// When the oldest large value that may still be in use was fetched.
    borrowed_at: Cell<Option<Instant>>,
    has_failed: Arc<AtomicBool>,
}

impl Foreign {
    pub fn new(holders: Arc<Holders>, epoch: Arc<Epoch>) -> Foreign {
        Foreign {
            holders,
            epoch,
            cache: RefCell::default(),
            reads: RefCell::default(),
            borrowed_at: Cell::new(None),
            has_failed: Arc::default(),
        }
    }

    /// Returns true if a holder has not answered. Nothing that has been computed since counts, and the epoch must end.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }

    /// Records a failure of a holder, and passes it on.
    pub fn fail(&self, error: StoreError) -> StoreError {
        debug!("the leader cannot read from a holder: {error}");
        self.has_failed.store(true, Relaxed);
        error
    }

    /// Returns the entry of a key after the frame `applied`. With a time, this counts as a read. It may block.
    pub fn get(&self, key: Key<'_>, applied: Index, read_at: Option<i64>) -> Option<Entry> {
        self.fetch(vec![key], applied);
        let mut cache = self.cache.borrow_mut();
        let Cached { entry, used_at } = cache.get(key.bytes)?;
        if let Some(time) =
            read_at.filter(|time| entry.is_some() && time - *used_at >= READ_NOTE_MS)
        {
            *used_at = time;
            self.reads.borrow_mut().push(key.bytes.into());
        }
        entry.clone()
    }

    /// Brings keys into the cache, with as few calls as it can.
    pub fn fetch(&self, mut keys: Vec<Key<'_>>, applied: Index) {
        keys.retain(|key| self.cache.borrow_mut().get(key.bytes).is_none());
        keys.sort_unstable();
        keys.dedup();
        let shares = &self.epoch.layout.shares;
        while !keys.is_empty() && !self.has_failed() {
            let count = |seat: &usize| {
                keys.iter()
                    .filter(|it| shares[*seat].held.contains(it.point))
                    .count()
            };
            let seat = self
                .epoch
                .seats_from_own()
                .max_by_key(count)
                .expect("there are members");
            let asked =
                Vec::from_iter(keys.extract_if(.., |key| shares[seat].held.contains(key.point)));
            assert!(
                !asked.is_empty(),
                "every range that is not closed has a holder"
            );
            if let Err(error) = self.fetch_from(self.epoch.location(seat), &asked, applied) {
                self.fail(error);
            }
        }
    }

    /// Follows a write. A key that nobody has read stays out of the cache.
    pub fn update(&self, key: &[u8], entry: &Entry) {
        let mut cache = self.cache.borrow_mut();
        if cache.get(key).is_some() {
            cache.insert(key, entry.value.is_some().then(|| entry.clone()));
        }
    }

    /// Keeps the cache within its limit. Call this between frames.
    pub fn trim(&self) {
        let cache = &mut *self.cache.borrow_mut();
        if cache.young_bytes > GENERATION_BYTES {
            (cache.old, cache.young_bytes) = (mem::take(&mut cache.young), 0);
        }
    }

    /// Returns true if a holder might soon drop a large value whose chunks are still being read.
    pub fn is_loan_due(&self) -> bool {
        self.borrowed_at
            .get()
            .is_some_and(|at| at.elapsed() > LOAN_TIME / 3)
    }

    pub fn clear(&self) {
        self.cache.take();
    }

    /// Forgets all large values. The tail must have none either.
    pub fn end_loans(&self) {
        self.clear();
        self.borrowed_at.set(None);
    }

    fn fetch_from(
        &self,
        holder: &Location,
        mut keys: &[Key<'_>],
        applied: Index,
    ) -> Result<(), StoreError> {
        while !keys.is_empty() {
            let mut bytes = 0;
            let fits = |key: &&Key<'_>| {
                bytes += key.bytes.len();
                bytes - key.bytes.len() < QUESTION_BYTES
            };
            let asked = keys
                .iter()
                .take_while(fits)
                .map(|key| ByteBuf::from(key.bytes));
            let answer = self.holders.ask(
                (&self.epoch, applied),
                holder,
                Topic::Entries(asked.collect()),
            )?;
            let Answer::Entries(entries) = answer else {
                return Err(misfit());
            };
            let answered = keys.split_off(..entries.len().max(1)).ok_or_else(misfit)?;
            for (key, shipped) in answered.iter().zip(entries) {
                let entry = shipped.map(|it| self.receive(holder, key.bytes, it));
                self.cache.borrow_mut().insert(key.bytes, entry);
            }
        }
        Ok(())
    }

    fn receive(&self, holder: &Location, key: &[u8], shipped: Shipped) -> Entry {
        let link = Link::within(&shipped.value);
        let mut entry = shipped.into_entry(key);
        if let Some(link) = link {
            self.borrowed_at
                .update(|at| at.or_else(|| Some(Instant::now())));
            let source = Arc::new(Loan {
                holders: self.holders.clone(),
                epoch: self.epoch.clone(),
                holder: holder.clone(),
                id: link.id,
                has_failed: self.has_failed.clone(),
            });
            let content = Attachment::of(Arc::new(Content::remote(link, source)));
            entry.value = entry.value.map(|value| value.with_attachment(content));
        }
        entry
    }
}

/// One version of a large value, of which a command fetches only the chunks on its path.
struct Loan {
    holders: Arc<Holders>,
    epoch: Arc<Epoch>,
    holder: Location,
    id: ContentId,
    has_failed: Arc<AtomicBool>,
}

impl Loan {
    fn ask(&self, topic: Topic) -> Option<Vec<u8>> {
        if self.has_failed() {
            return None;
        }
        let bytes = self.holders.bytes(&self.epoch, &self.holder, topic);
        bytes.inspect_err(|_| self.fail()).ok()
    }
}

impl Source for Loan {
    fn chunk(&self, request: ChunkRequest) -> Option<Vec<u8>> {
        self.ask(Topic::Chunk(self.id, request))
    }

    fn piece(&self, mut first: usize, max_bytes: usize) -> Option<Vec<u8>> {
        let mut run = Vec::new();
        while run.len() < max_bytes {
            let piece = self.ask(Topic::Piece(self.id, first))?;
            if piece.is_empty() {
                break;
            }
            first += Records(&piece).count();
            run.extend(piece);
        }
        Some(run)
    }

    fn fail(&self) {
        self.has_failed.store(true, Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }
}
