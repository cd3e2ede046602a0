//! `Room`: what a disk has free and what its engine needs of that, and what is accepted therefore.
//!
//! As a disk fills up, values are refused first, then the pages of a rebalance, and deletions last.

/// A disk that was full needs so many bytes beyond its reserve, so that it does not change its state
/// with every write.
const HYSTERESIS: u64 = 4 << 20;

/// Free bytes that no change may take: for the state of the node, and the engine's own records.
const FLOOR: u64 = 1 << 20;

/// Bytes of pages that a full disk takes, so that a node which returns can copy what it has missed.
const PAGE_ALLOWANCE: u64 = 16 << 20;

/// How often a byte may be on disk at the same time: in a journal, in a table, and in a merge of that.
const AMPLIFICATION: u64 = 3;

/// The room on a disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// What the engine can still write.
    pub free: u64,
    /// What must stay free for its own work and for deletions.
    pub reserve: u64,
}

impl Room {
    /// That of a disk which never fills up.
    pub const UNLIMITED: Room = Room {
        free: u64::MAX,
        reserve: 0,
    };

    /// How many more bytes must be free until a full disk accepts values again.
    pub(super) fn lack(self) -> u64 {
        (self.reserve + HYSTERESIS).saturating_sub(self.free)
    }

    /// Can changes of so many bytes be written at all? The engine adds less than as many.
    pub(super) fn fits(self, bytes: u64) -> bool {
        self.free >= FLOOR + 2 * bytes
    }
}

/// What room is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The write of a value.
    Value,
    /// So many bytes that a rebalance copies.
    Page(u64),
    /// A deletion, also that of an expired value.
    Deletion,
}

/// Decides what a disk accepts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Budget {
    /// At the last look.
    pub room: Room,
    pub is_full: bool,
    /// Bytes of the pages that were accepted since it is full.
    pages: u64,
}

impl Budget {
    pub const UNLIMITED: Budget = Budget {
        room: Room::UNLIMITED,
        is_full: false,
        pages: 0,
    };

    /// The disk has this room now. Has it become full, or ceased to be?
    pub fn update(&mut self, room: Room) -> bool {
        let was_full = self.is_full;
        self.room = room;
        self.is_full = room.free < room.reserve || (was_full && room.lack() > 0);
        if !self.is_full {
            self.pages = 0;
        }
        self.is_full != was_full
    }

    /// Accepts that, if there is room for it beside the bytes that are `waiting`.
    pub fn accept(&mut self, need: Need, waiting: u64) -> bool {
        let room = self.room;
        // With a second floor for what was accepted and does not wait yet.
        let fits = |bytes| room.fits(FLOOR + waiting + bytes);
        match need {
            _ if !self.is_full && room.free >= room.reserve + AMPLIFICATION * waiting => true,
            Need::Value => false,
            Need::Deletion => fits(0),
            Need::Page(0) => true,
            Need::Page(bytes) if self.pages < PAGE_ALLOWANCE && fits(bytes) => {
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
    fn what_waits_takes_room() {
        let mut budget = Budget::UNLIMITED;
        budget.update(room(130));
        assert!(budget.accept(Need::Value, 10 << 20));
        assert!(!budget.accept(Need::Value, 11 << 20));
    }
}
