//! Charges the arguments and the reply of a Thrift call to a [`Budget`].
//!
//! Generated code passes nothing but the arguments to a handler. The reservation of a call is therefore kept with the
//! connection's thread until the reply has been sent.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use crate::base::budget::{Budget, Reservation, Shortage, UNIT, Use};
use crate::sys::Instant;

/// The bytes that an element of a list takes once it is decoded, apart from its strings.
pub(crate) const ELEMENT: usize = 256;

thread_local! {
    static CURRENT: Cell<Option<Reservation>> = const { Cell::new(None) };
}

/// How the calls of a method are charged.
pub struct Tariff<'a> {
    pub(crate) budget: &'a Arc<Budget>,
    pub(crate) max_wait: Duration,
    /// True if the method declares `Refused` as its first exception.
    pub(crate) can_refuse: bool,
}

/// Reserves memory for the arguments of one call as they are announced. Its methods block until there is room.
pub(super) struct Meter<'a> {
    pub tariff: Tariff<'a>,
    /// The time spent waiting, which does not count against the client.
    pub waited: Duration,
    bytes: usize,
    longest: usize,
}

impl<'a> Meter<'a> {
    pub fn new(tariff: Tariff<'a>) -> Meter<'a> {
        Meter {
            tariff,
            waited: Duration::ZERO,
            bytes: 0,
            longest: 0,
        }
    }

    /// Reserves memory for this many items of one length.
    pub fn add(&mut self, count: usize, length: usize) -> Result<(), Shortage> {
        self.bytes += count * length;
        self.longest = self.longest.max(length);
        self.cover(self.bytes, Use::Buffer)
    }

    /// Reserves memory for the handler.
    pub fn finish(&mut self) -> Result<(), Shortage> {
        self.cover(for_handler(self.bytes, self.longest), Use::Step)
    }

    fn cover(&mut self, bytes: usize, purpose: Use) -> Result<(), Shortage> {
        if bytes >= UNIT {
            let mut memory = self.tariff.reservation();
            if !memory.try_cover(bytes, purpose) {
                let began = Instant::now();
                let covered = memory.cover(bytes, purpose);
                self.waited += began.elapsed();
                covered?;
            }
            keep(memory);
        }
        Ok(())
    }
}

/// Returns the memory for a call whose arguments take `bytes`, of which one string has `longest`. The handler copies
/// all arguments, and encodes them for other nodes a few at a time.
pub(crate) fn for_handler(bytes: usize, longest: usize) -> usize {
    2 * bytes + 2 * longest
}

impl Tariff<'_> {
    /// Returns true if this thread's call can have this much memory without a wait.
    pub(crate) fn try_cover(&self, bytes: usize, purpose: Use) -> bool {
        if bytes < UNIT {
            return true;
        }
        let mut memory = self.reservation();
        let is_covered = memory.try_cover(bytes, purpose);
        keep(memory);
        is_covered
    }

    /// Takes the reservation of this thread's call, or opens one.
    fn reservation(&self) -> Reservation {
        take().unwrap_or_else(|| self.budget.open(self.max_wait))
    }

    /// Returns the result of `read` once this thread's call has memory for it. `size` says how much that takes. A
    /// result that does not fit is dropped for the time of the wait, and then read again.
    pub(crate) fn read_within<T, E: From<Shortage>>(
        &self,
        read: impl Fn() -> Result<T, E>,
        size: impl Fn(&T) -> usize,
    ) -> Result<T, E> {
        let mut found = read()?;
        let mut bytes = size(&found);
        if bytes < UNIT {
            return Ok(found);
        }
        let mut memory = self.reservation();
        let arguments = memory.bytes();
        while !memory.try_cover(arguments + bytes, Use::Step) {
            drop(found);
            memory.set(arguments);
            // The margin ends this loop even if the result keeps growing.
            memory.cover(arguments + bytes + bytes / 8, Use::Step)?;
            found = read()?;
            bytes = size(&found);
        }
        keep(memory);
        Ok(found)
    }
}

fn keep(memory: Reservation) {
    CURRENT.set(Some(memory));
}

/// Takes the reservation of this thread's call, if the call is large enough to have one.
pub(crate) fn take() -> Option<Reservation> {
    CURRENT.take()
}
