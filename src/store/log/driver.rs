//! `Log`: runs the core with threads, links and a disk.
//!
//! Whichever thread has an input takes one *step*: it locks the core, gives it the input, and then carries out the
//! outputs. A message therefore wakes only the thread that reads it.
//!
//! ```text
//! ports ---- submit ----.               .---- messages ----> links
//! links ---- messages --+               +---- frames ------> disk
//! disk ----- stored ----+---> core -----+---- requests ----> executor (at the leader)
//! executor - frames ----+               `---- commits -----> table, ports
//! clock ---- ticks -----'
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use log::{debug, info};
use smallvec::SmallVec;

use super::core::{Committed, Core, Output, Patience, REQUEST_TICKS};
use super::executor::{Executor, Port, RunKeys};
use super::link::Link;
use super::message::{Body, Language, Message, Process};
use crate::base::budget::Waker;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::{MAY_HAVE_TAKEN_EFFECT, RefusalKind, StoreError};
use crate::base::shutdown::Shutdown;
use crate::node::Node;
use crate::protocol::types::CALL_TIMEOUT;
use crate::rpc::stream::Stream;
use crate::store::local::{Disk, Identity, Local, Record, Recovered};
use crate::sys::{Condvar, Mutex, mpsc, random_bits, thread};

const TICK: Duration = Duration::from_millis(CALL_TIMEOUT.as_millis() as u64 / REQUEST_TICKS);

/// The ticks between two heartbeats on a link.
const HEARTBEAT_TICKS: usize = 5;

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
    /// The epoch has begun.
    Start,
    GiveUp(OnReply),
}

struct State {
    core: Core<OnReply>,
    links: BTreeMap<Process, Arc<Link>>,
    deliveries: VecDeque<Delivery>,
}

pub(crate) struct Log {
    pub local: Arc<Local>,
    pub process: Process,
    /// The number of members.
    pub size: usize,
    node: Node,
    disk: Option<Disk>,
    run_keys: RunKeys,
    port: OnceLock<Weak<dyn Port>>,
    /// The lock is held for one step, which never waits.
    state: Mutex<State>,
    /// Wakes the executor.
    has_work: Condvar,
    /// Held while deliveries are taken and carried out, which keeps them in order. It is taken before `state`.
    delivering: Mutex<()>,
    stopped: Shutdown,
    failure: OnceLock<String>,
}

impl Log {
    /// Creates the log of a node that is one of `size` members. `local` has the committed frames of `recovered`.
    pub fn new(
        node: Node,
        size: usize,
        local: Arc<Local>,
        (disk, recovered): (Option<Disk>, Recovered),
        run_keys: RunKeys,
    ) -> Arc<Log> {
        Arc::new(Log {
            local,
            process: random_bits() as Process,
            size,
            node,
            disk,
            run_keys,
            port: OnceLock::new(),
            state: Mutex::new(State {
                core: Core::new(recovered),
                links: BTreeMap::new(),
                deliveries: VecDeque::new(),
            }),
            has_work: Condvar::new(),
            delivering: Mutex::new(()),
            stopped: Shutdown::new(),
            failure: OnceLock::new(),
        })
    }

    /// Connects the node's Redis port. Call this before [`start`](Log::start).
    pub fn attach(&self, port: Weak<dyn Port>) {
        self.port.get_or_init(|| port);
    }

    /// Starts the threads. The node must have joined the ring.
    pub fn start(self: &Arc<Self>) {
        self.spawn("log clock", Log::keep_time);
        self.spawn("log", Log::take_role);
        if self.disk.is_some() {
            self.spawn("log disk", Log::write_disk);
        }
    }

    /// Runs a background job on a thread of its own. It must end when its second argument is requested.
    pub fn start_job(self: &Arc<Self>, name: &str, job: fn(&Log, &Shutdown)) {
        self.spawn(name, move |log| job(log, &log.stopped));
    }

    pub fn is_leader(&self) -> bool {
        self.state.lock().core.is_leader()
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

    /// Stops serving, and ends the threads.
    pub fn stop(&self) {
        self.local.close();
        self.stopped.request();
        let links = Vec::from_iter(self.state.lock().links.values().cloned());
        links.iter().for_each(|link| link.close());
        self.has_work.notify_one();
        self.disk.iter().for_each(Disk::close);
    }

    /// Returns why the log has stopped by itself, if it has.
    pub fn failure(&self) -> Option<Error> {
        self.failure.get().cloned().map(Error::Data)
    }

    /// Sends requests to the leader. They share a message. Never blocks.
    pub fn submit(&self, language: Language, requests: Vec<(Body, Patience<OnReply>)>) {
        if let Err(error) = self.local.check_serving() {
            for (_, patience) in requests {
                if let Patience::Limited(on_reply) = patience {
                    reply_alone(on_reply, Err(error.clone()));
                }
            }
            return;
        }
        let requests = requests.into_iter();
        let requests = requests.map(|(body, patience)| (language, body, patience));
        self.step(|state| state.core.submit(requests));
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

    /// Serves the link that another node has opened, until it fails. Blocks.
    pub fn accept(self: &Arc<Self>, peer: Process, stream: Stream) -> io::Result<()> {
        self.serve(&Link::new(peer, stream)?, Core::on_accepted);
        Ok(())
    }

    fn spawn(self: &Arc<Self>, name: &str, run: impl FnOnce(&Arc<Log>) + Send + 'static) {
        let (log, thread) = (self.clone(), thread::Builder::new().name(name.into()));
        let run = move || log.guard(|| run(&log));
        if let Err(e) = thread.stack_size(EXECUTOR_STACK).spawn(run) {
            self.fail(format!("cannot start a thread for the log: {e}"));
        }
    }

    /// Stops the node if `run` panics, because an invariant of the log may no longer hold.
    fn guard(&self, run: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(run)).is_err() {
            self.fail("a thread of the log has panicked".into());
        }
    }

    fn fail(&self, reason: String) {
        self.failure.get_or_init(|| reason);
        self.stop();
        self.node.endpoint().shutdown().request();
    }

    fn keep_time(self: &Arc<Self>) {
        for tick in 0.. {
            if self.stopped.wait_for(TICK) {
                return;
            }
            self.step(|state| state.core.tick());
            self.local.tick();
            if tick % HEARTBEAT_TICKS == 0 {
                let links = Vec::from_iter(self.state.lock().links.values().cloned());
                for link in links {
                    link.push(Message::Heartbeat);
                    link.flush();
                }
            }
        }
    }

    fn write_disk(self: &Arc<Self>) {
        let disk = self.disk.as_ref().expect("the node has a disk");
        let on_stored = |index| self.step(|state| state.core.on_stored(index));
        if let Err(e) = disk.run(&self.local, on_stored) {
            self.fail(e.to_string());
        }
    }

    /// Waits until the ring has all members. The one with the lowest address then leads, and the others dial it.
    fn take_role(self: &Arc<Self>) {
        let first = loop {
            let ring = self.node.ring();
            if ring.len() == self.size {
                break ring.nodes().min().expect("the ring has this node").clone();
            } else if self.stopped.wait_for(TICK) {
                return;
            }
        };
        if first == *self.node.location() {
            self.lead();
        } else {
            self.follow(&first);
        }
    }

    fn lead(&self) {
        let (id, size) = (random_bits(), self.size);
        self.step(|state| state.core.found(Identity { id, size }));
        let mut executor = None;
        loop {
            let mut state = self.state.lock();
            self.has_work.wait_while(&mut state, |state| {
                !state.core.has_work() && !self.stopped.is_requested()
            });
            if self.stopped.is_requested() {
                return;
            }
            let (batch, end) = (state.core.take_requests(), state.core.end());
            drop(state);
            let new = || Executor::new(&self.local, self.run_keys, size, end);
            let propose = |frame, mail| self.step(|state| state.core.propose(frame, mail));
            executor
                .get_or_insert_with(new)
                .run(batch, self.port().as_deref(), propose);
        }
    }

    fn follow(self: &Arc<Self>, leader: &Location) {
        let dialer = self.node.dialer().for_slow_links();
        loop {
            match Link::dial(&dialer, leader, self.process) {
                Ok(link) => self.serve(&link, Core::on_dialed),
                Err(e) => debug!("cannot open a link to the leader: {e}"),
            }
            if self.stopped.wait_for(TICK) {
                return;
            }
        }
    }

    /// Reads from a link until it fails. The link replaces any earlier one to its peer.
    fn serve(self: &Arc<Self>, link: &Arc<Link>, on_connected: fn(&mut Core<OnReply>, Process)) {
        let (peer, writer) = (link.peer, link.clone());
        self.spawn("log link", move |_| writer.write_leftovers());
        self.guard(|| {
            let mut replaced = None;
            self.step(|state| {
                replaced = state.links.insert(peer, link.clone());
                on_connected(&mut state.core, peer);
            });
            replaced.iter().for_each(|earlier| earlier.close());
            // `stop` has missed this link if it came first.
            if self.stopped.is_requested() {
                return;
            }
            let Err(e) = link.read(|messages| {
                self.step(|state| {
                    for message in messages {
                        state.core.on_message(peer, message);
                    }
                })
            });
            debug!("a link of the log has ended: {e}");
        });
        link.close();
        let mut state = self.state.lock();
        if state
            .links
            .get(&peer)
            .is_some_and(|it| Arc::ptr_eq(it, link))
        {
            state.links.remove(&peer);
            state.core.on_disconnected(peer);
        }
    }

    /// Gives the core an input, and carries out its outputs.
    fn step(&self, input: impl FnOnce(&mut State)) {
        let (mut links, mut refusal) = (SmallVec::<Arc<Link>, 4>::new(), None);
        let mut state = self.state.lock();
        let earlier_deliveries = state.deliveries.len();
        input(&mut state);
        while let Some(output) = state.core.next_output() {
            match output {
                Output::Send(peer, message) => {
                    if let Some(link) = state.links.get(&peer) {
                        link.push(message);
                        links.push(link.clone());
                    }
                }
                Output::Start { identity, cut } => {
                    state.deliveries.push_back(Delivery::Start);
                    self.store(&mut state, Record::Start { identity, cut });
                }
                Output::Store { frame, committed } => {
                    self.local.expect(&frame);
                    self.store(&mut state, Record::Frame { frame, committed });
                }
                Output::StoreCommit(index) => self.store(&mut state, Record::Commit(index)),
                Output::Commit(slice) => state.deliveries.push_back(Delivery::Commit(slice)),
                Output::GiveUp(caller) => state.deliveries.push_back(Delivery::GiveUp(caller)),
                Output::Refuse(why) => refusal = Some(why),
            }
        }
        // A thread that has added no delivery must not wait for other threads' deliveries. It may be an event loop.
        let must_deliver = state.deliveries.len() > earlier_deliveries;
        let has_work = state.core.has_work();
        drop(state);
        links.iter().for_each(|link| link.flush());
        if has_work {
            self.has_work.notify_one();
        }
        if must_deliver {
            self.deliver();
        }
        if let Some(refusal) = refusal {
            self.fail(format!("cannot start the log: {refusal}"));
        }
    }

    fn store(&self, state: &mut State, record: Record) {
        match &self.disk {
            Some(disk) => disk.append(record),
            None => state.core.on_stored(record.last_index()),
        }
    }

    fn deliver(&self) {
        let _in_order = self.delivering.lock();
        let next = || self.state.lock().deliveries.pop_front();
        while let Some(delivery) = next() {
            match delivery {
                Delivery::Commit(committed) => self.apply(committed),
                Delivery::Start => {
                    info!("the log has begun after frame {}", self.local.applied());
                    self.local.open();
                }
                Delivery::GiveUp(on_reply) => reply_alone(on_reply, Err(outcome_unknown())),
            }
        }
    }

    /// Applies a slice. Its messages and replies come last, because their receivers may read the keys at once.
    fn apply(&self, Committed { slice, callers }: Committed<OnReply>) {
        self.local.apply(&slice.frame);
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

fn outcome_unknown() -> StoreError {
    RefusalKind::OutcomeUnknown.because(format!(
        "a member has not answered within ten seconds; the request {MAY_HAVE_TAKEN_EFFECT}"
    ))
}
