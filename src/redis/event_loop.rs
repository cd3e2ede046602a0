//! `EventLoop`: serves many connections in one thread, and hands their reads and writes to the store together.
//!
//! In each *pass*, the loop collects the events of its sockets and its messages, gives every connection that is
//! ready one turn, and then starts all the calls that those connections need. The busier the node is, the more calls
//! share a message to another node or a sync of the disk. No timer is involved.
//!
//! The loop never waits for anything but events. A connection that needs the store travels with its call, and returns
//! in a message. A connection that needs to block or to compute for long travels to a worker in the same way.

use std::collections::BTreeMap;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::batch::{Answer, Need, TURN_BYTES};
use super::client::Service;
use super::connection::{Connection, Next};
use super::mailbox::Mailbox;
use super::workers::Workers;
use crate::rpc::server_state::Closing;
use crate::rpc::stats::CloseReason;
use crate::store::access::Calls;
use crate::sys::{Event, Instant};

/// How often the deadlines of all connections are checked.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// For how long the loop counts as crowded after two connections were busy at the same time.
const CROWDED_TIME: Duration = Duration::from_millis(10);

/// A connection, and its position among the loop's seats.
pub(super) struct Guest {
    token: usize,
    connection: Box<Connection>,
}

/// A connection that waits for something other than its client.
pub(super) struct Job(Guest, Need);

pub(super) enum Message {
    Accepted(Box<Connection>),
    Answered(Guest, Answer),
    /// The store cannot meet the need without blocking.
    Unanswered(Job),
    Worked(Guest),
    Stop,
}

enum Seat {
    Free,
    /// The connection waits for an event, or for this deadline.
    Waiting(Guest, Instant),
    /// The connection is ready or has a need. This event has arrived since its last turn.
    Busy(Option<Event>),
}

pub(super) struct EventLoop {
    service: Arc<Service>,
    mailbox: Arc<Mailbox<Message>>,
    workers: Arc<Workers>,
    seats: Vec<Seat>,
    free_tokens: Vec<usize>,
    /// The number of seats that are busy.
    busy: usize,
    ready: Vec<Guest>,
    /// The connections that pause, by the end of the pause and their token.
    paused: BTreeMap<(Instant, usize), Guest>,
    next_sweep: Instant,
    crowded_until: Instant,
    is_stopped: bool,
    /// The buffer into which all connections read, so that an idle connection needs none.
    scratch: Vec<u8>,
}

impl Job {
    /// Meets the need on this thread, and returns the message that brings the connection back. Blocks.
    pub fn run(self) -> Message {
        let Job(mut guest, need) = self;
        guest.guarded(|connection| connection.work(need));
        Message::Worked(guest)
    }
}

impl Guest {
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
    pub fn new(service: &Arc<Service>, mailbox: &Arc<Mailbox<Message>>) -> EventLoop {
        EventLoop {
            service: service.clone(),
            mailbox: mailbox.clone(),
            workers: Arc::default(),
            seats: Vec::new(),
            free_tokens: Vec::new(),
            busy: 0,
            ready: Vec::new(),
            paused: BTreeMap::new(),
            next_sweep: Instant::now(),
            crowded_until: Instant::now(),
            is_stopped: false,
            scratch: vec![0; TURN_BYTES],
        }
    }

    /// Serves the connections until one has a need while all others are idle, and returns that job. Returns None when
    /// the loop is stopped.
    pub fn run(&mut self) -> Option<Job> {
        while !self.is_stopped {
            let mut jobs = Vec::new();
            for guest in mem::take(&mut self.ready) {
                jobs.extend(self.give_turn(guest));
            }
            if self.busy > 1 {
                self.crowded_until = Instant::now() + CROWDED_TIME;
            } else if !jobs.is_empty() && Instant::now() >= self.crowded_until {
                return jobs.pop();
            }
            self.start(jobs);
            self.wait();
        }
        None
    }

    /// Starts the jobs without blocking.
    pub fn start(&mut self, jobs: Vec<Job>) {
        if jobs.is_empty() {
            return;
        }
        let service = self.service.clone();
        let writes = |Job(_, need): &Job| match need {
            Need::Write(writes) => writes.len(),
            _ => 0,
        };
        let mut calls = Calls::new(&service.store, jobs.iter().map(writes).sum());
        for Job(guest, need) in jobs {
            let mailbox = self.mailbox.clone();
            match need {
                Need::Read(keys, deadline) => calls.read(keys, move |entries| {
                    mailbox.post(match entries {
                        Ok(entries) => Message::Answered(guest, Answer::Read(Ok(entries))),
                        Err(keys) => Message::Unanswered(Job(guest, Need::Read(keys, deadline))),
                    });
                }),
                Need::Write(writes) if service.store.accepts_at_once(&writes) => {
                    calls.write(writes, move |results| {
                        mailbox.post(Message::Answered(guest, Answer::Written(results)));
                    });
                }
                Need::Pause(time) => {
                    self.paused
                        .insert((Instant::now() + time, guest.token), guest);
                }
                Need::Write(_) | Need::Worker => self.hand_to_worker(Job(guest, need)),
            }
        }
        calls.start();
    }

    pub fn on_message(&mut self, message: Message) {
        match message {
            Message::Accepted(connection) => self.add(connection),
            Message::Answered(mut guest, answer) => {
                guest.guarded(|connection| connection.session.accept(answer));
                self.ready.push(guest);
            }
            Message::Unanswered(job) => self.hand_to_worker(job),
            Message::Worked(guest) => self.ready.push(guest),
            Message::Stop => self.is_stopped = true,
        }
    }

    fn give_turn(&mut self, mut guest: Guest) -> Option<Job> {
        let token = guest.token;
        if let Seat::Busy(Some(event)) = mem::replace(&mut self.seats[token], Seat::Busy(None)) {
            guest.connection.stream.on_event(event);
        }
        match guest.guarded(|connection| connection.take_turn(&mut self.scratch)) {
            Some(Next::Event(deadline)) => {
                self.seats[token] = Seat::Waiting(guest, deadline);
                self.busy -= 1;
            }
            Some(Next::Turn) => self.ready.push(guest),
            Some(Next::Need(need)) => return Some(Job(guest, need)),
            Some(Next::Close) | None => self.free(token),
        }
        None
    }

    /// Adds to the connections that are ready. Blocks only while there are none.
    fn wait(&mut self) {
        let mut timeout = Duration::ZERO;
        if self.ready.is_empty() && self.mailbox.fall_asleep() {
            let first_pause = self.paused.keys().next();
            timeout = first_pause.map_or(self.next_sweep, |(end, _)| *end) - Instant::now();
        }
        let events = self.mailbox.poller.wait(timeout);
        for message in self.mailbox.take() {
            self.on_message(message);
        }
        for event in events {
            self.on_event(event);
        }
        let now = Instant::now();
        while let Some(first) = self.paused.first_entry()
            && first.key().0 <= now
        {
            self.ready.push(first.remove());
        }
        if now >= self.next_sweep {
            self.sweep(now);
        }
    }

    /// Gives the connections whose deadlines have passed a turn, in which they try their sockets a last time.
    fn sweep(&mut self, now: Instant) {
        self.next_sweep = now + SWEEP_INTERVAL;
        for token in 0..self.seats.len() {
            if matches!(self.seats[token], Seat::Waiting(_, deadline) if now >= deadline) {
                self.on_event(Event {
                    token,
                    has_ended: false,
                });
            }
        }
    }

    fn on_event(&mut self, mut event: Event) {
        match mem::replace(&mut self.seats[event.token], Seat::Free) {
            Seat::Free => return,
            Seat::Waiting(guest, _) => {
                self.ready.push(guest);
                self.busy += 1;
            }
            Seat::Busy(earlier) => event.has_ended |= earlier.is_some_and(|it| it.has_ended),
        }
        self.seats[event.token] = Seat::Busy(Some(event));
    }

    fn add(&mut self, mut connection: Box<Connection>) {
        let token = self.free_tokens.pop().unwrap_or(self.seats.len());
        if token == self.seats.len() {
            self.seats.push(Seat::Free);
        }
        if let Err(e) = self.mailbox.poller.add(&connection.accepted.tcp, token) {
            connection.fail(&e.into());
        }
        self.seats[token] = Seat::Busy(None);
        self.busy += 1;
        self.ready.push(Guest { token, connection });
    }

    fn free(&mut self, token: usize) {
        self.seats[token] = Seat::Free;
        self.busy -= 1;
        self.free_tokens.push(token);
    }

    fn hand_to_worker(&mut self, job: Job) {
        let Job(Guest { token, connection }, _) = &job;
        let (server, peer) = (connection.accepted.server.clone(), connection.accepted.peer);
        let (token, mailbox) = (*token, self.mailbox.clone());
        if !self.workers.run(move || mailbox.post(job.run())) {
            let closing = Closing::new(CloseReason::NoThread, "no thread could be started");
            server.report_closing(peer, &closing);
            self.free(token);
        }
    }
}
