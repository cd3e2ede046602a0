//! Changes the ranges of the table that this node does not hold, while frames go on being applied.
//!
//! A new replica applies all effects on its wanted ranges, whatever its table has. A page of rows from a holder shows
//! each key at some instant after the page was asked for. The frames since then are therefore kept, and are applied
//! once more after the page. That deletes the keys which the page has brought back, and completes the large values.

use std::sync::Arc;

use super::{Epoch, Frame, Local};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::Key;
use crate::protocol::ranges::Ranges;
use crate::protocol::stripes::{STRIPES, points_of};
use crate::protocol::transactions::is_record;
use crate::protocol::versions::Entry;
use crate::store::consensus::layout::Index;
use crate::sys::MutexGuard;

/// The most bytes of effects that are kept for one page.
const MAX_KEPT: usize = 1 << 30;

/// The effects on the ranges of a page that is on its way.
pub(super) struct Kept {
    ranges: Ranges,
    frames: Vec<Arc<Frame>>,
    bytes: usize,
}

/// Keeps the effects of a frame that is being applied, if a page needs them.
pub(super) fn keep(kept: &mut Option<Kept>, frame: &Arc<Frame>) {
    if let Some(kept) = kept {
        let part = frame.select(&kept.ranges);
        kept.bytes += part.size() + size_of::<Frame>();
        kept.frames.push(part);
    }
    kept.take_if(|kept| kept.bytes > MAX_KEPT);
}

impl Local {
    /// Copies one page of these ranges. `fetch` gets the frame that its holder must have applied, and may block.
    /// Returns the number of keys, without the receipts.
    ///
    /// # Errors
    /// Fails if `fetch` does, if the epoch is over, or if too much has been written meanwhile.
    pub fn copy_page(
        &self,
        epoch: &Epoch,
        ranges: &Ranges,
        fetch: impl FnOnce(Index) -> Result<Vec<(Vec<u8>, Entry)>, StoreError>,
    ) -> Result<usize, StoreError> {
        let mut kept = self.lock_outside(epoch, ranges)?;
        let after = self.applied();
        *kept = Some(Kept {
            ranges: ranges.clone(),
            frames: Vec::new(),
            bytes: 0,
        });
        drop(kept);
        let rows = fetch(after);
        let mut guard = self.lock_outside(epoch, ranges)?;
        let overrun = || RefusalKind::Unavailable.because("the writes have outrun the copy");
        let (kept, rows) = (guard.take().ok_or_else(overrun)?, rows?);
        let writer = self.table.writer();
        for (key, entry) in &rows {
            writer.apply(Key::new(key), entry);
        }
        // Mutation: `&kept.frames` → `&kept.frames[..0]` fails `moving_log`.
        for frame in &kept.frames {
            frame.apply(&self.table, &Ranges::NONE);
        }
        Ok(rows.iter().filter(|(key, _)| !is_record(key)).count())
    }

    /// Drops the rows of these ranges, and passes their keys to `on_removal`.
    ///
    /// # Errors
    /// Fails if the epoch is over, because the next one may need the rows.
    pub fn discard(
        &self,
        epoch: &Epoch,
        ranges: &Ranges,
        mut on_removal: impl FnMut(Key<'_>),
    ) -> Result<(), StoreError> {
        for stripe in 0..STRIPES {
            let part = ranges & &Ranges::of(points_of(stripe));
            if !part.is_empty() {
                let _writing = self.lock_outside(epoch, &part)?;
                self.table.remove_ranges(&part, &mut on_removal);
            }
        }
        Ok(())
    }

    fn lock_outside(
        &self,
        epoch: &Epoch,
        ranges: &Ranges,
    ) -> Result<MutexGuard<'_, Option<Kept>>, StoreError> {
        assert!(!epoch.held.overlaps(ranges), "only frames change held keys");
        let guard = self.writing.lock();
        if epoch.is_over() {
            return Err(RefusalKind::Unavailable.because("the members have changed"));
        }
        Ok(guard)
    }
}
