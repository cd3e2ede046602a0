//! `Room`: compares a disk's free space with the engine's needs, and decides which writes to accept.
//!
//! As a disk fills up, new values are refused first, then the pages of a rebalance, and deletions last.

/// A full disk must have this many free bytes above its reserve before it accepts values again. This keeps it
/// from switching between full and not full with every write.
const HYSTERESIS: u64 = 4 << 20;

/// The free bytes that no write may use. They are kept for the node's state file and the engine's metadata.
const FLOOR: u64 = 1 << 20;

/// The bytes of rebalance pages that a full disk still accepts, so that a returning node can catch up.
const PAGE_ALLOWANCE: u64 = 16 << 20;

/// How many times a byte may be on disk at once: in a journal, in a table, and in the output of a merge.
const AMPLIFICATION: u64 = 3;

/// The free and reserved space on a disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// The space that the engine can still write to.
    pub free: u64,
    /// The space that must stay free for the engine's background work and for deletions.
    pub reserve: u64,
}

impl Room {
    /// The space on a disk that never fills up.
    pub const UNLIMITED: Room = Room {
        free: u64::MAX,
        reserve: 0,
    };

    /// Returns how many more bytes must be freed before a full disk accepts values again.
    pub(super) fn lack(self) -> u64 {
        (self.reserve + HYSTERESIS).saturating_sub(self.free)
    }

    /// Returns true if the node's data could grow by half, as it may when the node takes over another member's keys.
    /// New data takes free space and also adds its size to the reserve.
    pub(super) fn is_ample(self) -> bool {
        self.free / 2 >= self.reserve
    }

    /// Returns true if `bytes` of writes physically fit. The engine's overhead at most doubles their size.
    pub(super) fn fits(self, bytes: u64) -> bool {
        self.free >= FLOOR + 2 * bytes
    }
}

/// The kind of write that needs disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The write of a value.
    Value,
    /// A rebalance page of this many bytes.
    Page(u64),
    /// A deletion, including the removal of an expired value.
    Deletion,
}

/// Decides which writes a disk accepts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Budget {
    /// The space at the last check.
    pub room: Room,
    pub is_full: bool,
    /// The bytes of pages accepted since the disk became full.
    pages: u64,
}

impl Budget {
    pub const UNLIMITED: Budget = Budget {
        room: Room::UNLIMITED,
        is_full: false,
        pages: 0,
    };

    /// Records the current space. Returns true if the disk has just become full, or has stopped being full.
    pub fn update(&mut self, room: Room) -> bool {
        let was_full = self.is_full;
        self.room = room;
        self.is_full = room.free < room.reserve || (was_full && room.lack() > 0);
        if !self.is_full {
            self.pages = 0;
        }
        self.is_full != was_full
    }

    /// Returns true if there is space for `need` in addition to the `waiting` bytes that are already queued.
    pub fn accept(&mut self, need: Need, waiting: u64) -> bool {
        let room = self.room;
        // `FLOOR` is added a second time to cover writes that have been accepted but not yet queued.
        let fits = |bytes| room.fits(FLOOR + waiting + bytes);
        // The engine may yet copy the earlier pages from its journal into a table. Deletions must still fit then.
        let after_flush = Room {
            free: room.free.saturating_sub(self.pages),
            ..room
        };
        let page_fits = |bytes| after_flush.fits(FLOOR + waiting + bytes);
        match need {
            _ if !self.is_full && room.free >= room.reserve + AMPLIFICATION * waiting => true,
            Need::Value => false,
            Need::Deletion => fits(0),
            Need::Page(0) => true,
            Need::Page(bytes) if self.pages < PAGE_ALLOWANCE && page_fits(bytes) => {
                self.pages += bytes;
                true
            }
            Need::Page(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(free_mib: u64) -> Room {
        Room {
            free: free_mib << 20,
            reserve: 100 << 20,
        }
    }

    #[test]
    fn values_are_refused_first_then_pages_then_deletions() {
        let mut budget = Budget::UNLIMITED;
        let mut accepted = |free_mib| {
            budget.update(room(free_mib));
            let needs = [Need::Value, Need::Page(PAGE_ALLOWANCE), Need::Deletion];
            needs.map(|need| budget.accept(need, 0))
        };
        assert_eq!(accepted(100), [true, true, true]);
        assert_eq!(accepted(99), [false, true, true]);
        assert_eq!(accepted(99), [false, false, true]);
        assert_eq!(accepted(1), [false, false, false]);
        assert_eq!(accepted(101), [false, false, true], "it was full");
        assert_eq!(accepted(104), [true, true, true]);
        assert_eq!(accepted(99), [false, true, true]);
    }

    #[test]
    fn pages_leave_room_for_deletions_after_they_are_flushed() {
        let (mut budget, mut pages) = (Budget::UNLIMITED, 0);
        budget.update(room(20));
        while budget.accept(Need::Page(1 << 20), 0) {
            pages += 1;
            budget.update(room(20 - pages));
        }
        budget.update(room(20 - 2 * pages));
        assert!(pages > 0 && budget.accept(Need::Deletion, 0), "{pages}");
    }

    #[test]
    fn what_waits_takes_room() {
        let mut budget = Budget::UNLIMITED;
        budget.update(room(130));
        assert!(budget.accept(Need::Value, 10 << 20));
        assert!(!budget.accept(Need::Value, 11 << 20));
    }
}
