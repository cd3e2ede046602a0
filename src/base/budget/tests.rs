//! Tests who gets memory from a budget, and when.

use proptest::prelude::*;

use super::*;

const MIB: usize = 1024 * 1024;
const LONG: Duration = Duration::from_mins(10);
const GRANTED: Poll<Result<(), Shortage>> = Poll::Ready(Ok(()));

fn holding(budget: &Arc<Budget>, bytes: usize) -> Reservation {
    let mut reservation = budget.open(LONG);
    assert!(reservation.try_cover(bytes, Use::Buffer));
    reservation
}

#[test]
fn small_and_modest_accounts_get_memory_while_large_accounts_hold_all_they_can() {
    let budget = Budget::new(16 * MIB);
    let _large = [12 * MIB, 3 * MIB].map(|bytes| holding(&budget, bytes));
    assert!(!budget.open(LONG).try_cover(MIB, Use::Step));
    let _modest = [MIB / 2; 2].map(|bytes| holding(&budget, bytes));
    let small = holding(&budget, UNIT - 1);
    assert!(!small.sibling().try_cover(1, Use::Step));
    assert_eq!(budget.used(), 16 * MIB);
}

#[test]
fn only_a_step_may_borrow_from_the_claim_of_the_largest_account() {
    let budget = Budget::new(16 * MIB);
    let _largest = holding(&budget, 5 * MIB);
    assert!(!budget.open(LONG).try_cover(4 * MIB, Use::Buffer));
    assert!(budget.open(LONG).try_cover(10 * MIB, Use::Step));
}

#[test]
fn a_loan_serves_one_account_and_nobody_waits_for_a_loan_that_has_ended() {
    let budget = Budget::new(16 * MIB);
    budget.lend(40 * MIB);
    let (_largest, mut other) = (holding(&budget, 20 * MIB), holding(&budget, 3 * MIB));
    assert!(other.poll_cover(13 * MIB, Use::Step).is_pending());
    let mut blocking = budget.open(LONG);
    let blocked = std::thread::spawn(move || blocking.cover(13 * MIB, Use::Step));
    while budget.ledger.lock().waiters.len() < 2 && !blocked.is_finished() {
        std::thread::yield_now();
    }
    budget.lend(0);
    let too_large = Err(Shortage::TooLarge(12 * MIB));
    assert_eq!(
        other.poll_cover(13 * MIB, Use::Step),
        Poll::Ready(too_large)
    );
    assert_eq!(blocked.join().unwrap(), too_large);
    assert_eq!((budget.used(), budget.has_waiters()), (23 * MIB, false));
}

#[test]
fn a_request_that_cannot_be_granted_fails_and_keeps_its_bytes() {
    let budget = Budget::new(16 * MIB);
    let (_hog, mut other) = (holding(&budget, 12 * MIB), budget.open(Duration::ZERO));
    assert_eq!(other.cover(MIB, Use::Step), Ok(()));
    let too_large = Err(Shortage::TooLarge(12 * MIB));
    assert_eq!(other.sibling().cover(12 * MIB, Use::Step), too_large);
    assert_eq!(other.cover(4 * MIB, Use::Step), Err(Shortage::TimedOut));
    assert_eq!((budget.used(), budget.has_waiters()), (13 * MIB, false));
}

#[test]
fn freed_memory_goes_to_the_oldest_waiter_and_returns_if_that_waiter_leaves() {
    let (budget, wakes) = (Budget::new(16 * MIB), Arc::new(AtomicUsize::new(0)));
    let (hog, counter) = (holding(&budget, 12 * MIB), wakes.clone());
    let (mut first, mut second) = (budget.open(LONG), budget.open(LONG));
    second.wake_with(Arc::new(move || _ = counter.fetch_add(1, Relaxed)));
    assert!(first.poll_cover(10 * MIB, Use::Step).is_pending());
    assert!(second.poll_cover(9 * MIB, Use::Step).is_pending());
    drop(hog);
    assert_eq!((budget.used(), wakes.load(Relaxed)), (10 * MIB, 0));
    drop(first);
    assert_eq!((budget.used(), wakes.load(Relaxed)), (9 * MIB, 1));
    assert_eq!(second.poll_cover(9 * MIB, Use::Step), GRANTED);
}

proptest! {
    #[test]
    fn accounts_that_grow_in_turns_all_finish_within_the_limit(
        plans in prop::collection::vec((1..=12 * MIB, UNIT..2 * MIB), 1..40)
    ) {
        let budget = Budget::new(16 * MIB);
        let mut open = Vec::from_iter(plans.into_iter().map(|plan| (budget.open(LONG), plan)));
        while !open.is_empty() {
            let mut has_progress = false;
            open.retain_mut(|(memory, (goal, step))| {
                let next = (memory.bytes() + *step).min(*goal);
                has_progress |= memory.poll_cover(next, Use::Buffer) == GRANTED;
                assert!(budget.used() <= 16 * MIB);
                memory.bytes() < *goal
            });
            prop_assert!(has_progress);
        }
        prop_assert_eq!(budget.used(), 0);
    }
}
