//! `Quota`: keeps the values and replies that commands build within `--max-work-memory`.
//!
//! A short command can ask for a reply of any size, and the leader must never wait for one client's memory. So a
//! command first runs with a small quota, for which nothing is reserved. If that is too little, it stops without an
//! effect and says how much it wanted. Its connection then waits for that memory, and runs it again.

use std::mem;
use std::task::Poll;

use crate::base::budget::{Budget, Reservation, Shortage, Use};
use crate::redis::wire::output::BUFFER;
use crate::redis::wire::reply::{MAX_WORKING_BYTES, Reply, TOO_MUCH_DATA};

/// A reply exists as a result and as encoded bytes.
const COPIES: usize = 2;

/// A command may stop long before it knows its whole size, so each attempt gets a multiple of the last one's quota.
/// The first factor applies if that much memory is free at once.
const GROWTH: [usize; 2] = [8, 2];

/// The most bytes that one attempt of a command may build or search.
pub(super) struct Quota {
    bytes: usize,
    /// What the attempt has asked for in vain, or 0.
    wanted: usize,
    /// Whether the replies of other commands have taken a part of it.
    is_shared: bool,
}

impl Quota {
    pub fn new(bytes: usize) -> Quota {
        Quota {
            bytes: bytes.min(MAX_WORKING_BYTES),
            wanted: 0,
            is_shared: false,
        }
    }

    /// Returns the largest quota that a connection of this node could reserve.
    pub fn largest(budget: &Budget) -> Quota {
        Quota::new(budget.claim_with_loan() / COPIES)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Fails if this many bytes in total are too many.
    pub fn afford(&mut self, bytes: usize) -> Result<(), Reply> {
        if bytes > self.bytes {
            self.wanted = bytes.min(MAX_WORKING_BYTES);
            return Err(TOO_MUCH_DATA);
        }
        Ok(())
    }

    /// Deducts a reply that stays in memory while further commands run with this quota.
    pub fn spend(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.is_shared = true;
    }

    /// Ends an attempt. Returns what it has asked for, if its reply is an error that a larger quota may avoid.
    pub fn lack(&mut self, reply: &Reply) -> Option<usize> {
        let wanted = mem::take(&mut self.wanted);
        (wanted > self.bytes && *reply == TOO_MUCH_DATA).then_some(wanted)
    }

    /// Returns the error for a command that lacks memory, but cannot wait for it.
    pub fn refusal(&self) -> Reply {
        if self.is_shared {
            return Shortage::TimedOut.into();
        }
        Shortage::TooLarge(self.bytes * COPIES).into()
    }
}

/// The quota of a connection's next command, and the memory for it.
pub(crate) struct ReservedQuota {
    bytes: usize,
    /// The quota that needs no reservation.
    free: usize,
    /// The quota to wait for, if there is no memory for `bytes` at once.
    fallback: Option<usize>,
    memory: Reservation,
}

impl ReservedQuota {
    /// `memory` is any reservation of the connection.
    pub fn new(memory: &Reservation) -> ReservedQuota {
        let free = if memory.budget().is_limited() {
            BUFFER
        } else {
            MAX_WORKING_BYTES
        };
        ReservedQuota {
            bytes: free,
            free,
            fallback: None,
            memory: memory.sibling(),
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_raised(&self) -> bool {
        self.bytes > self.free
    }

    /// Ends an attempt. If it has lacked memory, the next one gets a larger quota.
    pub fn renew(&mut self, lack: Option<usize>) {
        self.memory.set(0);
        (self.bytes, self.fallback) = lack.map_or((self.free, None), |needed| {
            let most = MAX_WORKING_BYTES.min(self.memory.room() / COPIES);
            let [ample, modest] = GROWTH.map(|factor| needed.max(most.min(self.bytes * factor)));
            (ample, Some(modest))
        });
    }

    /// Reserves the memory for the quota. The connection is woken when it has waited for that.
    pub fn poll(&mut self) -> Poll<Result<(), Shortage>> {
        if !self.is_raised() {
            return Poll::Ready(Ok(()));
        }
        if let Some(modest) = self.fallback.take()
            && !self.memory.try_cover(self.bytes * COPIES, Use::Step)
        {
            self.bytes = modest;
        }
        self.memory.poll_cover(self.bytes * COPIES, Use::Step)
    }
}
