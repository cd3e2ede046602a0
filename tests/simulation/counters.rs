//! `Counters`: records the increments of all clients, and checks that they are linearizable and counted once.
//!
//! Each increment of a counter adds its own power of four. Any number that a client is told therefore shows
//! which increments have taken effect, and how often. The calls are linearizable if these sets grow in one
//! order that agrees with real time, and if each increment is told the first set that contains it.

use std::time::Duration;

use log::debug;
use parking_lot::Mutex;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::error::Error;

use crate::judge::value_of;
use crate::kernel::now;

/// The number of powers of four that fit into a counter.
const INCREMENTS_PER_KEY: usize = 31;

/// Shared by all simulated processes. Never locked while a thread blocks.
#[derive(Default)]
pub struct Counters(Mutex<Vec<Counter>>);

#[derive(Default, Debug)]
struct Counter {
    /// The start of each increment, or None if it was definitely refused.
    starts: Vec<Option<Duration>>,
    answers: Vec<Answer>,
}

/// A number that a read or an increment has returned.
#[derive(Debug)]
struct Answer {
    start: Duration,
    end: Duration,
    number: i64,
    /// What the call has added, which is 0 for a read.
    amount: i64,
}

fn key_of(index: usize) -> String {
    format!("counter{index}")
}

impl Counters {
    /// Makes one increment with `call`, which gets the key and the amount.
    pub fn increment(&self, call: impl FnOnce(&[u8], i64) -> Result<i64, Error>) {
        let (start, mut counters) = (now(), self.0.lock());
        if counters
            .last()
            .is_none_or(|last| last.starts.len() == INCREMENTS_PER_KEY)
        {
            counters.push(Counter::default());
        }
        let index = counters.len() - 1;
        let nth = counters[index].starts.len();
        counters[index].starts.push(Some(start));
        drop(counters);

        let (key, amount) = (key_of(index), 1 << (2 * nth));
        let result = call(key.as_bytes(), amount);
        debug!("{key}: increment {nth} from {start:?} -> {result:x?}");
        match result {
            Ok(number) => self.record(index, start, number, amount),
            Err(error) if error.may_have_taken_effect() => (),
            Err(_) => self.0.lock()[index].starts[nth] = None,
        }
    }

    /// Reads the counter that is in use.
    pub fn read(&self, client: &StoreClient) -> Result<(), Error> {
        let last = self.0.lock().len().checked_sub(1);
        last.map_or(Ok(()), |index| self.read_at(client, index))
    }

    /// Touches the counter that is in use. That writes its number again, and must not undo an increment.
    pub fn touch(&self, client: &StoreClient) -> Result<(), Error> {
        let (start, last) = (now(), self.0.lock().len().checked_sub(1));
        if let Some(index) = last
            && !client.touch(key_of(index).as_bytes(), None)?
        {
            self.record(index, start, 0, 0);
        }
        Ok(())
    }

    fn read_at(&self, client: &StoreClient, index: usize) -> Result<(), Error> {
        let start = now();
        let number = value_of(&client.get(key_of(index).as_bytes())?);
        self.record(index, start, number.unwrap_or(0) as i64, 0);
        Ok(())
    }

    fn record(&self, index: usize, start: Duration, number: i64, amount: i64) {
        let end = now();
        self.0.lock()[index].answers.push(Answer {
            start,
            end,
            number,
            amount,
        });
    }

    /// Reads all counters in the settled cluster, and panics if a promise was broken.
    pub fn check(&self, client: &StoreClient) {
        let count = self.0.lock().len();
        for index in 0..count {
            self.read_at(client, index)
                .expect("a settled cluster serves reads");
            let counter = &self.0.lock()[index];
            if let Err(why) = counter.check() {
                panic!("{}: {why}\n{counter:x?}", key_of(index));
            }
        }
    }
}

impl Counter {
    fn check(&self) -> Result<(), String> {
        for answer in &self.answers {
            let mut possible = 0;
            for (nth, start) in self.starts.iter().enumerate() {
                if start.is_some_and(|start| start < answer.end) {
                    possible |= 1 << (2 * nth);
                }
            }
            if !contains(possible, answer.number) {
                return Err(format!(
                    "{answer:x?} counts an increment twice, or one that was not made"
                ));
            }
            if !contains(answer.number, answer.amount) {
                return Err(format!("{answer:x?} lacks its own increment"));
            }
            if let Some(other) = self.answers.iter().find(|other| !answer.agrees_with(other)) {
                return Err(format!("{answer:x?} contradicts {other:x?}"));
            }
        }
        Ok(())
    }
}

impl Answer {
    fn agrees_with(&self, other: &Answer) -> bool {
        let has_seen_this = self.amount != 0 && contains(other.number, self.amount);
        if has_seen_this && other.amount != self.amount {
            // The other call came later, so it found at least this result before it added its own amount.
            return contains(other.number - other.amount, self.number);
        }
        let may_be_later = other.start < self.end && contains(self.number, other.number);
        contains(other.number, self.number) || may_be_later
    }
}

/// Returns true if `number` counts every increment that `part` counts.
fn contains(number: i64, part: i64) -> bool {
    number & part == part
}

#[test]
fn the_judge_of_counters_notices_lost_repeated_and_refused_increments() {
    let ms = Duration::from_millis;
    // Each answer has its start, its number and its amount, and takes 10 ms.
    let is_right = |answers: &[(u64, i64, i64)]| {
        let answer = |&(start, number, amount): &(u64, i64, i64)| Answer {
            start: ms(start),
            end: ms(start + 10),
            number,
            amount,
        };
        let starts = vec![Some(ms(0)), Some(ms(0)), None];
        let answers = answers.iter().map(answer).collect();
        Counter { starts, answers }.check().is_ok()
    };
    assert!(is_right(&[(0, 5, 1), (0, 4, 4), (5, 0, 0), (20, 5, 0)]));
    assert!(!is_right(&[(0, 1, 1), (0, 4, 4)]), "lost");
    assert!(!is_right(&[(0, 5, 1), (0, 5, 4)]), "the same number");
    assert!(!is_right(&[(0, 1, 1), (20, 2, 0)]), "repeated");
    assert!(!is_right(&[(0, 1, 1), (20, 0, 0)]), "stale");
    assert!(!is_right(&[(20, 16, 0)]), "refused");
}
