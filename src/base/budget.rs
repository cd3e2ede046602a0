//! `Budget`: shares a limited amount of memory among connections.
//!
//! Each connection has an *account*, which is the sum of its [`Reservation`]s. An account is charged in whole
//! [`UNIT`]s, rounded down, so a small request neither waits nor takes the budget's lock.
//!
//! A connection often needs more memory while it holds some. If half-received requests could fill the budget, none of
//! them could finish. The budget is therefore divided:
//!
//! | part | who may use it |
//! |---|---|
//! | 12/16 | The largest account. No account may be larger than this *claim*, so the largest can always finish. |
//! | 3/16 | All other accounts. |
//! | 1/16 | *Modest* accounts, so that ordinary pipelines keep running while large requests wait. |
//!
//! A [step](Use::Step) may also borrow what the largest account is not using. Freed memory goes to the oldest waiting
//! reservations that fit.
//!
//! A *loan* adds to the claim for a time, and only the largest account may use it. When it shrinks, an account above
//! the claim keeps its bytes but cannot grow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use super::refusal::{RefusalKind, StoreError};
use crate::sys::{Condvar, Instant, Mutex, MutexGuard, wait_while};

/// An account with fewer bytes than this is not charged.
pub(crate) const UNIT: usize = 32 * 1024;

/// Gives a connection a turn. It must not block.
pub(crate) type Waker = Arc<dyn Fn() + Send + Sync>;

/// What memory is reserved for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    /// Data that its connection may keep while it waits for more memory.
    Buffer,
    /// Work that ends without waiting for more memory.
    Step,
}

/// Why a reservation has not grown. It keeps the bytes that it had.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Shortage {
    /// The account would exceed the claim, which has this many bytes.
    #[error(
        "the request needs more than {} MiB of memory; ask for less at a time, or raise --max-work-memory",
        .0 >> 20
    )]
    TooLarge(usize),
    #[error(
        "the request was not executed, because other requests are using all of the node's --max-work-memory"
    )]
    TimedOut,
}

impl From<Shortage> for StoreError {
    fn from(shortage: Shortage) -> StoreError {
        let kind = match shortage {
            Shortage::TooLarge(_) => RefusalKind::OverLimit,
            Shortage::TimedOut => RefusalKind::Unavailable,
        };
        kind.because(shortage.to_string())
    }
}

impl From<Shortage> for thrift::Error {
    fn from(shortage: Shortage) -> thrift::Error {
        StoreError::from(shortage).into()
    }
}

pub(crate) struct Budget {
    limit: usize,
    loan: AtomicUsize,
    /// The lock is held to change what an account is charged, and to add or remove a waiter.
    ledger: Mutex<Ledger>,
    granted: Condvar,
}

#[derive(Default)]
struct Ledger {
    /// The number of accounts with each charge other than 0.
    charges: BTreeMap<usize, usize>,
    total: usize,
    /// The part of the total that belongs to modest accounts.
    modest: usize,
    /// The requests that have not been granted, by their tickets.
    waiters: BTreeMap<u64, (Arc<Account>, usize, Use)>,
    last_ticket: u64,
}

struct Account {
    budget: Arc<Budget>,
    /// Crosses a multiple of [`UNIT`] only while the ledger is locked.
    bytes: AtomicUsize,
    max_wait: Duration,
    waker: OnceLock<Waker>,
}

/// Bytes of a budget, which return to it when this is dropped.
pub(crate) struct Reservation {
    account: Arc<Account>,
    bytes: usize,
    wait: Option<Wait>,
}

#[derive(Clone, Copy)]
struct Wait {
    ticket: u64,
    /// The size of the reservation once the request is granted.
    bytes: usize,
    deadline: Instant,
}

fn charge(bytes: usize) -> usize {
    bytes - bytes % UNIT
}

impl Budget {
    pub fn new(limit: usize) -> Arc<Budget> {
        Arc::new(Budget {
            limit,
            loan: AtomicUsize::new(0),
            ledger: Mutex::default(),
            granted: Condvar::new(),
        })
    }

    pub fn is_limited(&self) -> bool {
        self.limit < usize::MAX
    }

    pub fn used(&self) -> usize {
        self.ledger.lock().total
    }

    /// Returns the most bytes that one account may be charged without a loan.
    pub fn claim(&self) -> usize {
        self.sixteenths(12)
    }

    pub fn claim_with_loan(&self) -> usize {
        self.claim() + self.loan.load(Relaxed)
    }

    /// Replaces the loan.
    pub fn lend(&self, bytes: usize) {
        self.loan.store(bytes, Relaxed);
        self.serve_waiters(self.ledger.lock());
        // A thread may be waiting for more than it can get now.
        self.granted.notify_all();
    }

    pub fn has_waiters(&self) -> bool {
        !self.ledger.lock().waiters.is_empty()
    }

    /// Returns an empty reservation of a new account, whose waits end after `max_wait`.
    pub fn open(self: &Arc<Self>, max_wait: Duration) -> Reservation {
        Reservation::of(Arc::new(Account {
            budget: self.clone(),
            bytes: AtomicUsize::new(0),
            max_wait,
            waker: OnceLock::new(),
        }))
    }

    fn sixteenths(&self, count: usize) -> usize {
        self.limit / 16 * count
    }

    /// Returns the charge if it is modest, and 0 otherwise.
    fn modest(&self, charge: usize) -> usize {
        if charge <= self.limit / 32 { charge } else { 0 }
    }

    /// Returns true if the charge of an account may rise from `old` to `new`.
    fn admits(&self, ledger: &Ledger, old: usize, new: usize, purpose: Use) -> bool {
        let modest = ledger.modest - self.modest(old) + self.modest(new);
        if new == old || (self.modest(new) > 0 && modest <= self.sixteenths(1)) {
            return true;
        }
        let rest = ledger.total - old + new - modest.min(self.sixteenths(1));
        let largest = ledger.charges.keys().next_back().copied().unwrap_or(0);
        let spares_largest =
            old == largest || rest.saturating_sub(largest.max(new)) <= self.sixteenths(3);
        let claim = self.claim_with_loan();
        new <= claim
            && rest <= largest.max(new).clamp(self.claim(), claim) + self.sixteenths(3)
            && (purpose == Use::Step || spares_largest)
    }

    /// Records that an account has changed from `old` to `new` bytes.
    fn record(&self, ledger: &mut Ledger, old: usize, new: usize) {
        let (old, new) = (charge(old), charge(new));
        ledger.total = ledger.total - old + new;
        ledger.modest = ledger.modest - self.modest(old) + self.modest(new);
        if let Some(count @ 2..) = ledger.charges.remove(&old) {
            ledger.charges.insert(old, count - 1);
        }
        if new > 0 {
            *ledger.charges.entry(new).or_default() += 1;
        }
    }

    fn try_add(&self, ledger: &mut Ledger, account: &Account, more: usize, purpose: Use) -> bool {
        let add = |old| {
            let fits = self.admits(ledger, charge(old), charge(old + more), purpose);
            fits.then_some(old + more)
        };
        let Ok(old) = account.bytes.try_update(Relaxed, Relaxed, add) else {
            return false;
        };
        self.record(ledger, old, old + more);
        true
    }

    /// Grants the waiting requests that fit, and wakes their connections.
    fn serve_waiters(&self, mut ledger: MutexGuard<'_, Ledger>) {
        let (mut waiters, mut served) = (std::mem::take(&mut ledger.waiters), Vec::new());
        waiters.retain(|_, (account, more, purpose)| {
            let is_granted = self.try_add(&mut ledger, account, *more, *purpose);
            if is_granted {
                served.push(account.clone());
            }
            !is_granted
        });
        ledger.waiters = waiters;
        drop(ledger);
        if !served.is_empty() {
            self.granted.notify_all();
        }
        for wake in served.iter().filter_map(|account| account.waker.get()) {
            wake();
        }
    }
}

impl Reservation {
    fn of(account: Arc<Account>) -> Reservation {
        Reservation {
            account,
            bytes: 0,
            wait: None,
        }
    }

    /// Returns an empty reservation of the same account.
    pub fn sibling(&self) -> Reservation {
        Reservation::of(self.account.clone())
    }

    /// Sets what is called when the account has been granted memory that it was waiting for.
    pub fn wake_with(&self, waker: Waker) {
        self.account.waker.get_or_init(|| waker);
    }

    pub fn budget(&self) -> &Arc<Budget> {
        &self.account.budget
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size to which this reservation can grow beside the other reservations of its account.
    pub fn room(&self) -> usize {
        let others = self.account.bytes.load(Relaxed) - self.bytes;
        self.budget().claim_with_loan().saturating_sub(others)
    }

    /// Sets the size whether or not the budget has room, and ends any wait. This is for memory that has been freed,
    /// or that is in use already.
    pub fn set(&mut self, bytes: usize) {
        self.end_wait();
        if bytes == self.bytes || self.resize_within_unit(bytes) {
            return;
        }
        let (budget, before) = (&self.account.budget, self.bytes);
        let mut ledger = budget.ledger.lock();
        let change = bytes.wrapping_sub(before);
        let old = self.account.bytes.fetch_add(change, Relaxed);
        budget.record(&mut ledger, old, old - before + bytes);
        self.bytes = bytes;
        if bytes < before {
            budget.serve_waiters(ledger);
        }
    }

    /// Grows to at least `bytes` if there is room at once, and returns true if so. Ends any wait.
    pub fn try_cover(&mut self, bytes: usize, purpose: Use) -> bool {
        self.end_wait();
        if bytes <= self.bytes || self.resize_within_unit(bytes) {
            return true;
        }
        let (budget, more) = (&self.account.budget, bytes - self.bytes);
        if budget.try_add(&mut budget.ledger.lock(), &self.account, more, purpose) {
            self.bytes = bytes;
        }
        self.bytes == bytes
    }

    /// Grows to at least `bytes`, or joins the waiters. The caller must then ask again when it is
    /// [woken](Reservation::wake_with), and also from time to time, because a timeout wakes nobody.
    pub fn poll_cover(&mut self, bytes: usize, purpose: Use) -> Poll<Result<(), Shortage>> {
        let earlier = self.wait.filter(|wait| wait.bytes == bytes);
        if let Some(wait) = earlier
            && Instant::now() < wait.deadline
            && !self.exceeds_claim(bytes)
            && wait.is_open(&self.budget().ledger.lock())
        {
            return Poll::Pending;
        }
        if self.try_cover(bytes, purpose) {
            return Poll::Ready(Ok(()));
        }
        let (account, budget, more) = (&self.account, &self.account.budget, bytes - self.bytes);
        if self.exceeds_claim(bytes) {
            return Poll::Ready(Err(Shortage::TooLarge(budget.claim_with_loan())));
        }
        if earlier.is_some() {
            return Poll::Ready(Err(Shortage::TimedOut));
        }
        let mut ledger = budget.ledger.lock();
        // Memory may have been freed while the ledger was not locked.
        if budget.try_add(&mut ledger, account, more, purpose) {
            self.bytes = bytes;
            return Poll::Ready(Ok(()));
        }
        ledger.last_ticket += 1;
        let (ticket, waiter) = (ledger.last_ticket, (account.clone(), more, purpose));
        ledger.waiters.insert(ticket, waiter);
        self.wait = Some(Wait {
            ticket,
            bytes,
            deadline: Instant::now() + account.max_wait,
        });
        Poll::Pending
    }

    /// Grows to at least `bytes`. Blocks until there is room.
    pub fn cover(&mut self, bytes: usize, purpose: Use) -> Result<(), Shortage> {
        loop {
            if let Poll::Ready(result) = self.poll_cover(bytes, purpose) {
                return result;
            }
            let (budget, wait) = (self.budget(), self.wait.expect("it has joined the waiters"));
            let mut ledger = budget.ledger.lock();
            wait_while(&budget.granted, &mut ledger, wait.deadline, |ledger| {
                wait.is_open(ledger) && !self.exceeds_claim(bytes)
            });
        }
    }

    /// Returns true if the account would exceed the claim with this reservation at `bytes`.
    fn exceeds_claim(&self, bytes: usize) -> bool {
        charge(self.account.bytes.load(Relaxed) - self.bytes + bytes)
            > self.budget().claim_with_loan()
    }

    /// Leaves the waiters, and takes the bytes that have been granted meanwhile.
    fn end_wait(&mut self) {
        if let Some(wait) = self.wait.take() {
            let waiter = self.budget().ledger.lock().waiters.remove(&wait.ticket);
            if waiter.is_none() {
                self.bytes = wait.bytes;
            }
        }
    }

    /// Sets the size if that does not change the account's charge, and returns true if so.
    fn resize_within_unit(&mut self, bytes: usize) -> bool {
        let resize = |old: usize| {
            let new = old - self.bytes + bytes;
            (charge(new) == charge(old)).then_some(new)
        };
        let resized = self.account.bytes.try_update(Relaxed, Relaxed, resize);
        if resized.is_ok() {
            self.bytes = bytes;
        }
        resized.is_ok()
    }
}

impl Wait {
    fn is_open(&self, ledger: &Ledger) -> bool {
        ledger.waiters.contains_key(&self.ticket)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests;
