//! `Log`: runs the core with threads, links and a disk.
//!
//! Whichever thread has an input takes one *step*: it locks the core, gives it the input, and then carries out the
//! outputs. A message therefore wakes only the thread that reads it.
//!
//! ```text
//! ports ---- submit ----.               .---- messages ----> links
//! links ---- messages --+               +---- frames ------> disk
//! disk ----- stored ----+---> core -----+---- requests ----> executor (at the leader)
//! executor - frames ----+               +---- commits -----> table, ports
//! clock ---- ticks -----+               `---- claims ------> consensus
//! consensus - epochs ---'
//! ```

mod clock;
mod epochs;
mod links;
mod reports;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use smallvec::SmallVec;

use super::core::{Committed, Core, Fate, Output, Patience, REQUEST_TICKS};
use super::executor::{Executor, Native, Port};
use super::foreign::Foreign;
use super::link::Link;
use super::message::{Body, Language, Message, Note};
use crate::base::budget::Waker;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::{MAY_HAVE_TAKEN_EFFECT, RefusalKind, StoreError};
use crate::base::shutdown::Shutdown;
use crate::node::Node;
use crate::protocol::placement::Key;
use crate::protocol::ranges::Ranges;
use crate::protocol::types::CALL_TIMEOUT;
use crate::store::consensus::Agreement;
use crate::store::consensus::barrier::SealedCopy;
use crate::store::consensus::layout::{Claim, Offer, Seat};
use crate::store::holders::Holders;
use crate::store::local::{Checkpoint, Disk, DiskEvents, Epoch, Frame, Index, Local, Record, Room};
use crate::store::storage::snapshots::Snapshots;
use crate::sys::{Condvar, Mutex, mpsc, thread};

pub(crate) use self::epochs::Chore;

const TICK: Duration = Duration::from_millis(CALL_TIMEOUT.as_millis() as u64 / REQUEST_TICKS);

/// The ticks for which a node that stops waits for its last requests. The other members may have stopped first.
const DRAIN_TICKS: usize = 20;

/// The stack of the executor, on which scripts run.
const EXECUTOR_STACK: usize = 8 << 20;

/// Gets the reply to a request. It may run on any thread, and must not block.
///
/// If it has left the reply for a thread that sleeps, it may return what wakes that thread. The log calls that after
/// the last reply of the frame. An earlier wake-up would take the processor from the log for one reply.
pub(crate) type OnReply = Box<dyn FnOnce(Result<&[u8], StoreError>) -> Option<Waker> + Send>;

/// Gives a caller a reply that does not share a frame with others.
pub(crate) fn reply_alone(on_reply: OnReply, reply: Result<&[u8], StoreError>) {
    if let Some(wake) = on_reply(reply) {
        wake();
    }
}

/// What must happen in the order of the log, but not under the lock of the core.
enum Delivery {
    Commit(Committed<OnReply>),
    /// The epoch begins, and these ranges lose their rows.
    Start(Arc<Epoch>, Ranges),
    Skip(Index),
    CatchUp(Arc<Frame>),
    GiveUp(OnReply, Fate),
    Gap,
}

struct State {
    core: Core<OnReply>,
    /// The core's epoch. None until the consensus has named it.
    epoch: Option<Arc<Epoch>>,
    links: BTreeMap<Seat, Arc<Link>>,
    deliveries: VecDeque<Delivery>,
    /// The copy that the barrier wants from this node.
    copy: Option<SealedCopy>,
    /// At the leader, the latest report of each member.
    rooms: Vec<Room>,
}

impl State {
    fn set_room(&mut self, seat: Seat, room: Room) {
        self.rooms[seat] = room;
        self.core
            .set_making_room(self.rooms.iter().any(Room::is_being_made));
    }
}

pub(crate) struct Log {
    pub local: Arc<Local>,
    pub holders: Arc<Holders>,
    pub stopped: Shutdown,
    pub disk: Option<Disk>,
    node: Node,
    agreement: Arc<Agreement>,
    native: Native,
    port: OnceLock<Weak<dyn Port>>,
    claim: ArcSwap<Claim>,
    /// Is called without a lock when the claim has changed. It may block.
    on_claim: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// The lock is held for one step, which never waits.
    state: Mutex<State>,
    /// These wake the executor and the mover.
    has_work: Condvar,
    has_chore: Condvar,
    /// Held while deliveries are taken and carried out, which keeps them in order. It is taken before `state`.
    delivering: Mutex<()>,
    failure: Mutex<Option<Error>>,
}

impl Log {
    /// Creates the log of a node. `local` has the committed frames of `recovered`.
    pub fn new(
        (node, agreement, offer): (Node, Arc<Agreement>, Offer),
        local: Arc<Local>,
        (disk, recovered): (Option<Disk>, Checkpoint),
        native: Native,
    ) -> Arc<Log> {
        let log = Log {
            holders: Holders::new(node.clone(), local.clone()),
            local,
            stopped: Shutdown::new(),
            disk,
            node,
            agreement,
            native,
            port: OnceLock::new(),
            claim: ArcSwap::from_pointee(Claim {
                offer,
                ..Claim::default()
            }),
            on_claim: OnceLock::new(),
            state: Mutex::new(State {
                core: Core::new(recovered),
                epoch: None,
                links: BTreeMap::new(),
                deliveries: VecDeque::new(),
                copy: None,
                rooms: Vec::new(),
            }),
            has_work: Condvar::new(),
            has_chore: Condvar::new(),
            delivering: Mutex::new(()),
            failure: Mutex::default(),
        };
        log.update_claim(&log.state.lock());
        Arc::new(log)
    }

    /// Connects the node's Redis port. Call this before the node joins.
    pub fn attach(&self, port: Weak<dyn Port>, sentinel: Option<String>) {
        self.change_offer(|offer| (offer.has_redis, offer.sentinel) = (true, sentinel));
        self.port.get_or_init(|| port);
    }

    /// Starts the threads. `on_claim` must tell the consensus that the [claim](Log::claim) has changed.
    pub fn start(self: &Arc<Self>, on_claim: impl Fn() + Send + Sync + 'static) {
        self.on_claim.get_or_init(|| Box::new(on_claim));
        self.spawn("log clock", Log::keep_time);
        self.spawn("log executor", |log| log.execute());
        if self.disk.is_some() {
            self.spawn("log disk", Log::write_disk);
        }
    }

    /// Returns the number of this node's requests that have no reply yet.
    pub fn open_requests(&self) -> usize {
        self.state.lock().core.open_requests()
    }

    /// Waits until this node's requests have committed, for at most [`DRAIN_TICKS`]. Some of them put back the items of
    /// clients that have left.
    pub fn drain(&self) {
        // The delivery of a frame may submit another request.
        let is_idle = || {
            let (_delivering, state) = (self.delivering.lock(), self.state.lock());
            state.deliveries.is_empty() && state.core.open_requests() == 0
        };
        for _ in 0..DRAIN_TICKS {
            if is_idle() || self.stopped.wait_for(TICK) {
                return;
            }
        }
    }

    /// Gives up the open requests if this node refuses new ones, so that their clients can turn to another node.
    pub fn give_up_if_refusing(&self) {
        if self.local.check_serving().is_err() {
            self.step(|state| state.core.give_up());
        }
    }

    /// Returns the members that are holding up this node's frames or requests.
    pub fn laggards(&self) -> Vec<Location> {
        let state = self.state.lock();
        let location = |seat| Some(state.epoch.as_ref()?.location(seat).clone());
        state
            .core
            .laggards()
            .into_iter()
            .filter_map(location)
            .collect()
    }

    /// Tells the leader how much room this node has, unless it knows that.
    pub fn report_room(&self) {
        let link = self.step(|state| self.update_room(state));
        link.inspect(|link| link.flush());
    }

    /// Stops serving, and ends the threads.
    pub fn stop(&self) {
        self.stopped.request();
        self.local.set_refusal(Some(
            RefusalKind::Unavailable.because("this node is stopping"),
        ));
        let state = self.state.lock();
        state.links.values().for_each(|link| link.close());
        drop(state);
        self.has_work.notify_one();
        self.has_chore.notify_all();
        self.disk.iter().for_each(Disk::close);
    }

    /// Stops the node, because it cannot go on. The first reason becomes its result, and later ones are logged.
    pub fn fail(&self, why: Error) {
        match &mut *self.failure.lock() {
            Some(_) => log::warn!("{why}"),
            failure => *failure = Some(why),
        }
        self.stop();
        self.node.endpoint().shutdown().request();
    }

    /// Takes the reason for which the log has stopped by itself, if it has.
    pub fn failure(&self) -> Option<Error> {
        self.failure.lock().take()
    }

    /// Sends requests to the leader. They share a message. Never blocks.
    pub fn submit(&self, language: Language, mut requests: Vec<(Body, Patience<OnReply>)>) {
        if let Err(error) = self.local.check_serving() {
            let refused =
                requests.extract_if(.., |(_, patience)| matches!(patience, Patience::Limited(_)));
            for on_reply in refused.filter_map(|(_, patience)| patience.into_caller()) {
                reply_alone(on_reply, Err(error.clone()));
            }
        }
        let requests = requests.into_iter();
        let requests = requests.map(|(body, patience)| (language, body, patience));
        self.step(|state| {
            state.core.submit(requests);
            self.send_requests(state);
        });
    }

    /// A node without a lease may have been removed, as after a pause. It would never learn the fate of a request that
    /// it sent now, so it keeps them until it has a lease or a new epoch.
    fn send_requests(&self, state: &mut State) {
        if state
            .epoch
            .as_ref()
            .is_some_and(|it| self.local.has_lease(it))
        {
            state.core.send();
        }
    }

    /// Sends a request to the leader, and returns its reply. Blocks for about [`CALL_TIMEOUT`] at most.
    ///
    /// # Errors
    /// Fails if this node does not serve, or if the outcome is unknown.
    pub fn call(&self, language: Language, body: Body) -> Result<Vec<u8>, StoreError> {
        let (sender, receiver) = mpsc::channel();
        let on_reply: OnReply = Box::new(move |reply| {
            // The caller may have stopped waiting.
            let _ = sender.send(reply.map(Vec::from));
            None
        });
        self.submit(language, vec![(body, Patience::Limited(on_reply))]);
        // The clock gives the request up sooner, unless the log has stopped.
        let reply = receiver.recv_timeout(2 * CALL_TIMEOUT);
        reply.unwrap_or_else(|_| Err(outcome_unknown()))
    }

    /// Runs a background job on a thread of its own. It must end when the log has [`stopped`](Log::stopped).
    pub fn spawn(self: &Arc<Self>, name: &str, run: impl FnOnce(&Arc<Log>) + Send + 'static) {
        let (log, thread) = (self.clone(), thread::Builder::new().name(name.into()));
        let run = move || log.guard(|| run(&log));
        if let Err(e) = thread.stack_size(EXECUTOR_STACK).spawn(run) {
            self.fail(Error::Io(e));
        }
    }

    /// Stops the node if `run` panics, because an invariant of the log may no longer hold.
    fn guard(&self, run: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(run)).is_err() {
            self.fail(Error::Data("a thread of the log has panicked".into()));
        }
    }

    fn write_disk(self: &Arc<Self>) {
        let disk = self.disk.as_ref().expect("the node has a disk");
        if let Err(e) = disk.run(&self.local, &**self) {
            self.fail(e);
        }
    }

    /// Runs the requests of every epoch that this node leads.
    fn execute(&self) {
        let mut executor = None::<Executor<'_>>;
        loop {
            let mut state = self.state.lock();
            self.has_work.wait_while(&mut state, |state| {
                !state.core.has_work() && !self.stopped.is_requested()
            });
            if self.stopped.is_requested() {
                return;
            }
            let epoch = state.epoch.clone().expect("a leader has an epoch");
            let batch = state.core.take_requests();
            self.update_room(&mut state);
            let rooms = state.rooms.clone();
            drop(state);
            let port = self.port();
            executor.take_if(|it| it.foreign.epoch.id != epoch.id);
            let executor = executor.get_or_insert_with(|| {
                port.iter().for_each(|port| port.reset());
                let foreign = Foreign::new(self.holders.clone(), epoch.clone());
                Executor::new(&self.local, foreign, self.native)
            });
            executor.rooms.set_reports(rooms);
            let propose =
                |slices| self.step_in(&epoch, |state| state.core.propose(slices)) == Some(true);
            if executor.run(batch, port.as_deref(), &propose).is_err() {
                self.step_in(&epoch, |state| state.core.seal());
            }
        }
    }

    /// Works like [`step`](Log::step), unless the epoch is over.
    fn step_in<T>(&self, epoch: &Epoch, input: impl FnOnce(&mut State) -> T) -> Option<T> {
        self.step(|state| (!epoch.is_over()).then(|| input(state)))
    }

    /// Gives the core an input, and carries out its outputs.
    fn step<T>(&self, input: impl FnOnce(&mut State) -> T) -> T {
        let mut links = SmallVec::<Arc<Link>, 4>::new();
        let mut state = self.state.lock();
        let (earlier_deliveries, revision) = (state.deliveries.len(), state.core.revision());
        let result = input(&mut state);
        while let Some(output) = state.core.next_output() {
            match output {
                Output::Send(peer, message) => {
                    if matches!(message, Message::Stored(_) | Message::Hello(_)) {
                        self.update_room(&mut state);
                    }
                    if let Some(link) = state.links.get(&peer) {
                        link.push(message);
                        links.push(link.clone());
                    }
                }
                Output::Store(record) => self.store(&mut state, record),
                Output::Checkpoint(checkpoint) => match &self.disk {
                    Some(disk) => disk.checkpoint(checkpoint),
                    None => state.core.on_checkpointed(),
                },
                Output::Commit(slice) => state.deliveries.push_back(Delivery::Commit(slice)),
                Output::Gap => state.deliveries.push_back(Delivery::Gap),
                Output::Skip(index) => state.deliveries.push_back(Delivery::Skip(index)),
                Output::CatchUp(frame) => state.deliveries.push_back(Delivery::CatchUp(frame)),
                Output::GiveUp((caller, fate)) => {
                    state.deliveries.push_back(Delivery::GiveUp(caller, fate))
                }
            }
        }
        // A thread that has added no delivery must not wait for other threads' deliveries. It may be an event loop.
        let must_deliver = state.deliveries.len() > earlier_deliveries;
        let has_new_claim = state.core.revision() != revision && self.update_claim(&state);
        let has_work = state.core.has_work();
        drop(state);
        links.iter().for_each(|link| link.flush());
        if has_work {
            self.has_work.notify_one();
        }
        if must_deliver {
            self.deliver();
        }
        if has_new_claim {
            self.has_chore.notify_all();
            self.on_claim.get().inspect(|tell| tell());
        }
        result
    }

    fn store(&self, state: &mut State, record: Record) {
        match &record {
            Record::Frame { frame, .. } => self.local.expect(frame),
            Record::Start(start) => {
                let epoch = state.epoch.clone().expect("a start has an epoch");
                state
                    .deliveries
                    .push_back(Delivery::Start(epoch, start.emptied.clone()));
            }
            Record::Commit(_) | Record::Interval => (),
        }
        match &self.disk {
            Some(disk) => disk.append(record),
            None => state.core.on_stored(1),
        }
    }

    fn deliver(&self) {
        let _in_order = self.delivering.lock();
        let next = || self.state.lock().deliveries.pop_front();
        while let Some(delivery) = next() {
            match delivery {
                Delivery::Commit(committed) => self.apply(committed),
                Delivery::Start(epoch, emptied) => {
                    self.local.begin(epoch.clone(), &emptied);
                    let greeting = self.port().map(|port| port.greeting());
                    self.step_in(&epoch, |state| state.core.greet(greeting));
                }
                Delivery::Gap => self.port().iter().for_each(|port| port.on_gap()),
                Delivery::Skip(index) => self.local.skip_to(index),
                Delivery::CatchUp(slice) => self.local.catch_up(&slice),
                Delivery::GiveUp(on_reply, fate) => reply_alone(on_reply, Err(self.given_up(fate))),
            }
        }
    }

    fn given_up(&self, fate: Fate) -> StoreError {
        match fate {
            Fate::Unknown => outcome_unknown(),
            Fate::NotRun => self.local.check_serving().err().unwrap_or_else(|| {
                RefusalKind::Unavailable
                    .because("the members have not agreed on a leader within ten seconds")
            }),
        }
    }

    /// Applies a slice. Its messages and replies come last, because their receivers may read the keys at once.
    fn apply(&self, Committed { slice, callers }: Committed<OnReply>) {
        let local = &self.local;
        local.apply(&slice.frame);
        for note in &slice.mail.notes {
            match note {
                Note::Changed(key) => local.hints.on_committed(key),
                Note::Read(key) => local.table.inspect(Key::new(key), |_| ()),
                Note::Snapshot(id) => local.snapshots.begin(
                    *id,
                    Snapshots::room(local.limits.memory, local.table.bytes()),
                ),
                Note::Refused(bytes) => local.memory.on_refused(*bytes),
            }
        }
        if !slice.mail.messages.is_empty()
            && let Some(port) = self.port()
        {
            slice.mail.messages.iter().for_each(|it| port.receive(it));
        }
        let mut wakers = SmallVec::<Waker, 1>::new();
        for ((_, reply), caller) in slice.mail.replies.iter().zip(callers) {
            let reply = match reply {
                Ok(reply) => Ok(&reply[..]),
                Err(why) => Err(RefusalKind::Aborted.because(why.clone())),
            };
            wakers.extend(caller.and_then(|on_reply| on_reply(reply)));
        }
        wakers.iter().for_each(|wake| wake());
    }

    fn port(&self) -> Option<Arc<dyn Port>> {
        self.port.get()?.upgrade()
    }
}

impl DiskEvents for Log {
    fn on_stored(&self, records: usize) {
        self.step(|state| state.core.on_stored(records));
    }

    fn on_checkpoint_due(&self) {
        self.checkpoint();
    }

    fn wait_for_table(&self) {
        self.deliver();
    }

    fn on_checkpointed(&self, result: Result<(), Error>) {
        match result {
            Ok(()) => self.step(|state| state.core.on_checkpointed()),
            Err(e) => self.fail(e),
        }
        self.has_chore.notify_all();
    }
}

fn outcome_unknown() -> StoreError {
    RefusalKind::OutcomeUnknown.because(format!(
        "this node has lost contact with a member; the request {MAY_HAVE_TAKEN_EFFECT}"
    ))
}
