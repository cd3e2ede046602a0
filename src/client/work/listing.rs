//! `Lister`: decides which task of a record is a worker's file, and when that worker should run it. It makes no calls.
//!
//! A task belongs to the *share* of one of the running workers that have listed it, chosen by rendezvous hashing.
//! Shares only decide the order of the work, because any worker may claim any task on its list.

use super::files::{Fingerprint, Input};
use super::plan::Plan;
use super::record::{Listing, Record, State, Task};
use crate::base::rng::mix;
use crate::hashing::rendezvous::hash;

/// A worker does not add itself to this many listings of a task, unless the task is in its share or it claims the
/// task. Dozens of machines with equal lists would otherwise all write every record.
const MAX_LISTINGS: usize = 8;

/// The groups of waiting tasks, in the order in which a worker takes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// The task has finished, but only a digest can tell whether that was for a copy of this machine's file.
    Compare,
    /// The tasks that no other running worker has listed, and those that were interrupted.
    Urgent,
    /// This worker's share of the other tasks.
    Own,
    /// The shares of other workers. They are in a random order, or all helpers would compete for the same task.
    Foreign(u64),
    /// Retries come late and in rounds, by their number of failures. That gives the cause of a failure time to pass.
    Retry(u32),
}

/// What a task means for one worker.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Standing {
    Queued(Priority),
    /// Another worker is running the task, or is better placed to run it.
    Elsewhere,
    Done,
    Failed(Box<Task>),
}

impl Standing {
    pub fn is_finished(&self) -> bool {
        matches!(self, Standing::Done | Standing::Failed(_))
    }
}

/// Why a task is the one for a machine's file, from the strongest reason to the weakest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    /// The task has finished for a file with this very stamp.
    Finished,
    /// This machine has listed the file for this task, and the file has not changed.
    Unchanged,
    /// Nothing shows that the task is for another file.
    Copy,
    /// The file differs, but it may be shared with the machine whose command is changing it. The result will tell.
    InUse,
}

/// A name on a worker's list.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    pub name: &'a [u8],
    pub position: usize,
    pub input: Option<Input>,
}

/// A worker, and what it knows of the other workers.
#[derive(Clone)]
pub(super) struct Lister {
    pub worker: u64,
    pub session: String,
    pub host: String,
    /// A hash of the current directory.
    pub directory: u32,
    pub plan: Plan,
}

impl Lister {
    /// Returns the fingerprints that this machine has recorded for a name.
    pub fn known(&self, record: &Record, name: &[u8]) -> Vec<Fingerprint> {
        let listings = record.tasks.iter().flat_map(|task| &task.listings);
        let own = listings.filter(|listing| self.is_machine_of(listing, name));
        own.filter_map(|listing| listing.file).collect()
    }

    /// Enters this worker's listing, and returns its task. A second call changes nothing.
    pub fn list<'a>(&self, record: &'a mut Record, item: Item<'_>) -> &'a mut Task {
        let file = item.input.map(|input| input.fingerprint);
        let chosen = self.choose(record, item).unwrap_or_else(|| {
            record.tasks.push(Task::default());
            record.tasks.len() - 1
        });
        // A task that no machine has any more was for an earlier version of a file.
        let mut at = chosen;
        for other in (0..record.tasks.len())
            .rev()
            .filter(|other| *other != chosen)
        {
            let listings = &mut record.tasks[other].listings;
            let removed = listings.extract_if(.., |listing| self.replaces(listing, item));
            if removed.count() > 0 && listings.is_empty() {
                record.tasks.remove(other);
                at -= usize::from(other < chosen);
            }
        }
        let order = (self.worker, item.position);
        record.order = Some(record.order.map_or(order, |earlier| earlier.min(order)));

        let task = &mut record.tasks[at];
        if file.is_some() && has_run_without_file(task) {
            task.reset();
        }
        if task.run().is_none() {
            task.file = task.file.or(file);
        } else if file.is_none() && task.file.is_some() {
            // A listing without the file would hide who has had it.
            return task;
        } else if task
            .listings
            .iter()
            .any(|listing| self.is_machine_of(listing, item.name) && listing.file == file)
        {
            // A run that skips finished tasks should not have to write them.
            return task;
        }
        if task.listings.len() < MAX_LISTINGS
            || self.earlier(task, item).is_some()
            || task.run().is_none() && self.is_owner(task, item.name)
        {
            self.enter(task, item);
        }
        task
    }

    /// Makes a task that [`list`](Lister::list) has returned wait again.
    pub fn reopen(&self, task: &mut Task, item: Item<'_>) {
        task.reset();
        self.enter(task, item);
    }

    /// Claims a task that [`list`](Lister::list) has returned.
    pub fn claim(&self, task: &mut Task, item: Item<'_>) {
        self.enter(task, item);
        task.file = item.input.map(|input| input.fingerprint);
        task.state = State::Running {
            session: self.session.clone(),
            origin: item.input.map(|input| input.origin),
        };
    }

    /// Judges a task that [`list`](Lister::list) has returned, and that no slot of this worker has.
    pub fn standing(&self, task: &Task, item: Item<'_>) -> Standing {
        Standing::Queued(match &task.state {
            State::Finished(_) if needs_digest(task, item) => Priority::Compare,
            State::Finished(run) if run.failure.is_none() => return Standing::Done,
            State::Finished(_) => return Standing::Failed(Box::new(task.clone())),
            // This claim is left from a write whose reply was lost.
            State::Running { session, .. } if *session == self.session => Priority::Urgent,
            State::Running { .. } => return Standing::Elsewhere,
            _ if self.has_better_peer(task, item) => return Standing::Elsewhere,
            State::Abandoned(_) => Priority::Urgent,
            State::Waiting if task.failures > 0 => Priority::Retry(task.failures),
            State::Waiting if self.is_alone(task) => Priority::Urgent,
            State::Waiting if self.is_owner(task, item.name) => Priority::Own,
            State::Waiting => Priority::Foreign(draw(item.name, !self.worker)),
        })
    }

    /// Returns the position of the task that is for this machine's file, if there is one.
    pub fn choose(&self, record: &Record, item: Item<'_>) -> Option<usize> {
        let is_new_here = record
            .tasks
            .iter()
            .all(|task| self.earlier(task, item).is_none());
        let tasks = record.tasks.iter().enumerate();
        let matches =
            tasks.filter_map(|(at, task)| Some((self.compare(task, item, is_new_here)?, at)));
        matches.min().map(|(_, at)| at)
    }

    /// `is_new_here` is true if this worker finds no listing of the name that it replaces.
    fn compare(&self, task: &Task, item: Item<'_>, is_new_here: bool) -> Option<Match> {
        let earlier = self.earlier(task, item);
        if task.run().is_some() && has_stamp(task, item) {
            return Some(Match::Finished);
        }
        if differs(task, item) {
            // Clones of one disk look like a shared one. Each waits only once, or they would all run one after another.
            let may_wait = is_new_here || earlier.is_some();
            let own = item.input.map(|input| input.origin);
            let is_in_use = matches!(task.state, State::Running { origin, .. } if origin == own);
            return (may_wait && is_in_use).then_some(Match::InUse);
        }
        if is_beyond_proof(task, item) {
            return None;
        }
        // A file that is gone has not changed. Commands such as `gzip` remove their files.
        let stamp = item.input.map(|input| input.fingerprint.stamp);
        match earlier {
            Some(listing) if stamp.is_none() || stamp == listing.file.map(|file| file.stamp) => {
                Some(Match::Unchanged)
            }
            // A new stamp outdates a result even if the sample is the same.
            Some(_) if task.run().is_some() => None,
            _ => Some(Match::Copy),
        }
    }

    fn earlier<'a>(&self, task: &'a Task, item: Item<'_>) -> Option<&'a Listing> {
        task.listings
            .iter()
            .find(|listing| self.replaces(listing, item))
    }

    /// Puts this worker's listing in the place of those that it replaces.
    fn enter(&self, task: &mut Task, item: Item<'_>) {
        let (listings, file) = (
            &mut task.listings,
            item.input.map(|input| input.fingerprint),
        );
        if let Some(own) = listings
            .iter_mut()
            .find(|listing| listing.worker == self.worker)
        {
            own.file = file;
            return;
        }
        let replaced = listings.extract_if(.., |listing| self.replaces(listing, item));
        let on_host = replaced.filter(|listing| listing.host == self.host);
        let failures = on_host.map(|listing| listing.failures).sum();
        if listings.len() >= MAX_LISTINGS
            && let Some(ended) = listings
                .iter()
                .position(|listing| !self.plan.is_alive(listing.worker))
        {
            listings.remove(ended);
        }
        listings.push(Listing {
            worker: self.worker,
            host: self.host.clone(),
            directory: self.directory_of(item.name),
            file,
            failures,
        });
    }

    fn directory_of(&self, name: &[u8]) -> u32 {
        if name.starts_with(b"/") {
            0
        } else {
            self.directory
        }
    }

    fn is_machine_of(&self, listing: &Listing, name: &[u8]) -> bool {
        listing.host == self.host && listing.directory == self.directory_of(name)
    }

    /// Returns true for this worker's own listing, and for a listing from an earlier run on this machine or on one
    /// that shares the file. A later run may have seen a newer file than this worker knows of.
    fn replaces(&self, listing: &Listing, item: Item<'_>) -> bool {
        let files = listing.file.zip(item.input);
        let is_shared = files.is_some_and(|(file, own)| file.place == own.fingerprint.place);
        listing.worker == self.worker
            || (is_shared || self.is_machine_of(listing, item.name))
                && listing.worker < self.worker
                && !self.plan.is_alive(listing.worker)
    }

    /// Returns the listings of the other running workers.
    fn peers<'a>(&self, task: &'a Task) -> impl Iterator<Item = &'a Listing> {
        let is_peer = |listing: &&Listing| {
            listing.worker != self.worker && self.plan.is_alive(listing.worker)
        };
        task.listings.iter().filter(is_peer)
    }

    /// Returns true if no other running worker has listed the task.
    pub fn is_alone(&self, task: &Task) -> bool {
        self.peers(task).next().is_none()
    }

    fn is_owner(&self, task: &Task, name: &[u8]) -> bool {
        self.peers(task)
            .all(|peer| draw(name, peer.worker) < draw(name, self.worker))
    }

    /// Returns true if a peer has the file that this machine lacks, or if the task has failed less often on a peer's
    /// machine. Some worker is always among the best, so they cannot all wait for each other.
    fn has_better_peer(&self, task: &Task, item: Item<'_>) -> bool {
        let handicap = |lacks_file: bool, host: &str, worker: u64| {
            let on_host = task.listings.iter().filter(|listing| listing.host == host);
            let of_worker = on_host.clone().filter(|listing| listing.worker == worker);
            let failures = |listing: &Listing| listing.failures;
            (
                lacks_file,
                on_host.map(failures).sum::<u32>(),
                of_worker.map(failures).sum::<u32>(),
            )
        };
        let own = handicap(item.input.is_none(), &self.host, self.worker);
        self.peers(task)
            .any(|peer| handicap(peer.file.is_none(), &peer.host, peer.worker) < own)
    }
}

/// Returns true if a finished task can run again on this machine, because its file has been neither removed nor edited.
pub(super) fn is_repeatable(task: &Task, item: Item<'_>) -> bool {
    task.run().is_some_and(|run| run.altered.is_none())
        && (task.file.is_none() || item.input.is_some())
}

/// Returns true if a task has finished on a machine on which its name was no file. Format 1 does not know that.
fn has_run_without_file(task: &Task) -> bool {
    task.file.is_none()
        && task
            .run()
            .is_some_and(|run| run.command.is_some() && run.altered.is_none())
}

fn draw(name: &[u8], worker: u64) -> u64 {
    mix(hash(name) ^ mix(worker))
}

/// Returns true if a file has the size and the time with which the task's attempt has found it, or has left it.
fn has_stamp(task: &Task, item: Item<'_>) -> bool {
    item.input.is_some_and(|input| {
        let altered = task.run().and_then(|run| run.altered);
        task.file.is_some_and(|file| input.has_stamp_of(&file))
            || altered == Some(input.fingerprint.stamp)
    })
}

/// Returns true if the task is known to be for another file. A machine that lacks the file cannot tell.
fn differs(task: &Task, item: Item<'_>) -> bool {
    let files = task.file.zip(item.input);
    files.is_some_and(|(file, own)| file.differs_from(&own.fingerprint))
}

/// Returns true if a task has finished without the digest that could show a large file to be a copy.
fn is_beyond_proof(task: &Task, item: Item<'_>) -> bool {
    task.run().is_some()
        && task.file.is_some_and(|file| file.digest.is_none())
        && item.input.is_some_and(|input| input.is_large())
}

fn needs_digest(task: &Task, item: Item<'_>) -> bool {
    task.file.is_some_and(|file| file.digest.is_some())
        && item
            .input
            .is_some_and(|input| input.fingerprint.digest.is_none())
        && !has_stamp(task, item)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::work::record::Run;

    const URGENT: Standing = Standing::Queued(Priority::Urgent);

    /// Returns a worker. Those below 10 have ended.
    fn worker(worker: u64, host: &str) -> Lister {
        Lister {
            worker,
            session: format!("{host}:{worker}"),
            host: host.into(),
            directory: 1,
            plan: Plan {
                newest: 1_000,
                sessions: (10..100)
                    .map(|number| (number.to_string(), number))
                    .collect(),
                ..Plan::default()
            },
        }
    }

    fn name(name: &[u8]) -> Item<'_> {
        Item {
            name,
            position: 0,
            input: None,
        }
    }

    fn file(stamp: u64, sample: u64, digest: Option<u64>) -> Item<'static> {
        let fingerprint = Fingerprint {
            stamp,
            sample,
            place: 100 * stamp + sample,
            digest,
        };
        Item {
            input: Some(Input {
                fingerprint,
                size: 0,
                origin: stamp,
                has_precise_time: true,
            }),
            ..name(b"a")
        }
    }

    fn list(record: &mut Record, lister: &Lister, item: Item<'_>) -> Standing {
        let standing = lister.standing(lister.list(record, item), item);
        let before = record.clone();
        lister.list(record, item);
        assert_eq!(*record, before, "a second listing has changed the record");
        standing
    }

    /// Returns a record whose task an ended worker on the host `a` has finished.
    fn finished(item: Item<'_>, altered: Option<u64>) -> Record {
        let mut record = Record::default();
        worker(1, "a").list(&mut record, item).state = State::Finished(Run {
            altered,
            ..Run::default()
        });
        record
    }

    #[test]
    fn a_changed_file_replaces_its_task_and_a_different_file_gets_another() {
        let changed = file(2, 2, None);
        for (host, item, standing, tasks) in [
            ("a", file(1, 1, None), Standing::Done, 1),
            ("a", name(b"a"), Standing::Done, 1),
            ("a", changed, URGENT, 1),
            ("a", file(2, 1, None), URGENT, 1),
            ("b", file(2, 1, None), Standing::Done, 1),
            ("b", name(b"a"), Standing::Done, 1),
            ("b", changed, URGENT, 2),
            ("b", file(1, 2, None), URGENT, 2),
        ] {
            let mut record = finished(file(1, 1, None), None);
            assert_eq!(list(&mut record, &worker(11, host), item), standing);
            assert_eq!(record.tasks.len(), tasks);
        }
    }

    #[test]
    fn a_result_stays_while_some_machine_has_the_old_file() {
        let mut record = finished(file(1, 1, None), None);
        list(&mut record, &worker(2, "b"), file(5, 1, None));
        assert_eq!(
            list(&mut record, &worker(11, "a"), file(2, 2, None)),
            URGENT
        );
        assert_eq!(record.tasks[0].hosts(), ["b"]);
        list(&mut record, &worker(12, "b"), file(6, 2, None));
        assert_eq!(
            (record.tasks.len(), record.tasks[0].hosts()),
            (1, vec!["a", "b"])
        );
    }

    #[test]
    fn a_worker_that_has_seen_an_old_file_leaves_the_result_of_a_later_run() {
        let (mut record, slow) = (Record::default(), worker(2, "a"));
        slow.list(&mut record, file(1, 1, None));
        let mut later = worker(3, "a");
        later.plan.sessions.insert(slow.session.clone(), 2);
        later.list(&mut record, file(2, 2, None)).state = State::Finished(Run::default());
        list(&mut record, &slow, file(1, 1, None));
        assert!(record.tasks[1].run().is_some());
    }

    #[test]
    fn large_files_need_a_digest_only_if_their_stamps_differ() {
        for (item, standing) in [
            (file(1, 1, None), Standing::Done),
            (file(2, 1, None), Standing::Queued(Priority::Compare)),
            (file(2, 1, Some(7)), Standing::Done),
            (file(2, 1, Some(8)), URGENT),
        ] {
            let mut record = finished(file(1, 1, Some(7)), None);
            assert_eq!(list(&mut record, &worker(11, "b"), item), standing);
        }
    }

    #[test]
    fn a_file_that_its_own_task_changes_does_not_run_again_on_any_machine() {
        for host in ["a", "b"] {
            let mut record = finished(file(1, 1, None), Some(2));
            assert_eq!(
                list(&mut record, &worker(11, host), file(2, 2, None)),
                Standing::Done
            );
        }
        let (mut record, first, mut halfway) =
            (Record::default(), worker(11, "a"), file(3, 3, None));
        first.claim(first.list(&mut record, file(1, 1, None)), file(1, 1, None));
        halfway.input.as_mut().unwrap().origin = 1;
        assert_eq!(
            list(&mut record, &worker(12, "b"), halfway),
            Standing::Elsewhere
        );
    }

    #[test]
    fn a_machine_that_lacks_a_file_does_not_finish_its_task_for_a_machine_that_has_it() {
        let mut record = Record::default();
        list(&mut record, &worker(11, "a"), file(1, 1, None));
        assert_eq!(
            list(&mut record, &worker(12, "b"), name(b"a")),
            Standing::Elsewhere
        );

        let (mut record, run) = (
            Record::default(),
            Run {
                command: Some(0),
                ..Run::default()
            },
        );
        worker(1, "b").list(&mut record, name(b"a")).state = State::Finished(run);
        assert_eq!(
            list(&mut record, &worker(2, "c"), name(b"a")),
            Standing::Done
        );
        assert_eq!(
            list(&mut record, &worker(11, "a"), file(1, 1, None)),
            URGENT
        );
        assert_eq!(record.tasks.len(), 1);
    }

    #[test]
    fn a_finished_task_of_format_1_stays_finished_until_its_file_changes() {
        let mut record = Record::decode(b"1 done 0 a:1:f").unwrap();
        assert_eq!(
            list(&mut record, &worker(1, "a"), file(1, 1, None)),
            Standing::Done
        );
        assert_eq!(
            list(&mut record, &worker(2, "b"), file(2, 2, None)),
            Standing::Done
        );
        assert_eq!(
            list(&mut record, &worker(11, "a"), file(3, 3, None)),
            URGENT
        );
    }

    #[test]
    fn each_task_has_one_owner_and_few_listings_however_many_workers_list_it() {
        let workers = Vec::from_iter((10..40).map(|number| worker(number, &number.to_string())));
        let (mut shares, mut listings) = ([0; 30], 0);
        for number in 0..900_u32 {
            let (mut record, bytes) = (Record::default(), number.to_le_bytes());
            for worker in &workers {
                list(&mut record, worker, name(&bytes));
            }
            listings += record.tasks[0].listings.len();
            for worker in &workers {
                if list(&mut record, worker, name(&bytes)) == Standing::Queued(Priority::Own) {
                    shares[worker.worker as usize - 10] += 1;
                }
            }
        }
        assert_eq!(shares.iter().sum::<u32>(), 900);
        assert!(
            shares.iter().all(|share| (12..50).contains(share)),
            "{shares:?}"
        );
        assert!(listings < 900 * 10, "{listings}");
    }

    #[test]
    fn a_retry_goes_to_the_running_machine_on_which_it_has_failed_least() {
        let (mut record, retry) = (Record::default(), Standing::Queued(Priority::Retry(1)));
        list(&mut record, &worker(11, "a"), name(b"a"));
        list(&mut record, &worker(1, "ended"), name(b"a"));
        (
            record.tasks[0].failures,
            record.tasks[0].listings[0].failures,
        ) = (1, 1);
        assert_eq!(list(&mut record, &worker(11, "a"), name(b"a")), retry);
        assert_eq!(list(&mut record, &worker(12, "b"), name(b"a")), retry);
        assert_eq!(
            list(&mut record, &worker(11, "a"), name(b"a")),
            Standing::Elsewhere
        );
        assert_eq!(
            list(&mut record, &worker(13, "a"), name(b"a")),
            Standing::Elsewhere
        );
    }
}
