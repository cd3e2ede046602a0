//! `EventLoop`: serves many connections in one thread, and hands their reads and writes to the store together.
//!
//! In each *pass*, the loop collects its events and messages, and gives every connection that is ready a time *slice*.
//! It then starts all the calls that those connections need, and sends the replies of the others. The busier the node
//! is, the more calls share a message to another node or a sync of the disk.
//!
//! The loop never waits for anything but events. A connection that needs the store travels with its call, and returns
//! in a message. A connection that needs to block or to compute for long travels to a worker in the same way.
//!
//! Those hand-overs take longer than a command does, and a few connections make no batches that would pay for them.
//! Unless many connections are busy, the loop therefore *lends* some to workers. Such a worker runs the same code,
//! but waits for the store and the socket itself.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use std::{io, mem};

use log::debug;

use super::connection::{Connection, Next};
use super::mailbox::Mailbox;
use crate::base::budget::Waker;
use crate::redis::execution::need::{Answer, LogCall, Need, SLICE_BYTES};
use crate::redis::execution::updater::Updater;
use crate::redis::state::service::Service;
use crate::redis::workers::{Effort, Workers};
use crate::rpc::server_state::Closing;
use crate::rpc::stats::CloseReason;
use crate::store::access::Calls;
use crate::store::log::OnReply;
use crate::sys::{Event, Instant, thread};

/// How often all connections are searched for deadlines that are near.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// A connection is *busy* once it has had this many slices between two sweeps, and while it is lent.
const BUSY_SLICES: usize = 32;

/// With more busy connections than this, the loop is *crowded* and lends none.
const MAX_BUSY: usize = 8;

/// While fewer connections than this are lent, the loop also lends connections that are not busy.
const SPARE_WORKERS: usize = 4;

/// A connection that belongs to a loop.
pub(crate) struct Served {
    connection: Box<Connection>,
    /// The position of its slot.
    token: usize,
    /// The number of its slices in the interval that ends with the sweep at `counted_until`.
    slices: usize,
    counted_until: Instant,
}

pub(crate) enum Message {
    Accepted(Box<Connection>),
    Answered(Served, Answer),
    /// The store cannot meet the need without blocking.
    Unanswered(Served, Need),
    Worked(Served),
    /// A lent connection comes back.
    Returned(Served),
    /// A message or memory has arrived for the connection with this token.
    Wake(usize),
    Stop,
}

/// What a worker does.
enum Work {
    Meet(Served, Need),
    Borrow(Served),
}

enum Slot {
    Free,
    /// The connection waits for an event, or for this deadline.
    Waiting(Served, Instant),
    /// The connection is ready, or is with the store or a worker. This event has arrived since its last slice.
    Taken(Option<Event>),
}

struct EventLoop {
    service: Arc<Service>,
    /// None if the store has a log.
    updater: Option<Arc<Updater>>,
    mailbox: Arc<Mailbox<Message>>,
    workers: Arc<Workers<Work>>,
    slots: Vec<Slot>,
    free_tokens: Vec<usize>,
    ready: Vec<Served>,
    next_sweep: Instant,
    /// The deadlines before the next sweep, with their tokens. A connection may have left its slot since.
    timers: BinaryHeap<Reverse<(Instant, usize)>>,
    /// The number of connections that have been busy since the last sweep.
    busy: usize,
    lent: usize,
    /// Tells the workers to return their connections.
    is_crowded: Arc<AtomicBool>,
    is_stopped: bool,
}

/// Starts an event loop, which runs until it gets [`Message::Stop`].
pub(crate) fn start(
    service: &Arc<Service>,
    updater: Option<Arc<Updater>>,
    max_workers: usize,
) -> io::Result<Arc<Mailbox<Message>>> {
    let (mailbox, is_crowded) = (Arc::new(Mailbox::new()?), Arc::new(AtomicBool::new(false)));
    let home = mailbox.clone();
    let event_loop = EventLoop {
        service: service.clone(),
        updater,
        mailbox: mailbox.clone(),
        is_crowded: is_crowded.clone(),
        workers: Workers::new(max_workers, move |work: Work| {
            home.post(work.run(&is_crowded))
        }),
        slots: Vec::new(),
        free_tokens: Vec::new(),
        ready: Vec::new(),
        next_sweep: Instant::now(),
        timers: BinaryHeap::new(),
        busy: 0,
        lent: 0,
        is_stopped: false,
    };
    thread::Builder::new()
        .name("redis loop".into())
        .spawn(move || event_loop.run())?;
    Ok(mailbox)
}

impl Work {
    /// Does the work, and returns the message that brings the connection back. Blocks.
    fn run(self, is_crowded: &AtomicBool) -> Message {
        match self {
            Work::Meet(mut served, need) => {
                served.guarded(|connection| connection.work(need));
                Message::Worked(served)
            }
            Work::Borrow(mut served) => {
                served.guarded(|connection| connection.serve_alone(|| !is_crowded.load(Relaxed)));
                Message::Returned(served)
            }
        }
    }
}

impl Served {
    /// Runs `step`. If that panics, only this connection fails.
    fn guarded<T>(&mut self, step: impl FnOnce(&mut Connection) -> T) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(|| step(&mut self.connection)));
        if result.is_err() {
            self.connection
                .fail(&Closing::new(None, "a command has panicked"));
        }
        result.ok()
    }
}

impl EventLoop {
    fn run(mut self) {
        // All connections read into this buffer, so that an idle connection needs none.
        let mut scratch = vec![0; SLICE_BYTES];
        while !self.is_stopped {
            let (mut needs, mut answered) = (Vec::new(), Vec::new());
            for mut served in mem::take(&mut self.ready) {
                match self.begin_slice(&mut served, &mut scratch) {
                    Some(need) => needs.push((served, need)),
                    None => answered.push(served),
                }
            }
            match self.updater.clone() {
                _ if needs.is_empty() => (),
                Some(updater) => self.start_calls(&updater, needs),
                None => self.start_log_calls(needs),
            }
            for served in answered {
                self.end_slice(served);
            }
            self.wait();
        }
    }

    fn begin_slice(&mut self, served: &mut Served, scratch: &mut [u8]) -> Option<Need> {
        if served.counted_until != self.next_sweep {
            (served.slices, served.counted_until) = (0, self.next_sweep);
        }
        served.slices += 1;
        if served.slices == BUSY_SLICES {
            self.count_as_busy();
        }
        if let Slot::Taken(event) = &mut self.slots[served.token]
            && let Some(event) = event.take()
        {
            served.connection.stream.on_event(event);
        }
        served.guarded(|connection| connection.begin_slice(scratch))?
    }

    fn start_log_calls(&mut self, needs: Vec<(Served, Need)>) {
        let mut calls = Vec::with_capacity(needs.len());
        for (served, need) in needs {
            match need {
                Need::Log(call) => {
                    let mailbox = self.mailbox.clone();
                    let on_reply: OnReply = Box::new(move |reply| {
                        let answer = Answer::Log(reply.map(Vec::from));
                        let must_wake = mailbox.add(Message::Answered(served, answer));
                        must_wake.then(|| Arc::new(move || mailbox.poller.wake()) as Waker)
                    });
                    calls.push((call, on_reply));
                }
                need => self.meet_without_store(served, need),
            }
        }
        let store = self.service.store.log().expect("this node runs the log");
        LogCall::start_all(calls, &store.log);
    }

    fn meet_without_store(&mut self, served: Served, need: Need) {
        match need {
            Need::Memory | Need::Login => self.end_slice(served),
            need => self.hand_to_worker(Work::Meet(served, need)),
        }
    }

    fn start_calls(&mut self, updater: &Arc<Updater>, needs: Vec<(Served, Need)>) {
        let mut calls = Calls::new(updater.service.store.per_key());
        let (mut updating, mut jobs) = (Vec::new(), Vec::new());
        for (served, need) in needs {
            let mailbox = self.mailbox.clone();
            match need {
                Need::Store(call) => call.start(&mut calls, move |result| {
                    mailbox.post(match result {
                        Ok(answer) => Message::Answered(served, answer),
                        Err(call) => Message::Unanswered(served, Need::Store(call)),
                    });
                }),
                Need::Update(job) => {
                    updating.push((served, mailbox));
                    jobs.push(job);
                }
                need => self.meet_without_store(served, need),
            }
        }
        calls.start();
        if !jobs.is_empty() {
            for ((served, mailbox), progress) in updating.into_iter().zip(updater.submit(jobs)) {
                progress.then(move |mut progress| {
                    mailbox.post(Message::Answered(
                        served,
                        Answer::Updated(progress.swap_remove(0)),
                    ))
                });
            }
        }
    }

    fn end_slice(&mut self, mut served: Served) {
        let token = served.token;
        match served.guarded(Connection::end_slice) {
            Some(Next::Event(_) | Next::Slice) if self.should_lend(&served) => self.lend(served),
            Some(Next::Event(deadline)) => {
                self.slots[token] = Slot::Waiting(served, deadline);
                if deadline < self.next_sweep {
                    self.timers.push(Reverse((deadline, token)));
                }
            }
            Some(Next::Slice) => self.ready.push(served),
            Some(Next::Close) | None => {
                debug!(
                    "the connection from {} has ended",
                    served.connection.accepted.peer
                );
                self.slots[token] = Slot::Free;
                self.free_tokens.push(token);
            }
        }
    }

    fn count_as_busy(&mut self) {
        self.busy += 1;
        self.is_crowded.fetch_or(self.busy > MAX_BUSY, Relaxed);
    }

    fn should_lend(&self, served: &Served) -> bool {
        !self.is_crowded.load(Relaxed)
            && (self.lent < SPARE_WORKERS || served.slices >= BUSY_SLICES)
            && served.connection.expects_requests()
    }

    fn lend(&mut self, mut served: Served) {
        if let Err(e) = self.mailbox.poller.remove(&served.connection.accepted.tcp) {
            served.connection.fail(&e.into());
            return self.ready.push(served);
        }
        self.lent += 1;
        if served.slices < BUSY_SLICES {
            self.count_as_busy();
        }
        self.hand_to_worker(Work::Borrow(served));
    }

    fn hand_to_worker(&mut self, work: Work) {
        let handed = match work {
            Work::Meet(..) => self.workers.run(work),
            Work::Borrow(_) => self.workers.run_at_once(work),
        };
        match handed {
            // Lent connections could keep their workers from waiting work for ever.
            Ok(()) if self.workers.has_backlog() => self.is_crowded.store(true, Relaxed),
            Ok(()) => (),
            Err(Work::Meet(mut served, _)) => {
                let closing = Closing::new(CloseReason::NoThread, "no thread could be started");
                served.connection.fail(&closing);
                self.ready.push(served);
            }
            Err(Work::Borrow(served)) => {
                // This puts off the next attempt until the next sweep.
                self.is_crowded.store(true, Relaxed);
                self.on_message(Message::Returned(served));
            }
        }
    }

    /// Adds to the connections that are ready. Blocks only while there are none.
    fn wait(&mut self) {
        let mut timeout = Duration::ZERO;
        if self.ready.is_empty() && self.mailbox.fall_asleep() {
            let next_timer = self.timers.peek().map(|Reverse((deadline, _))| *deadline);
            timeout = next_timer.unwrap_or(self.next_sweep) - Instant::now();
        }
        let events = self.mailbox.poller.wait(timeout);
        for message in self.mailbox.take() {
            self.on_message(message);
        }
        for event in events {
            self.on_event(event);
        }
        let now = Instant::now();
        if now >= self.next_sweep {
            self.sweep(now);
        }
        while let Some(&Reverse((deadline, token))) = self.timers.peek()
            && now >= deadline
        {
            self.timers.pop();
            if matches!(self.slots[token], Slot::Waiting(_, present) if present <= now) {
                self.wake(token);
            }
        }
    }

    fn on_message(&mut self, message: Message) {
        match message {
            Message::Accepted(mut connection) => {
                let token = self.free_tokens.pop().unwrap_or(self.slots.len());
                if token == self.slots.len() {
                    self.slots.push(Slot::Free);
                }
                let mailbox = self.mailbox.clone();
                let wake = move || mailbox.post(Message::Wake(token));
                connection.session.client.wake_with(Arc::new(wake));
                self.register(Served {
                    connection,
                    token,
                    slices: 0,
                    counted_until: self.next_sweep,
                });
            }
            Message::Answered(mut served, answer) => {
                served.guarded(|connection| connection.session.accept(answer, Effort::Brief));
                self.ready.push(served);
            }
            Message::Unanswered(served, need) => self.hand_to_worker(Work::Meet(served, need)),
            Message::Worked(served) => self.ready.push(served),
            Message::Returned(mut served) => {
                self.lent -= 1;
                // It has been counted already.
                (served.slices, served.counted_until) = (BUSY_SLICES, self.next_sweep);
                self.register(served);
            }
            Message::Wake(token) => self.wake(token),
            Message::Stop => self.is_stopped = true,
        }
    }

    fn register(&mut self, mut served: Served) {
        if let Err(e) = self
            .mailbox
            .poller
            .add(&served.connection.accepted.tcp, served.token)
        {
            served.connection.fail(&e.into());
        }
        self.slots[served.token] = Slot::Taken(None);
        self.ready.push(served);
    }

    fn on_event(&mut self, mut event: Event) {
        match mem::replace(&mut self.slots[event.token], Slot::Free) {
            Slot::Free => return,
            Slot::Waiting(served, _) => self.ready.push(served),
            Slot::Taken(earlier) => event.has_ended |= earlier.is_some_and(|it| it.has_ended),
        }
        self.slots[event.token] = Slot::Taken(Some(event));
    }

    /// Restarts the count of busy connections, and sets the timers until the next sweep.
    fn sweep(&mut self, now: Instant) {
        self.next_sweep = now + SWEEP_INTERVAL;
        self.is_crowded
            .store(self.busy > MAX_BUSY || self.workers.has_backlog(), Relaxed);
        self.busy = self.lent;
        for (token, slot) in self.slots.iter().enumerate() {
            if let Slot::Waiting(_, deadline) = slot
                && *deadline < self.next_sweep
            {
                self.timers.push(Reverse((*deadline, token)));
            }
        }
    }

    fn wake(&mut self, token: usize) {
        self.on_event(Event {
            token,
            has_ended: false,
        });
    }
}
