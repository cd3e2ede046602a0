//! `Rooms`: decides at the leader whether a write fits into the memory and onto the disks of its replicas.
//!
//! A member never rejects a frame, so it reports its [`Room`] with each acknowledgement. The leader adds what the
//! later frames take.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::limits::StoreLimits;
use crate::protocol::ranges::Ranges;
use crate::store::consensus::layout::{Index, Seat};
use crate::store::local::Room;
use crate::store::work_memory::WRITE_COPIES;

/// With less free memory than this, a single command on one key may not fit.
const TIGHT: i64 = 32 << 20;

/// The reserve for deliveries is the memory limit divided by this number.
const RESERVE_DIVISOR: i64 = 32;

/// The most frames whose growth is remembered. A member reports long before that.
const MAX_FRAMES: usize = 64;

/// What a write does to one key.
#[derive(Clone, Copy)]
pub(crate) struct Growth {
    pub point: u32,
    /// The bytes by which its row grows or shrinks.
    pub bytes: i64,
    /// About the bytes that its effect carries.
    pub written: usize,
    /// True unless it only removes something. A full disk takes nothing else.
    pub is_addition: bool,
}

/// Says how far a write may go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Allowance {
    Limit,
    /// Delivering the entries of a stream takes memory, so a backlog that has filled a node needs a reserve.
    Reserve,
    /// The write has been made already.
    Unlimited,
}

pub(super) struct Rooms {
    /// By seat, the ranges of each member's slice, and its latest report.
    pub followed: Vec<Ranges>,
    reports: Vec<Room>,
    /// For the recent frames, what each takes from each member. The last is the frame that is being made.
    frames: RefCell<VecDeque<(Index, Vec<i64>)>>,
    /// The last member for which a write of this frame had no memory, and how much it needed.
    pub refused: Cell<Option<(Seat, usize)>>,
}

impl Rooms {
    pub fn new(followed: Vec<Ranges>) -> Rooms {
        let (reports, frames, refused) = Default::default();
        Rooms {
            followed,
            reports,
            frames,
            refused,
        }
    }

    pub fn set_reports(&mut self, reports: Vec<Room>) {
        self.reports = reports;
    }

    pub fn begin_frame(&mut self, index: Index) {
        if self.are_limited() {
            let oldest = self.reports.iter().map(|it| it.applied).min().unwrap_or(0);
            let frames = self.frames.get_mut();
            frames.retain(|(frame, _)| *frame > oldest && *frame + MAX_FRAMES as Index > index);
            frames.push_back((index, vec![0; self.followed.len()]));
        }
    }

    /// Returns true if any write can be refused.
    pub fn are_limited(&self) -> bool {
        self.reports
            .iter()
            .any(|it| it.limit.is_some() || it.disk_margin.is_some())
    }

    pub fn are_tight(&self) -> bool {
        let is_tight = |(seat, it): (Seat, &Room)| {
            it.full_disk.is_some()
                || it
                    .limit
                    .is_some_and(|limit| limit as i64 - self.used(seat) < TIGHT)
        };
        self.reports.iter().enumerate().any(is_tight)
    }

    /// Assumes that a flush frees this part of each member's memory, until the members have reported it.
    pub fn on_flush(&self, part: f64) {
        let used = Vec::from_iter((0..self.reports.len()).map(|seat| self.used(seat).max(0)));
        self.take(|seat| -(used[seat] as f64 * part) as i64);
    }

    /// Counts the changes of one request, unless they do not fit. A deletion always does.
    pub fn admit(&self, changes: &[Growth], allowance: Allowance) -> Result<(), StoreError> {
        if !self.are_limited() {
            return Ok(());
        }
        let changes_at = |seat: Seat| {
            changes
                .iter()
                .filter(move |it| self.followed[seat].contains(it.point))
        };
        let growth_at = |seat| changes_at(seat).map(|it| it.bytes).sum::<i64>();
        for (seat, room) in self
            .reports
            .iter()
            .enumerate()
            .filter(|_| allowance != Allowance::Unlimited)
        {
            if let Some(reason) = &room.full_disk
                && changes_at(seat).any(|it| it.is_addition)
                && allowance == Allowance::Limit
            {
                return Err(RefusalKind::OutOfSpace.because(reason.clone()));
            }
            let (growth, used) = (
                growth_at(seat).max(0) as usize,
                self.used(seat).max(0) as usize,
            );
            // The journal and the next snapshot each take a copy. The reserve covers small values.
            if room
                .disk_margin
                .is_some_and(|mib| 2 * growth as u64 > (mib << 20) + TIGHT as u64)
            {
                return Err(RefusalKind::OutOfSpace.because(format!(
                    "the disk of a replica has no room for {growth} bytes"
                )));
            }
            if let Some(container) = room.container {
                let longest = changes_at(seat).map(|it| it.written).max();
                container.check_copies(longest.unwrap_or(0), WRITE_COPIES, used)?;
            }
            // A huge value is not worth most of a cache.
            let Some(limit) = room
                .limit
                .filter(|limit| !room.can_make_room || growth > limit / 2)
            else {
                continue;
            };
            let reserve = if allowance == Allowance::Reserve {
                limit / RESERVE_DIVISOR as usize
            } else {
                0
            };
            let limits = StoreLimits {
                memory: limit + reserve,
                ..StoreLimits::default()
            };
            if let Err(error) = limits.check_memory(growth, used) {
                self.refused.set(Some((seat, growth)));
                return Err(room.container.map_or(error, |it| it.refusal(used)));
            }
        }
        self.take(growth_at);
        Ok(())
    }

    fn take(&self, bytes: impl Fn(Seat) -> i64) {
        if let Some((_, taken)) = self.frames.borrow_mut().back_mut() {
            for (seat, total) in taken.iter_mut().enumerate() {
                *total += bytes(seat);
            }
        }
    }

    fn used(&self, seat: Seat) -> i64 {
        let (report, frames) = (&self.reports[seat], self.frames.borrow());
        let later = frames.iter().filter(|(index, _)| *index > report.applied);
        report.used as i64 + later.map(|(_, taken)| taken[seat]).sum::<i64>()
    }
}
