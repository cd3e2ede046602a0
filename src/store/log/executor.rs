//! `Executor`: turns the requests that wait at the leader into frames.
//!
//! It never waits for a frame to fill. The busier the cluster is, the more requests arrive while the last frames are
//! in flight, and the more of them share the next one.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::core::Received;
use super::draft::{Changes, Draft};
use super::foreign::Foreign;
use super::message::{Body, Language, Mail, Note};
use super::mirror::Mirror;
use super::room::Rooms;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::types::call_deadline;
use crate::store::consensus::layout::Seat;
use crate::store::local::{Frame, Index, Local};
use crate::sys::Instant;

/// How long a member gets the names of all changed keys after it has asked for them.
pub(crate) const NAMES_TIME: Duration = Duration::from_mins(1);

/// The language of the native clients.
#[derive(Clone, Copy)]
pub(crate) struct Native {
    /// Runs requests, and replies to each.
    pub run: fn(&mut Draft<'_>, &[Received]),
    /// Returns the keys that a request names.
    pub keys: fn(&Received) -> Vec<KeyBytes>,
}

/// The Redis port of a node.
pub(crate) trait Port: Send + Sync {
    /// Runs the first requests at the leader, and replies to each. Returns their number, which is 0 if the replies to
    /// waiters have filled the frame. The others get the next frame.
    fn run(&self, draft: &mut Draft<'_>, requests: &[Received]) -> usize;

    /// Returns the keys that a request names, apart from those that it only overwrites.
    fn keys(&self, request: &Received) -> Vec<KeyBytes>;

    /// Learns at the leader that native clients have changed these keys. Returns true if it then needs a frame.
    fn observe(&self, keys: &mut dyn Iterator<Item = &[u8]>) -> bool;

    /// Takes a message from a frame that has committed. It must not block.
    fn receive(&self, message: &[u8]);

    /// Disconnects the clients that wait for messages, because this node may miss some. It must not block.
    fn on_gap(&self);

    /// Returns what the leader of a new epoch must know about this node's clients. It must not block.
    fn greeting(&self) -> Body;

    /// Forgets at the leader all clients of an earlier epoch.
    fn reset(&self);
}

/// Adds a frame to the log. Returns false if the log is sealed.
pub(super) type Propose<'a> = &'a dyn Fn(Vec<(Arc<Frame>, Mail)>) -> bool;

/// The frame has not been added, and the epoch must end. The origins then send their requests again.
pub(super) struct Dropped;

/// Serves one epoch.
pub(super) struct Executor<'a> {
    pub foreign: Foreign,
    local: &'a Local,
    native: Native,
    mirror: Mirror,
    pub rooms: Rooms,
    /// When each member that wants names has last asked for them.
    watching: BTreeMap<Seat, Instant>,
    /// The index and the version of the last frame.
    end: (Index, i64),
    tail: VecDeque<Changes>,
}

impl<'a> Executor<'a> {
    pub fn new(local: &'a Local, foreign: Foreign, native: Native) -> Self {
        let layout = &foreign.epoch.layout;
        Executor {
            local,
            native,
            mirror: Mirror::default(),
            rooms: Rooms::new(layout.shares.iter().map(|it| it.followed()).collect()),
            watching: BTreeMap::new(),
            end: (layout.cut, layout.version),
            tail: VecDeque::new(),
            foreign,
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
        propose: Propose<'_>,
    ) -> Result<(), Dropped> {
        let is_native =
            |it: &mut Received| matches!(it.request.language, Language::Keys | Language::Upkeep);
        let native = Vec::from_iter(batch.extract_if(.., is_native));
        let (Native { run, keys }, mut has_waiters) = (self.native, false);
        if self.local.node.has_legacy() {
            let of_redis = port
                .iter()
                .flat_map(|port| batch.iter().flat_map(|it| port.keys(it)));
            self.compare(
                native.iter().flat_map(keys).chain(of_redis).collect(),
                propose,
            )?;
            has_waiters |= self.tell_changes(port);
        }
        if !native.is_empty() {
            self.run_in_frame(|draft| run(draft, &native), propose)?;
            has_waiters |= self.tell_changes(port);
        }
        let mut rest = &batch[..];
        while mem::take(&mut has_waiters) || !rest.is_empty() {
            let run = |draft: &mut Draft<'_>| match port {
                Some(port) => port.run(draft, rest),
                None => refuse(draft, rest),
            };
            rest = &rest[self.run_in_frame(run, propose)?..];
        }
        if self.mirror.take_news() {
            self.compare(Vec::new(), propose)?;
            self.tell_changes(port);
        }
        Ok(())
    }

    /// Tells the Redis port what the last frame has changed. Returns true if it then needs a frame.
    fn tell_changes(&self, port: Option<&dyn Port>) -> bool {
        let changes = self.tail.back().expect("a frame has just been made");
        port.is_some_and(|port| port.observe(&mut changes.keys()))
    }

    /// Rule 3. Compares keys with their legacy owners, which must see only what has committed.
    fn compare(&mut self, keys: Vec<KeyBytes>, propose: Propose<'_>) -> Result<(), Dropped> {
        self.drain()?;
        self.make_frame(|draft, mirror| mirror.compare(draft, keys), propose)
    }

    /// Waits until all frames so far have committed.
    fn drain(&self) -> Result<(), Dropped> {
        let waited = self.local.wait_until_applied(self.end.0, call_deadline());
        (waited.is_ok() && !self.foreign.epoch.is_over()).ok_or(Dropped)
    }

    fn run_in_frame<T>(
        &mut self,
        run: impl FnOnce(&mut Draft<'_>) -> T,
        propose: Propose<'_>,
    ) -> Result<T, Dropped> {
        let run = |draft: &mut Draft<'_>, mirror: &mut Mirror| {
            let result = run(draft);
            mirror.on_changes(draft);
            result
        };
        self.make_frame(run, propose)
    }

    fn make_frame<T>(
        &mut self,
        run: impl FnOnce(&mut Draft<'_>, &mut Mirror) -> T,
        propose: Propose<'_>,
    ) -> Result<T, Dropped> {
        if self.foreign.is_loan_due() {
            self.drain()?;
            self.foreign.end_loans();
        }
        self.foreign.trim();
        let applied = self.local.applied();
        self.tail.retain(|changes| changes.index > applied);
        self.rooms.begin_frame(self.end.0 + 1);
        let mut draft = Draft::new(
            (self.local, &self.foreign, &self.rooms),
            &self.tail,
            self.end,
        );
        let result = run(&mut draft, &mut self.mirror);
        self.watching
            .extend(draft.watching.iter().map(|seat| (*seat, Instant::now())));
        let (frame, mut mail, changes) = draft.finish();
        self.add_notes(&frame, &mut mail);
        self.end = (frame.index, frame.version);
        self.tail.push_back(changes);
        let frame = Arc::new(frame);
        let slices = self
            .rooms
            .followed
            .iter()
            .map(|ranges| frame.select(ranges));
        if self.foreign.has_failed() || !propose(slices.zip(mail).collect()) {
            return Err(Dropped);
        }
        Ok(result)
    }

    fn add_notes(&mut self, frame: &Frame, mail: &mut [Mail]) {
        self.watching
            .retain(|_, asked| asked.elapsed() < NAMES_TIME);
        for seat in self.watching.keys() {
            let others = frame
                .keys()
                .filter(|key| !self.rooms.followed[*seat].contains(key.point));
            mail[*seat]
                .notes
                .extend(others.map(|key| Note::Changed(key.bytes.to_vec().into())));
        }
        for key in self.foreign.reads.take() {
            let holder = self.foreign.epoch.first_holder(Key::new(&key));
            let notes = &mut mail[holder.expect("the key is open")].notes;
            notes.push(Note::Read(key.to_vec().into()));
        }
        if let Some((seat, bytes)) = self.rooms.refused.take() {
            mail[seat].notes.push(Note::Refused(bytes));
        }
    }
}

fn refuse(draft: &mut Draft<'_>, requests: &[Received]) -> usize {
    for received in requests {
        draft.refuse(received, "the leader has no Redis port");
    }
    requests.len()
}
