//! `Logins`: makes a login wait for its slow hash, and a failed login for its penalty.
//!
//! A connection that waits has no thread. One thread computes all hashes, so a flood of guesses takes one processor and
//! the memory of one hash at most. It serves the pairs of address and user in turn, so the flood does not hold up other
//! clients. A password that the node has seen before needs no hash.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use crate::auth::{Gate, Guess, Login, MAX_PASSWORD, Verdict};
use crate::base::budget::Waker;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Workers;
use crate::sys::{Instant, Mutex};

/// A failed login is answered after this time at the earliest, whether or not the user exists.
const PENALTY: Duration = Duration::from_secs(1);

/// How long a login waits for its hash.
const HASH_TIMEOUT: Duration = Duration::from_secs(10);

/// The most logins that wait for a hash.
const MAX_WAITING: usize = 10_000;

const BUSY: Reply =
    Reply::unavailable("UNAVAILABLE too many logins are waiting for their passwords to be checked");

pub(crate) struct Logins {
    gate: Arc<Gate>,
    /// The lock is held only to add or take an attempt.
    queue: Arc<Mutex<Queue>>,
    /// Gets one job for each attempt in the queue.
    hasher: Arc<Workers<()>>,
}

/// A login that waits. It belongs to its connection, so the hasher skips it once the connection has ended.
pub(crate) struct Attempt {
    gate: Arc<Gate>,
    login: Login,
    user: Vec<u8>,
    password: Vec<u8>,
    began: Instant,
    needs_hash: AtomicBool,
    waker: Waker,
}

/// An address and a user.
type Source = (IpAddr, Vec<u8>);

#[derive(Default)]
struct Queue {
    attempts: BTreeMap<Source, VecDeque<Weak<Attempt>>>,
    /// The keys of `attempts`, in the order in which they are served.
    order: VecDeque<Source>,
    len: usize,
}

impl Logins {
    pub fn new(gate: &Arc<Gate>) -> Logins {
        let queue = Arc::new(Mutex::new(Queue::default()));
        let shared_queue = queue.clone();
        let hasher = Workers::new(1, move |()| {
            let next = shared_queue.lock().pop();
            if let Some(attempt) = next {
                attempt.hash();
            }
        });
        Logins {
            gate: gate.clone(),
            queue,
            hasher,
        }
    }

    /// Is ready once [`Gate::log_in`] may give the answer to a guess. `attempt` keeps the state between the calls for
    /// one guess. Only a success calls `waker`, so the caller must also poll from time to time.
    pub fn poll(
        &self,
        attempt: &mut Option<Arc<Attempt>>,
        guess: Guess<'_>,
        login: &Login,
        waker: Waker,
    ) -> Poll<Result<(), Reply>> {
        let Some(users) = self.gate.users.get() else {
            return Poll::Ready(Ok(()));
        };
        if guess.user.len().max(guess.password.len()) > MAX_PASSWORD {
            return Poll::Ready(Err(Reply::failure(format!(
                "a name or password may have at most {MAX_PASSWORD} bytes"
            ))));
        }
        let Some(waiting) = attempt.take() else {
            let verdict = users.judge(guess);
            if verdict == Verdict::Right {
                return Poll::Ready(Ok(()));
            }
            *attempt = Some(self.begin(guess, verdict, login, waker));
            return Poll::Pending;
        };
        let waited = waiting.began.elapsed();
        match waiting.verdict() {
            Verdict::Right => Poll::Ready(Ok(())),
            Verdict::Wrong if waited >= PENALTY => Poll::Ready(Ok(())),
            Verdict::Unknown if waited >= HASH_TIMEOUT => Poll::Ready(Err(BUSY)),
            Verdict::Wrong | Verdict::Unknown => {
                *attempt = Some(waiting);
                Poll::Pending
            }
        }
    }

    /// Returns a new attempt. If it needs a hash and there is no room or no thread for that, it will time out.
    fn begin(
        &self,
        guess: Guess<'_>,
        verdict: Verdict,
        login: &Login,
        waker: Waker,
    ) -> Arc<Attempt> {
        let needs_hash = verdict == Verdict::Unknown;
        let attempt = Arc::new(Attempt {
            gate: self.gate.clone(),
            login: login.clone(),
            user: guess.user.to_vec(),
            password: guess.password.to_vec(),
            began: Instant::now(),
            needs_hash: AtomicBool::new(needs_hash),
            waker,
        });
        let mut queue = self.queue.lock();
        if needs_hash && queue.len < MAX_WAITING && self.hasher.run(()).is_ok() {
            queue.push(&attempt);
        }
        attempt
    }
}

impl Attempt {
    fn guess(&self) -> Guess<'_> {
        Guess {
            user: &self.user,
            password: &self.password,
        }
    }

    /// Returns the verdict, which stays unknown only until the hash has been computed.
    fn verdict(&self) -> Verdict {
        // The flag is read first, because the hasher clears it after it has learned the password.
        let needs_hash = self.needs_hash.load(SeqCst);
        match self.gate.users.get().map(|users| users.judge(self.guess())) {
            Some(Verdict::Right) => Verdict::Right,
            Some(Verdict::Unknown) if needs_hash => Verdict::Unknown,
            _ => Verdict::Wrong,
        }
    }

    fn hash(&self) {
        if self.verdict() == Verdict::Unknown
            && let Some(users) = self.gate.users.get()
        {
            users.learn(self.guess());
        }
        self.needs_hash.store(false, SeqCst);
        if self.verdict() == Verdict::Right {
            (self.waker)();
        }
    }
}

/// A failure is reported even if the client does not wait for the answer.
impl Drop for Attempt {
    fn drop(&mut self) {
        if self.verdict() == Verdict::Wrong {
            self.gate.report_failed_login(&self.user, &self.login);
        }
    }
}

impl Queue {
    fn push(&mut self, attempt: &Arc<Attempt>) {
        let source = (attempt.login.peer.ip(), attempt.user.clone());
        let attempts = self.attempts.entry(source.clone()).or_default();
        if attempts.is_empty() {
            self.order.push_back(source);
        }
        attempts.push_back(Arc::downgrade(attempt));
        self.len += 1;
    }

    /// Removes the next attempt. Returns None if its connection no longer waits for it.
    fn pop(&mut self) -> Option<Arc<Attempt>> {
        let source = self.order.pop_front()?;
        let attempts = self.attempts.get_mut(&source)?;
        let next = attempts.pop_front()?;
        self.len -= 1;
        if attempts.is_empty() {
            self.attempts.remove(&source);
        } else {
            self.order.push_back(source);
        }
        next.upgrade()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_guesses_delays_another_user_or_address_by_one_hash() {
        let mut queue = Queue::default();
        let sources = [(1, "a"), (1, "a"), (1, "a"), (1, "b"), (2, "a")];
        let attempts = sources.map(|(host, user)| {
            let attempt = Arc::new(Attempt {
                gate: Arc::default(),
                login: Login {
                    closer: Weak::new(),
                    peer: ([127, 0, 0, host], 1).into(),
                },
                user: user.into(),
                password: Vec::new(),
                began: Instant::now(),
                needs_hash: AtomicBool::new(true),
                waker: Arc::new(|| ()),
            });
            queue.push(&attempt);
            attempt
        });
        for index in [0, 3, 4, 1, 2] {
            assert!(Arc::ptr_eq(&queue.pop().unwrap(), &attempts[index]));
        }
        assert!(queue.len == 0 && queue.attempts.is_empty());
    }
}
