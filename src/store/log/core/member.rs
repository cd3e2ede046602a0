//! `Member`: what a node has in every role.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use super::Invitation;
use super::origin::{Fate, Origin, Ticks};
use crate::protocol::ranges::Ranges;
use crate::store::consensus::layout::{Index, Position, Seal, Seat, Share};
use crate::store::local::{Checkpoint, Frame, Record, Standing, Start};
use crate::store::log::message::{Mail, Message, Slice};

/// What the core asks its driver to do.
#[derive(Clone)]
pub(in crate::store::log) enum Output<C> {
    /// The message may be dropped if there is no link to the peer.
    Send(Seat, Message),
    /// Store this record, and then call `on_stored`. Reads must wait for a frame from now on, and the table must take
    /// a start after the commits before it.
    Store(Record),
    /// Store a snapshot with this checkpoint, and then call `on_checkpointed`.
    Checkpoint(Checkpoint),
    Commit(Committed<C>),
    /// Let the table go on after this frame, which a copy has brought.
    Skip(Index),
    /// Apply these effects of a frame that has committed already.
    CatchUp(Arc<Frame>),
    GiveUp((C, Fate)),
    /// This node has missed frames, or may be missing them now.
    Gap,
}

/// A slice to apply.
#[derive(Clone)]
pub(in crate::store::log) struct Committed<C> {
    pub slice: Arc<Slice>,
    /// For each reply, the caller that waits for it.
    pub callers: Vec<Option<C>>,
}

#[derive(Clone)]
pub(super) struct Member<C> {
    pub origin: Origin<C>,
    pub outputs: VecDeque<Output<C>>,
    pub now: Ticks,
    pub standing: Standing,
    /// None while the node takes frames, and until its disk has what the seal says.
    pub seal: Option<Seal>,
    pub revision: u64,
    /// The last frame that is on the disk. None until the start of the epoch is.
    pub stored: Option<Index>,
    pub committed: Index,
    /// The last frame at each of the last two ticks, the earlier one first.
    pub last_at_ticks: [Index; 2],
    /// For each checkpoint that is being written, the standing that the node has once it is done.
    pub checkpoints: VecDeque<Standing>,
    /// The version of the last committed frame.
    committed_version: i64,
    /// The frames after `committed`, without gaps.
    tail: VecDeque<Arc<Slice>>,
    /// For each record that is not synced yet, the last frame of the log after it. None if its epoch is over.
    unsynced: VecDeque<Option<Index>>,
    /// The last frame that the seal will name.
    sealing: Option<Index>,
    /// The last commit that the disk has been told about without a frame.
    recorded: Index,
}

/// The replies and messages of such a frame were for the clients of another process.
fn without_mail(frame: Arc<Frame>) -> Arc<Slice> {
    let mail = Mail::default();
    Arc::new(Slice { frame, mail })
}

impl<C> Member<C> {
    pub fn new(recovered: Checkpoint) -> Member<C> {
        let mut member = Member {
            origin: Origin::new(),
            outputs: VecDeque::new(),
            now: 0,
            standing: recovered.standing,
            seal: None,
            revision: 0,
            stored: None,
            committed: recovered.committed,
            last_at_ticks: [0; 2],
            checkpoints: VecDeque::new(),
            committed_version: recovered.version,
            tail: recovered.tail.into_iter().map(without_mail).collect(),
            unsynced: VecDeque::new(),
            sealing: None,
            recorded: recovered.committed,
        };
        member.seal(member.last());
        member
    }

    pub fn last(&self) -> Index {
        self.committed + self.tail.len() as Index
    }

    /// Returns the version of the last frame.
    fn version(&self) -> i64 {
        let last = self.tail.back();
        last.map_or(self.committed_version, |slice| slice.frame.version)
    }

    pub fn end(&self, standing: Standing) -> Checkpoint {
        Checkpoint {
            standing,
            committed: self.committed,
            version: self.committed_version,
            tail: self.tail.iter().map(|it| it.frame.clone()).collect(),
        }
    }

    pub fn send(&mut self, to: Seat, message: Message) {
        self.outputs.push_back(Output::Send(to, message));
    }

    pub fn tick(&mut self) {
        self.now += 1;
        let callers = self.origin.give_up_overdue(self.now);
        self.outputs.extend(callers.into_iter().map(Output::GiveUp));
        // A commit reaches the disk with the next frame. Without one, the next barrier would know less after a crash.
        let last = self.last();
        self.last_at_ticks = [self.last_at_ticks[1], last];
        let is_idle = self.last_at_ticks == [last; 2] && self.tail.is_empty();
        if is_idle && mem::replace(&mut self.recorded, last) < last {
            self.store(Record::Commit(last));
        }
    }

    /// Rule 5. Begins an epoch, and returns the seat that this process takes. `was_member` is true if it has had one.
    pub fn start(&mut self, invitation: &Invitation<'_>, was_member: bool) -> Option<Seat> {
        let stays = was_member && invitation.seat.is_some();
        let (layout, none) = (invitation.layout, &Share::default());
        let epoch = Some((layout.identity, invitation.epoch));
        assert!(epoch > self.standing.epoch, "epochs only advance");
        let share = invitation.share.unwrap_or(none);
        let (keep, held) = self.honor(share);
        let seat = invitation.seat.filter(|_| held == share.held);
        let is_current = keep == layout.cut && share.needs.is_some();
        // A node that leaves keeps its rows, like one that falls behind.
        let has_ranges = seat.is_some() && !share.wanted.is_empty();
        if !(is_current && has_ranges) && !held.covers(&self.standing.held) {
            self.remember_held(&layout.closed());
        } else if has_ranges && held == share.wanted {
            self.forget_remains_outside(&layout.closed());
        }
        // Mutation: `(keep - self.committed) as usize` → `self.tail.len()` fails `at_every_step`.
        self.tail.truncate((keep - self.committed) as usize);
        self.commit_until(keep);
        // Rule 6. A reply that has not committed by now never will, so its request can be sent again.
        // Mutation: `!(stays && is_current)` → `!(stays && is_current) && false` fails `at_every_step`.
        if !(stays && is_current) {
            let callers = self.origin.give_up_sent();
            self.outputs.extend(
                callers
                    .into_iter()
                    .map(Output::GiveUp)
                    .chain(was_member.then_some(Output::Gap)),
            );
        }
        self.origin.recall();
        (self.committed, self.recorded) = (layout.cut, layout.cut);
        self.committed_version = layout.version;
        self.unsynced.iter_mut().for_each(|last| *last = None);
        (self.stored, self.seal) = (None, None);
        self.sealing = seat.is_none().then_some(layout.cut);
        self.revision += 1;
        let emptied = &share.emptied & &held;
        self.standing = Standing {
            epoch,
            held,
            remains: mem::take(&mut self.standing.remains),
            is_sure: seat.is_some(),
            copied_until: None,
        };
        self.store(Record::Start(Box::new(Start {
            standing: self.standing.clone(),
            keep,
            cut: layout.cut,
            version: layout.version,
            emptied,
        })));
        seat
    }

    /// Returns the last of its frames that this node commits for a share, and the ranges that it then holds.
    ///
    /// That is all of the share, unless the directory is not the one that the share was made for, such as a backup.
    fn honor(&self, share: &Share) -> (Index, Ranges) {
        let (needs, own) = match (share.needs, self.position()) {
            (Some(needs), Some(own)) => (needs, own),
            // This node is a founder.
            (None, None) => return (self.last(), share.held.clone()),
            _ => return (self.committed, share.emptied.clone()),
        };
        if own.epoch == needs.epoch && (self.committed..=self.last()).contains(&needs.index) {
            (needs.index, share.held.clone())
        } else if own.epoch > needs.epoch {
            // This node has honored the share before, and no frame has touched its ranges since.
            (self.committed, &share.held & &self.standing.held)
        } else {
            (self.committed, Ranges::NONE)
        }
    }

    /// Records how recent the rows of the held ranges are, before this node stops holding them.
    fn remember_held(&mut self, closed: &Ranges) {
        let held = self.standing.held.clone();
        self.forget_remains_outside(&(closed - &held));
        let remains = self.position().map(|at| (at, held));
        self.standing.remains.extend(remains);
    }

    /// The rows of `closed` ranges are never dropped or replaced, and may be the last copies.
    fn forget_remains_outside(&mut self, closed: &Ranges) {
        self.standing.remains.retain_mut(|(_, ranges)| {
            *ranges = &*ranges & closed;
            !ranges.is_empty()
        });
    }

    fn position(&self) -> Option<Position> {
        let ((_, epoch), index) = (self.standing.epoch?, self.committed);
        Some(Position { epoch, index })
    }

    /// Reports the frames up to `last`, as soon as the disk has them.
    pub fn seal(&mut self, last: Index) {
        self.sealing = Some(last);
        self.revision += 1;
        self.update_seal();
    }

    fn update_seal(&mut self) {
        let standing = &self.standing;
        // Mutation: `self.unsynced.is_empty()` → `true` fails `at_every_step`.
        if self.unsynced.is_empty()
            && let Some(last) = self.sealing.take()
        {
            self.revision += 1;
            self.seal = Some(Seal {
                last: standing.copied_until.map_or(last, |until| last.min(until)),
                committed: self.committed,
                version: self.version(),
                is_sure: standing.is_sure,
                held: standing.held.clone(),
                remains: standing.remains.clone(),
            });
        }
    }

    /// Stops claiming the open ranges, because this node's frames end before the cut.
    pub fn renounce(&mut self, closed: &Ranges) {
        if !closed.covers(&self.standing.held) {
            self.remember_held(closed);
            self.standing.held = &self.standing.held & closed;
        }
        self.standing.is_sure = false;
        self.seal(self.last());
    }

    pub fn adopt(&mut self, ranges: &Ranges, source: Checkpoint, until: Index, is_sure: bool) {
        let mut frames = source.tail;
        frames.retain(|frame| frame.index <= until);
        assert_eq!(
            source.committed + frames.len() as Index,
            until,
            "the source has the cut"
        );
        if self.last() < until {
            (self.committed, self.committed_version) = (source.committed, source.version);
            self.recorded = source.committed;
            self.tail = frames.into_iter().map(without_mail).collect();
            self.outputs.push_back(Output::Skip(source.committed));
        } else {
            self.commit_until(source.committed);
            for frame in frames {
                let Some(position) = frame.index.checked_sub(self.committed + 1) else {
                    self.outputs.push_back(Output::CatchUp(frame));
                    continue;
                };
                let slice = Arc::make_mut(&mut self.tail[position as usize]);
                slice.frame = slice.frame.merge(&frame, ranges);
            }
        }
        self.checkpoint(Standing {
            held: &self.standing.held | ranges,
            is_sure: self.standing.is_sure || is_sure,
            copied_until: Some(until),
            ..self.standing.clone()
        });
    }

    pub fn checkpoint(&mut self, standing: Standing) {
        self.checkpoints.push_back(standing.clone());
        self.outputs
            .push_back(Output::Checkpoint(self.end(standing)));
    }

    pub fn on_checkpointed(&mut self) {
        let standing = self.checkpoints.pop_front().expect("one was asked for");
        if standing.epoch == self.standing.epoch && standing != self.standing {
            let reported = self.sealing.or(self.seal.as_ref().map(|seal| seal.last));
            self.sealing = standing.copied_until.or(reported);
            self.standing = standing;
            self.revision += 1;
            self.update_seal();
        }
    }

    pub fn append(&mut self, slice: Arc<Slice>) {
        let (frame, committed) = (slice.frame.clone(), self.committed);
        assert_eq!(frame.index, self.last() + 1, "the log has no gaps");
        assert!(frame.version >= self.version(), "time never goes back");
        self.tail.push_back(slice);
        self.store(Record::Frame { frame, committed });
    }

    fn store(&mut self, record: Record) {
        self.unsynced.push_back(Some(self.last()));
        self.outputs.push_back(Output::Store(record));
    }

    pub fn on_stored(&mut self, records: usize) {
        self.stored = self.unsynced.drain(..records).fold(self.stored, Ord::max);
        self.update_seal();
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
