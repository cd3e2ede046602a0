//! The mover: copies the ranges that this node should hold, and drops those that it should not.
//!
//! Who holds a range changes only at a barrier. An epoch sends a range's effects to its holders and to its new replicas
//! alike, so a move needs no frames of its own: the new replica copies the range, syncs it, and reports that it holds
//! it. When all have, the next barrier lets the former holders go. Rule 7's copy of a sealed node ends in the same way.
//!
//! A node that returns is a new replica that already has most of the data. It compares digests with the holder, and
//! replaces the buckets that differ. Deletions therefore need no tombstones.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use log::{debug, info};

use super::consensus::barrier::SealedCopy;
use super::holders::{Answer, Shipped, Topic, misfit};
use super::local::{Epoch, Index};
use super::log::{Chore, Log};
use super::table::{BUCKETS, STRIPES};
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::large::{Assembly, Attachment, Link};
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::ranges::Ranges;
use crate::protocol::transactions::is_record;
use crate::protocol::types::call_deadline;
use crate::protocol::versions::Entry;

const ALL_BUCKETS: usize = STRIPES * BUCKETS;

/// The pause after a holder has not answered.
const RETRY: Duration = Duration::from_millis(100);

/// The keys that the present copy has received.
pub(crate) type Progress = AtomicUsize;

/// Does the log's chores until it stops. Tests slow a copy down with a `page_delay`.
pub(crate) fn run(log: &Log, received: &Progress, page_delay: Option<Duration>) {
    let mut tidied = None;
    while let Some((epoch, chore)) = log.next_chore(tidied) {
        let mover = Mover {
            log,
            epoch: &epoch,
            received,
            discarded: Cell::new(0),
            page_delay,
        };
        let done = match chore {
            Chore::Move(ranges) => mover.copy_while_running(&ranges),
            Chore::CopySealed(copy) => mover.copy_sealed(&copy),
            Chore::Tidy => mover.tidy().map(|()| tidied = Some(epoch.id)),
        };
        mover.report_discarded();
        match (done, received.swap(0, Relaxed)) {
            (Ok(()), 0) => (),
            (Ok(()), keys) => info!("rebalance: received {}", counted(keys, "key")),
            (Err(e), _) => {
                debug!("cannot move keys yet: {e}");
                if !epoch.is_over() {
                    log.stopped.wait_for(RETRY);
                }
            }
        }
    }
}

struct Mover<'a> {
    log: &'a Log,
    epoch: &'a Epoch,
    received: &'a Progress,
    /// The keys that this chore has dropped for good.
    discarded: Cell<usize>,
    page_delay: Option<Duration>,
}

impl Mover<'_> {
    fn copy_while_running(&self, ranges: &Ranges) -> Result<(), StoreError> {
        let mut until = 0;
        for (seat, part) in self.epoch.divide(ranges) {
            until = until.max(self.copy(self.epoch.location(seat), &part)?);
        }
        // Until then, some rows are ahead of the others.
        self.log.local.wait_until_applied(until, call_deadline())?;
        self.log.on_copied(self.epoch, ranges);
        Ok(())
    }

    fn copy_sealed(&self, copy: &SealedCopy) -> Result<(), StoreError> {
        info!(
            "copying the keys that only {} holds, before the store goes on",
            copy.from
        );
        let Some(until) = copy.until else {
            self.copy(&copy.from, &copy.ranges)?;
            self.log.on_copied(self.epoch, &copy.ranges);
            return Ok(());
        };
        self.log.prepare_copy(self.epoch, until.0);
        let tail = || match self.ask(0, &copy.from, Topic::Tail(copy.ranges.clone()))? {
            Answer::Tail(end) => Ok(end),
            _ => Err(misfit()),
        };
        let before = tail()?;
        self.copy(&copy.from, &copy.ranges)?;
        // The source may have restarted or made a copy itself, which moves its table.
        let end = tail()?;
        let last = end.committed + end.tail.len() as Index;
        if end.committed != before.committed || !(end.committed..=last).contains(&until.0) {
            return Err(misfit());
        }
        self.log.adopt(self.epoch, &copy.ranges, end, until);
        Ok(())
    }

    /// Drops the rows that the holders of a settled layout have made needless.
    fn tidy(&self) -> Result<(), StoreError> {
        let needless = &(&Ranges::all() - &self.epoch.held) - &self.epoch.closed;
        let mut has_dropped = false;
        self.log.local.discard(self.epoch, &needless, |key| {
            has_dropped = true;
            self.count_discarded(key.bytes);
        })?;
        if has_dropped {
            self.log.checkpoint();
        }
        Ok(())
    }

    fn count_discarded(&self, key: &[u8]) {
        self.discarded
            .update(|count| count + usize::from(!is_record(key)));
    }

    fn report_discarded(&self) {
        if let keys @ 1.. = self.discarded.get() {
            let place = self
                .log
                .disk
                .as_ref()
                .map_or("memory", |_| "the data directory");
            info!(
                "discarded {} from {place} (deleted, or moved to other nodes)",
                counted(keys, "key")
            );
        }
    }

    /// Makes these ranges equal to the holder's. Returns the last frame of which a row may have an effect.
    fn copy(&self, holder: &Location, ranges: &Ranges) -> Result<Index, StoreError> {
        let (mut first, mut until) = (0, 0);
        while first < ALL_BUCKETS {
            let (end, same) = self.compare(holder, ranges, first)?;
            let compared = Ranges::of(*points_in(first).start()..=*points_in(end - 1).end());
            let differing = &(ranges & &compared) - &same;
            if !differing.is_empty() {
                until = until.max(self.replace(holder, &differing)?);
            }
            first = end;
        }
        Ok(until)
    }

    fn replace(&self, holder: &Location, ranges: &Ranges) -> Result<Index, StoreError> {
        let (local, mut stale) = (&self.log.local, Vec::<KeyBytes>::new());
        // The stale rows go first, so that a large value is never in memory twice.
        local.discard(self.epoch, ranges, |key| stale.push(key.bytes.into()))?;
        let until = self.copy_rows(holder, ranges)?;
        stale.retain(|key| local.table.version(Key::new(key)).is_none());
        stale.iter().for_each(|key| self.count_discarded(key));
        Ok(until)
    }

    /// Compares some buckets from `first` on. Returns their end, and the part in which the holder has the same rows.
    fn compare(
        &self,
        holder: &Location,
        ranges: &Ranges,
        first: usize,
    ) -> Result<(usize, Ranges), StoreError> {
        let local = &self.log.local;
        let own = local
            .table
            .digests(first..ALL_BUCKETS, |key| ranges.contains(key.point));
        if own.buckets.is_empty() {
            return Ok((own.end, Ranges::NONE));
        }
        let topic = Topic::Digests {
            ranges: ranges.clone(),
            first,
            end: own.end,
        };
        match self.ask(local.applied(), holder, topic)? {
            Answer::Digests { end, buckets } if end > first => {
                let same = buckets
                    .iter()
                    .filter(|(bucket, digest)| own.buckets.get(bucket) == Some(digest));
                Ok((
                    end,
                    Ranges::of_ascending(same.map(|(bucket, _)| points_in(*bucket))),
                ))
            }
            _ => Err(misfit()),
        }
    }

    fn copy_rows(&self, holder: &Location, ranges: &Ranges) -> Result<Index, StoreError> {
        let (mut cursor, mut last) = (None, 0);
        loop {
            if let Some(delay) = self.page_delay {
                self.log.stopped.wait_for(delay);
            }
            // The copy is done only when a snapshot has it.
            if let Some(reason) = self
                .log
                .disk
                .as_ref()
                .and_then(|it| it.full(&self.log.local))
            {
                return Err(RefusalKind::OutOfSpace.because(reason));
            }
            let count = self.log.local.copy_page(self.epoch, ranges, |applied| {
                let topic = Topic::Rows {
                    ranges: ranges.clone(),
                    from: cursor.take(),
                };
                let Answer::Rows { rows, next, until } = self.ask(applied, holder, topic)? else {
                    return Err(misfit());
                };
                (cursor, last) = (next, until);
                let complete = |(key, row): (serde_bytes::ByteBuf, Shipped)| {
                    let entry = self.complete(holder, &key, row)?;
                    Ok((key.into_vec(), entry))
                };
                rows.into_iter().map(complete).collect()
            })?;
            self.received.fetch_add(count, Relaxed);
            if cursor.is_none() {
                return Ok(last);
            }
        }
    }

    /// Returns the entry of a row, and copies its content if it is large.
    fn complete(&self, holder: &Location, key: &[u8], row: Shipped) -> Result<Entry, StoreError> {
        let link = Link::within(&row.value);
        let mut entry = row.into_entry(key);
        if let Some(link) = link {
            let mut assembly = Assembly::new(link);
            while let Some(first) = assembly.next() {
                let piece =
                    self.log
                        .holders
                        .bytes(self.epoch, holder, Topic::Piece(link.id, first))?;
                assembly.add(&piece).map_err(|_| misfit())?;
            }
            let content = Attachment::of(Arc::new(assembly.finish().map_err(|_| misfit())?));
            entry.value = entry.value.map(|value| value.with_attachment(content));
        }
        Ok(entry)
    }

    fn ask(&self, after: Index, holder: &Location, topic: Topic) -> Result<Answer, StoreError> {
        self.log.holders.ask((self.epoch, after), holder, topic)
    }
}

fn points_in(bucket: usize) -> std::ops::RangeInclusive<u32> {
    let first = (bucket as u32) << 16;
    first..=first | 0xffff
}
