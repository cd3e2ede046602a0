//! `Executor`: turns the requests that wait at the leader into frames.
//!
//! It never waits for a frame to fill. The busier the cluster is, the more requests arrive while the last frames are
//! in flight, and the more of them share the next one.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::core::Received;
use super::draft::{Changes, Draft};
use super::message::{Language, Mail};
use crate::store::local::{Frame, Index, Local};

/// Runs requests in the language of the native clients, and replies to each.
pub(crate) type RunKeys = fn(&mut Draft<'_>, &[Received]);

/// The Redis port of a node.
pub(crate) trait Port: Send + Sync {
    /// Runs requests at the leader, and replies to each.
    fn run(&self, draft: &mut Draft<'_>, requests: &[Received]);

    /// Learns at the leader that native clients have changed these keys. Returns true if it then needs a frame.
    fn observe(&self, keys: &mut dyn Iterator<Item = &[u8]>) -> bool;

    /// Takes a message from a frame that has committed. It must not block.
    fn receive(&self, message: &[u8]);
}

pub(super) struct Executor<'a> {
    local: &'a Local,
    run_keys: RunKeys,
    members: usize,
    /// The index and the version of the last frame.
    end: (Index, i64),
    tail: VecDeque<Changes>,
}

impl<'a> Executor<'a> {
    pub fn new(local: &'a Local, run_keys: RunKeys, members: usize, end: (Index, i64)) -> Self {
        Executor {
            local,
            run_keys,
            members,
            end,
            tail: VecDeque::new(),
        }
    }

    /// Runs a batch, and passes its frames to `propose`.
    ///
    /// Each language gets a frame of its own, because the Redis port keeps its keys open until its frame ends. That
    /// reorders only requests of different clients.
    pub fn run(
        &mut self,
        mut batch: Vec<Received>,
        port: Option<&dyn Port>,
        mut propose: impl FnMut(Frame, Vec<Mail>),
    ) {
        let is_native = |it: &mut Received| it.request.language == Language::Keys;
        let native = Vec::from_iter(batch.extract_if(.., is_native));
        let mut has_waiters = false;
        if !native.is_empty() {
            self.make_frame(&native, self.run_keys, &mut propose);
            let changes = self.tail.back().expect("a frame has just been made");
            has_waiters = port.is_some_and(|port| port.observe(&mut changes.keys()));
        }
        if !batch.is_empty() || has_waiters {
            let run = |draft: &mut Draft<'_>, requests: &[Received]| match port {
                Some(port) => port.run(draft, requests),
                None => refuse(draft, requests, "the leader has no Redis port"),
            };
            self.make_frame(&batch, run, &mut propose);
        }
    }

    fn make_frame(
        &mut self,
        requests: &[Received],
        run: impl FnOnce(&mut Draft<'_>, &[Received]),
        propose: &mut impl FnMut(Frame, Vec<Mail>),
    ) {
        let applied = self.local.applied();
        self.tail.retain(|changes| changes.index > applied);
        let now = self.local.date();
        let begin = || Draft::new(self.local, &self.tail, self.end, now, self.members);
        let mut draft = begin();
        // A bug in one command must not stop all writes. Nobody has seen the draft, so it can simply be dropped.
        if catch_unwind(AssertUnwindSafe(|| run(&mut draft, requests))).is_err() {
            draft = begin();
            refuse(&mut draft, requests, "a command has panicked at the leader");
        }
        let (frame, mail, changes) = draft.finish();
        self.end = (frame.index, frame.version);
        self.tail.push_back(changes);
        propose(frame, mail);
    }
}

fn refuse(draft: &mut Draft<'_>, requests: &[Received], reason: &str) {
    for received in requests {
        draft.refuse(received, reason);
    }
}
