//! `Member`: what a node has in every role.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use super::origin::{Origin, Ticks};
use crate::store::local::{Frame, Identity, Index, Recovered};
use crate::store::log::message::{Mail, Message, Process, Report, Slice};

/// What the core asks its driver to do.
pub(in crate::store::log) enum Output<C> {
    /// The message may be dropped if there is no link to the peer.
    Send(Process, Message),
    /// Drop the frames after the cut from the disk, and then call `on_stored` with the cut. The node may serve once
    /// it has applied the commits before this output.
    Start {
        identity: Identity,
        cut: Index,
    },
    /// Make reads wait for this frame, store it, and then call `on_stored`. `committed` is stored with it.
    Store {
        frame: Arc<Frame>,
        committed: Index,
    },
    /// Store that this frame, which is the last one, has committed. Then call `on_stored` with it.
    StoreCommit(Index),
    Commit(Committed<C>),
    /// Tell this caller that the outcome of its request is unknown.
    GiveUp(C),
    /// The node must stop.
    Refuse(Refusal),
}

/// A slice to apply.
pub(in crate::store::log) struct Committed<C> {
    pub slice: Arc<Slice>,
    /// For each reply, the caller that waits for it.
    pub callers: Vec<Option<C>>,
}

/// Why a node cannot take part in an epoch. Its data is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(in crate::store::log) enum Refusal {
    #[error("the other members have begun without this process; restart all of them")]
    TooLate,
    #[error("the members' directories belong to different clusters, or to one of another size")]
    OtherCluster,
    #[error("a member lacks writes that the others have, so its directory is empty or out of date")]
    Behind,
}

pub(super) struct Member<C> {
    pub origin: Origin<C>,
    pub outputs: VecDeque<Output<C>>,
    pub now: Ticks,
    /// The last frame that is on the disk. None until the start of the epoch is.
    pub stored: Option<Index>,
    pub committed: Index,
    /// The version of the last committed frame.
    committed_version: i64,
    /// The frames after `committed`, without gaps.
    tail: VecDeque<Arc<Slice>>,
    identity: Option<Identity>,
    /// The last commit that the disk has been told about without a frame.
    recorded: Index,
    /// The last frame at the previous tick.
    last_at_tick: Index,
}

impl<C> Member<C> {
    pub fn new(recovered: Recovered) -> Member<C> {
        // The clients of these frames have gone with the process that stored them.
        let without_mail = |frame| {
            let mail = Mail::default();
            Arc::new(Slice { frame, mail })
        };
        Member {
            origin: Origin::new(),
            outputs: VecDeque::new(),
            now: 0,
            stored: None,
            committed: recovered.committed,
            committed_version: recovered.version,
            tail: recovered.tail.into_iter().map(without_mail).collect(),
            identity: recovered.identity,
            recorded: recovered.committed,
            last_at_tick: 0,
        }
    }

    pub fn last(&self) -> Index {
        self.committed + self.tail.len() as Index
    }

    /// Returns the version of the last frame.
    pub fn version(&self) -> i64 {
        let last = self.tail.back();
        last.map_or(self.committed_version, |slice| slice.frame.version)
    }

    pub fn report(&self) -> Report {
        Report {
            identity: self.identity,
            last: self.last(),
            committed: self.committed,
        }
    }

    pub fn report_to(&mut self, first: Process) {
        self.send(first, Message::Report(self.report()));
    }

    pub fn send(&mut self, to: Process, message: Message) {
        self.outputs.push_back(Output::Send(to, message));
    }

    pub fn refuse(&mut self, refusal: Refusal) {
        self.outputs.push_back(Output::Refuse(refusal));
    }

    pub fn tick(&mut self) {
        self.now += 1;
        let callers = self.origin.give_up(self.now);
        self.outputs.extend(callers.into_iter().map(Output::GiveUp));
        // A commit reaches the disk with the next frame. Without one, a last frame that is damaged later would look
        // like a torn write, and the cut would drop it at all members.
        let last = self.last();
        let is_idle = mem::replace(&mut self.last_at_tick, last) == last && self.tail.is_empty();
        if is_idle && mem::replace(&mut self.recorded, last) < last {
            self.outputs.push_back(Output::StoreCommit(last));
        }
    }

    /// Begins an epoch.
    pub fn start(&mut self, identity: Identity, cut: Index) {
        assert!(
            (self.committed..=self.last()).contains(&cut),
            "a member has all frames up to the cut, and no commit after it"
        );
        self.identity = Some(identity);
        self.tail.truncate((cut - self.committed) as usize);
        self.commit_until(cut);
        self.recorded = cut;
        self.outputs.push_back(Output::Start { identity, cut });
    }

    pub fn append(&mut self, slice: Arc<Slice>) {
        let (frame, committed) = (slice.frame.clone(), self.committed);
        assert_eq!(frame.index, self.last() + 1, "the log has no gaps");
        assert!(frame.version >= self.version(), "time never goes back");
        self.tail.push_back(slice);
        self.outputs.push_back(Output::Store { frame, committed });
    }

    pub fn on_stored(&mut self, index: Index) {
        assert!(Some(index) >= self.stored, "frames are stored in order");
        assert!(index <= self.last(), "only appended frames are stored");
        self.stored = Some(index);
    }

    /// Commits the frames up to `index`, unless they are committed already.
    pub fn commit_until(&mut self, index: Index) {
        while self.committed < index {
            let slice = self.tail.pop_front();
            let slice = slice.expect("a member has every frame that commits");
            (self.committed, self.committed_version) = (slice.frame.index, slice.frame.version);
            let replies = slice.mail.replies.iter();
            let callers = replies.map(|(sequence, _)| self.origin.close(*sequence));
            let callers = callers.collect();
            self.outputs
                .push_back(Output::Commit(Committed { slice, callers }));
        }
    }
}
