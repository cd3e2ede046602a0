//! `Room`: the memory of one batch, for the values that it reads, computes and writes.
//!
//! The size of a value is known only once its key has been read, on a thread that must not wait. Such a thread takes
//! memory if there is some. Otherwise it drops the value and reports how much it wanted. The connection then waits for
//! that amount and tries again, so a wait for memory holds up neither a thread nor a key.

use std::cell::Cell;
use std::sync::Arc;
use std::task::Poll;

use crate::base::budget::{Reservation, Shortage, Use};
use crate::store::work_memory::WRITE_COPIES;
use crate::sys::Mutex;

/// The memory that was reserved for a command includes this many bytes for its value.
pub(crate) const INCLUDED: usize = 256;

/// The bytes that a task needs and has not got. The task has changed nothing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted(pub usize);

/// The lock is held only to change the numbers.
pub(crate) struct Room(Mutex<State>);

struct State {
    memory: Reservation,
    /// The bytes of the replies and of the present step.
    taken: usize,
    /// The reservation grows beyond this only by a wait.
    ceiling: usize,
}

impl Room {
    pub fn new(memory: Reservation) -> Arc<Room> {
        Arc::new(Room(Mutex::new(State {
            memory,
            taken: 0,
            ceiling: 0,
        })))
    }

    /// Begins a step while replies keep `kept` bytes. The step may take `spare` bytes, or all that has been reserved.
    pub fn begin_step(&self, kept: usize, spare: usize) {
        let mut state = self.0.lock();
        state.taken = kept;
        state.ceiling = state.memory.bytes().max(kept + spare);
    }

    /// Takes memory for the present step, if there is room at once.
    pub fn take(&self, bytes: usize, purpose: Use) -> Result<(), Wanted> {
        if bytes > INCLUDED {
            let mut state = self.0.lock();
            let total = state.taken + bytes;
            if total > state.ceiling || !state.memory.try_cover(total, purpose) {
                return Err(Wanted(bytes));
            }
            state.taken = total;
        }
        Ok(())
    }

    /// Works like [`Reservation::poll_cover`].
    pub fn poll_cover(&self, bytes: usize, purpose: Use) -> Poll<Result<(), Shortage>> {
        self.0.lock().memory.poll_cover(bytes, purpose)
    }

    /// Works like [`Reservation::set`].
    pub fn set(&self, bytes: usize) {
        self.0.lock().memory.set(bytes);
    }
}

/// What one job has taken from its room. A job that runs again after a lost round uses the same memory.
pub(crate) struct Tab {
    room: Arc<Room>,
    paid: Cell<usize>,
    /// The length of the longest value in this run.
    longest: Cell<usize>,
    /// The bytes of the replies and scripts in this run.
    kept: Cell<usize>,
}

impl Tab {
    pub fn new(room: &Arc<Room>) -> Tab {
        Tab {
            room: room.clone(),
            paid: Cell::new(0),
            longest: Cell::new(0),
            kept: Cell::new(0),
        }
    }

    pub fn begin_run(&self) {
        self.longest.set(0);
        self.kept.set(0);
    }

    /// Pays for computing and writing a value of this length.
    pub fn cover_value(&self, length: usize) -> Result<(), Wanted> {
        self.longest.set(self.longest.get().max(length));
        self.cover(0)
    }

    /// Pays for bytes that stay until the job ends, or until they are [freed](Tab::free).
    pub fn keep(&self, bytes: usize) -> Result<(), Wanted> {
        self.cover(bytes)?;
        self.kept.set(self.kept.get() + bytes);
        Ok(())
    }

    pub fn free(&self, bytes: usize) {
        self.kept.set(self.kept.get() - bytes);
    }

    /// Pays for bytes that are needed only for the moment.
    pub fn cover(&self, bytes: usize) -> Result<(), Wanted> {
        let needed = WRITE_COPIES * self.longest.get() + self.kept.get() + bytes;
        if needed > self.paid.get() + INCLUDED {
            let taken = self.room.take(needed - self.paid.get(), Use::Step);
            taken.map_err(|_| Wanted(needed))?;
            self.paid.set(needed);
        }
        Ok(())
    }
}
