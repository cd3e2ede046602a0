//! `Answers`: a holder's side of the questions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde_bytes::ByteBuf;

use super::question::{Answer, KeyPage, Listing, Place, Question, Shipped, Topic};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::databases::{DATABASES, Database, is_listed};
use crate::protocol::large::{Content, ContentId};
use crate::protocol::placement::Key;
use crate::protocol::ranges::Ranges;
use crate::protocol::stripes::{Cursor, STRIPES};
use crate::protocol::versions::{Entry, Value};
use crate::store::consensus::configuration::ConfigurationId;
use crate::store::consensus::layout::Identity;
use crate::store::local::{Checkpoint, Epoch, Local};
use crate::store::table::{Count, Row, Span};
use crate::sys::{Instant, Mutex};

/// About the most bytes of an answer, unless one value has more.
pub(super) const PAGE_BYTES: usize = 256 << 10;

/// How long a holder keeps a version of a large value after the last question about it.
pub(crate) const LOAN_TIME: Duration = Duration::from_secs(30);

/// How long a question waits for this node to reach its epoch and its frame.
const PATIENCE: Duration = Duration::from_secs(5);

pub(crate) struct Answers {
    pub(super) local: Arc<Local>,
    /// The number of keys that have been sent to new replicas.
    pub sent_keys: AtomicU64,
    /// The large values that answers have named, and when each was last asked for. The lock is held only to find one.
    loans: Mutex<BTreeMap<ContentId, (Arc<Content>, Instant)>>,
    /// When a new replica last asked for rows.
    last_copy: Mutex<Option<Instant>>,
}

pub(super) fn not_held() -> StoreError {
    RefusalKind::Unavailable.because("the asked node does not hold these keys in this epoch")
}

impl Answers {
    pub fn new(local: Arc<Local>) -> Answers {
        let (loans, last_copy) = Default::default();
        Answers {
            local,
            sent_keys: AtomicU64::new(0),
            loans,
            last_copy,
        }
    }

    pub fn last_copy(&self) -> Option<Instant> {
        *self.last_copy.lock()
    }

    /// Frees the versions of large values that nobody has asked for lately.
    pub fn tick(&self) {
        let mut loans = self.loans.lock();
        loans.retain(|_, (_, used)| used.elapsed() < LOAN_TIME);
    }

    /// Answers another node. `end` returns the end of this node's log. Blocks for a few seconds at most.
    ///
    /// # Errors
    /// Fails unless this node holds all that is asked for, in the epoch of the question.
    pub fn answer(
        &self,
        question: Question,
        end: impl FnOnce() -> Checkpoint,
    ) -> Result<Answer, StoreError> {
        let deadline = Instant::now() + PATIENCE;
        let epoch = self.epoch(question.epoch, deadline)?;
        self.local.wait_until_applied(question.after, deadline)?;
        let mut end = end();
        if question
            .topic
            .ranges()
            .is_some_and(|it| !end.standing.held.covers(it))
        {
            return Err(not_held());
        }
        let answer = if let Topic::Tail(ranges) = &question.topic {
            // The rows that are asked for next must have all that the tail lacks.
            self.local.wait_until_applied(end.committed, deadline)?;
            end.tail
                .iter_mut()
                .for_each(|frame| *frame = frame.select(ranges));
            Answer::Tail(end)
        } else {
            self.read(&epoch, question.topic)?
        };
        // A later epoch may have dropped the rows while they were read.
        if epoch.is_over() {
            return Err(not_held());
        }
        Ok(answer)
    }

    fn epoch(
        &self,
        (identity, id): (Identity, ConfigurationId),
        deadline: Instant,
    ) -> Result<Arc<Epoch>, StoreError> {
        let epoch = self.local.wait_for_epoch(id, deadline);
        epoch
            .filter(|it| it.layout.identity == identity)
            .ok_or_else(not_held)
    }

    /// Answers a question about the table.
    pub(super) fn read(&self, epoch: &Epoch, topic: Topic) -> Result<Answer, StoreError> {
        let bytes = |bytes: Result<Vec<u8>, _>| {
            bytes
                .map(|it| Answer::Bytes(it.into()))
                .map_err(|_| not_held())
        };
        Ok(match topic {
            Topic::Entries(keys) => Answer::Entries(self.entries(epoch, &keys)?),
            Topic::Digests { ranges, first, end } => {
                let digests = self
                    .local
                    .table
                    .digests(first..end, |key| ranges.contains(key.point));
                let (end, buckets) = (digests.end, digests.buckets.into_iter().collect());
                Answer::Digests { end, buckets }
            }
            Topic::Rows { ranges, from } => self.rows(&ranges, from.unwrap_or_default()),
            Topic::Piece(id, first) => bytes(self.borrow(id)?.piece(first, PAGE_BYTES))?,
            Topic::Chunk(id, request) => bytes(self.borrow(id)?.chunk(request))?,
            Topic::Keys(ranges, listing) => Answer::Keys(self.keys(&ranges, &listing)),
            Topic::Counts(None) => {
                Answer::Counts(self.local.table.census(&epoch.placement, &epoch.me).into())
            }
            Topic::Counts(Some(ranges)) => Answer::Counts(self.counts(&ranges)),
            Topic::IdleTimes(keys) => Answer::IdleTimes(
                keys.iter()
                    .map(|key| self.local.table.time_since_read(Key::new(key)))
                    .collect(),
            ),
            Topic::Tail(_) => unreachable!("the log has the tail"),
        })
    }

    fn entries(&self, epoch: &Epoch, keys: &[ByteBuf]) -> Result<Vec<Option<Shipped>>, StoreError> {
        let (mut entries, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        for key in keys.iter().map(|key| Key::new(key)) {
            if !epoch.held.contains(key.point) {
                return Err(not_held());
            }
            let entry = self.local.table.peek(key).map(|it| self.ship(it));
            bytes += entry.as_ref().map_or(0, |it| it.value.len());
            if bytes > PAGE_BYTES && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn rows(&self, ranges: &Ranges, (stripe, after): Place) -> Answer {
        *self.last_copy.lock() = Some(Instant::now());
        let after = after.map(ByteBuf::into_vec);
        let (cursor, table) = (Cursor { stripe, after }, &self.local.table);
        let page = table.page(
            &cursor,
            PAGE_BYTES,
            STRIPES,
            |points| ranges.overlaps(&Ranges::of(points)),
            |key| ranges.contains(key.point),
        );
        let rows = page.entries.into_iter();
        self.sent_keys.fetch_add(rows.len() as u64, Relaxed);
        Answer::Rows {
            rows: rows
                .map(|(key, entry)| (key.into(), self.ship(entry)))
                .collect(),
            next: page.next.map(|it| (it.stripe, it.after.map(ByteBuf::from))),
            until: self.local.applying(),
        }
    }

    fn keys(&self, ranges: &Ranges, listing: &Listing) -> KeyPage {
        let (prefix, first, table) = (&listing.prefix[..], &listing.first[..], &self.local.table);
        let select = |row: &Row<'_>| {
            let key = row.key();
            (ranges.contains(key.point) && is_listed(key.bytes, prefix)).then_some(key.bytes.len())
        };
        let sizes = (listing.limit, PAGE_BYTES);
        let (entries, next) = if let Some(point) = listing.point {
            let (page, next) = table.page_from(
                Key {
                    point,
                    bytes: first,
                },
                sizes,
                select,
            );
            (page.entries, next)
        } else {
            let page = table.sorted_page(
                Span {
                    prefix,
                    first,
                    limit: None,
                },
                sizes,
                select,
            );
            (page.entries, page.next)
        };
        KeyPage {
            keys: entries
                .into_iter()
                .map(|(key, it)| (key.into(), it.expires_at))
                .collect(),
            next: next.map(ByteBuf::from),
        }
    }

    fn counts(&self, ranges: &Ranges) -> Vec<Count> {
        let mut counts = vec![Count::default(); DATABASES];
        for stripe in 0..STRIPES {
            self.local.table.each_row(stripe, |row| {
                if let Some(database) = Database::of(row.key().bytes)
                    && row.counts_as_key()
                    && ranges.contains(row.key().point)
                {
                    counts[database.number()].add(Count::of_value(row.expires_at(), 1));
                }
            });
        }
        counts
    }

    fn ship(&self, Entry { version, value }: Entry) -> Shipped {
        let value = value.expect("the table has no tombstones");
        self.lend(&value);
        Shipped {
            version,
            value: value.to_vec().into(),
            expires_at: value.expires_at(),
        }
    }

    /// Keeps the content of a large value for a while, so that its pieces can be read.
    pub fn lend(&self, value: &Value) {
        if let Some(content) = value.large() {
            let loan = (content.clone(), Instant::now());
            self.loans.lock().insert(content.link.id, loan);
        }
    }

    fn borrow(&self, id: ContentId) -> Result<Arc<Content>, StoreError> {
        let mut loans = self.loans.lock();
        let gone = || {
            RefusalKind::Unavailable.because("this node no longer has that version of the value")
        };
        let (content, used) = loans.get_mut(&id).ok_or_else(gone)?;
        *used = Instant::now();
        Ok(content.clone())
    }
}

impl Topic {
    fn ranges(&self) -> Option<&Ranges> {
        match self {
            Topic::Digests { ranges, .. } | Topic::Rows { ranges, .. } => Some(ranges),
            Topic::Tail(ranges) | Topic::Keys(ranges, _) => Some(ranges),
            Topic::Counts(ranges) => ranges.as_ref(),
            Topic::Entries(_) | Topic::Piece(..) | Topic::Chunk(..) | Topic::IdleTimes(_) => None,
        }
    }
}
