//! Decides to whose share a waiting task belongs.
//!
//! The owner is chosen by rendezvous hashing among the workers that have listed the task. A record needs to name only
//! the winner so far, with whom the next worker compares itself. Shares only decide the order of the work, because
//! any worker may claim any task on its list.

use super::record::{Observation, Record, State};
use crate::base::rng::mix;
use crate::hashing::rendezvous::hash;

/// A worker that lists tasks.
pub(super) struct Lister {
    pub session: String,
    /// True if failed tasks should wait again.
    pub resets_failed: bool,
}

impl Lister {
    /// Returns the record of the task `name` after this worker has listed it, or `None` if nothing is to be written.
    pub fn revise(&self, name: &[u8], seen: &Observation) -> Option<Record> {
        let (own, owner) = (&self.session, &seen.record.worker);
        let draw = |id: &str| mix(hash(name) ^ hash(id.as_bytes()));
        let is_retry = seen.record.failures > 0;
        let (state, worker) = match seen.record.state {
            State::Failed if self.resets_failed => {
                return Some(Record {
                    worker: own.clone(),
                    ..Record::new(State::Shared)
                });
            }
            State::Failed | State::Done => return None,
            _ if owner == own => return None,
            // The new version tells the claim's owner that the task is shared, in case it needs a retry.
            State::Running if seen.is_worker_alive => (State::Running, owner),
            State::Running => return None,
            // A retry belongs to no share, and keeps the name of the worker on which it has failed.
            State::Listed if is_retry && seen.is_worker_alive => (State::Shared, owner),
            _ if is_retry => return None,
            state if !seen.is_worker_alive => (state, own),
            _ if draw(own) > draw(owner) => (State::Shared, own),
            State::Listed => (State::Shared, owner),
            State::Shared => return None,
        };
        Some(Record {
            state,
            worker: worker.clone(),
            ..seen.record.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state and the owner of a task after these workers have listed it.
    fn listed_by(name: usize, sessions: &[&str]) -> (State, String) {
        let mut record = Record::new(State::Listed);
        for session in sessions {
            let is_worker_alive = !["", "dead"].contains(&record.worker.as_str());
            let seen = Observation {
                record,
                version: 1,
                is_worker_alive,
            };
            let lister = Lister {
                session: session.to_string(),
                resets_failed: false,
            };
            record = lister
                .revise(name.to_string().as_bytes(), &seen)
                .unwrap_or(seen.record);
        }
        (record.state, record.worker)
    }

    #[test]
    fn shares_are_even_in_whatever_order_the_workers_start() {
        let owners = |sessions| Vec::from_iter((0..900).map(|name| listed_by(name, sessions)));
        let all = owners(&["a", "b", "c"]);
        assert_eq!(all, owners(&["c", "a", "b"]));
        for worker in ["a", "b", "c"] {
            let share = all
                .iter()
                .filter(|owner| **owner == (State::Shared, worker.into()))
                .count();
            assert!((250..350).contains(&share), "{worker} has {share}");
        }
    }

    #[test]
    fn a_worker_shares_nothing_with_itself_or_its_earlier_run() {
        assert_eq!(
            listed_by(0, &["dead", "a", "a"]),
            (State::Listed, "a".into())
        );
    }
}
