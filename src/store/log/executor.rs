//! `Executor`: turns the requests that wait at the leader into frames.
//!
//! It never waits for a frame to fill. The busier the cluster is, the more requests arrive while the last frames are
//! in flight, and the more of them share the next one.

use std::collections::VecDeque;
use std::mem;

use super::core::Received;
use super::draft::{Changes, Draft};
use super::message::{Language, Mail};
use crate::store::local::{Frame, Index, Local};

/// Runs requests in the language of the native clients, and replies to each.
pub(crate) type RunKeys = fn(&mut Draft<'_>, &[Received]);

/// The Redis port of a node.
pub(crate) trait Port: Send + Sync {
    /// Runs the first requests at the leader, and replies to each. Returns their number, which is not 0 if there are
    /// any. The others get the next frame.
    fn run(&self, draft: &mut Draft<'_>, requests: &[Received]) -> usize;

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
        let (run_keys, mut has_waiters) = (self.run_keys, false);
        if !native.is_empty() {
            self.make_frame(|draft| run_keys(draft, &native), &mut propose);
            let changes = self.tail.back().expect("a frame has just been made");
            has_waiters = port.is_some_and(|port| port.observe(&mut changes.keys()));
        }
        let mut rest = &batch[..];
        while mem::take(&mut has_waiters) || !rest.is_empty() {
            let run = |draft: &mut Draft<'_>| match port {
                Some(port) => port.run(draft, rest),
                None => refuse(draft, rest),
            };
            rest = &rest[self.make_frame(run, &mut propose)..];
        }
    }

    fn make_frame<T>(
        &mut self,
        run: impl FnOnce(&mut Draft<'_>) -> T,
        propose: &mut impl FnMut(Frame, Vec<Mail>),
    ) -> T {
        let applied = self.local.applied();
        self.tail.retain(|changes| changes.index > applied);
        let now = self.local.date();
        let mut draft = Draft::new(self.local, &self.tail, self.end, now, self.members);
        let result = run(&mut draft);
        let (frame, mail, changes) = draft.finish();
        self.end = (frame.index, frame.version);
        self.tail.push_back(changes);
        propose(frame, mail);
        result
    }
}

fn refuse(draft: &mut Draft<'_>, requests: &[Received]) -> usize {
    for received in requests {
        draft.refuse(received, "the leader has no Redis port");
    }
    requests.len()
}
