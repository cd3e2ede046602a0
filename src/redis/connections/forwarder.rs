//! `Forwarder`: sends a connection's commands to the leader of the log, and turns the answers into replies.
//!
//! Consecutive commands share one request, and so one frame. The connection has one request open at a time, which
//! keeps its commands in order whatever happens to the links.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use crate::base::budget::Reservation;
use crate::base::encoding::{append, decode, encode, take, values};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::redis::commands::definition::{Access, Command};
use crate::redis::execution::exec::Queued;
use crate::redis::execution::pipeline::MAX_PIPELINE;
use crate::redis::pubsub::names::Kind;
use crate::redis::run::quota::ReservedQuota;
use crate::redis::run::steps::{
    Answer, Call, Encoded, Message, Sender, Step, Summary, Unblocked, Words, clean_up,
};
use crate::redis::state::client::Client;
use crate::redis::state::service::Service;
use crate::redis::wire::excerpt;
use crate::redis::wire::output::Output;
use crate::redis::wire::reply::{OK, Reply, Resp, Sink, put_array_start};
use crate::store::local::Index;
use crate::store::log::{Body, Log};
use crate::sys::Instant;

/// A request is sent once it has this many bytes.
const MAX_BYTES: usize = 256 << 10;

/// Once this many requests are open, the leader is no longer told about clients that leave. That limits the queue while
/// the log is stalled. No item is lost, because one that the leader hands to such a client is put back.
const MAX_OPEN_REQUESTS: usize = 100_000;

const NOT_READ: &str = "the leader has not answered this read";

/// What becomes of the answer to a step.
pub(super) enum Expected {
    /// A reply that the origin has made. It has no step, and only waits for its turn.
    Ready(&'static str, Reply),
    Command(&'static Command),
    /// All queued commands, including those that the origin runs.
    Exec(Vec<Queued>),
    Watch {
        is_first: bool,
    },
    /// The client has been answered, or will be by its blocked command. It cannot go on if the step fails.
    Nothing,
}

enum Stage {
    /// Further steps may be added.
    Open(Vec<u8>),
    /// The last step must be answered before the next command is handled.
    Closed(Vec<u8>),
    /// The steps that the leader has left out, because the earlier replies were large or the quota was too small.
    Remainder(Sender, Vec<u8>),
    Sent(Body, Instant),
    /// The answers are here, but some of them need a worker.
    Answered(Body, Instant, Vec<u8>),
}

/// A command that waits at the leader.
pub(super) struct Blocked {
    pub name: &'static str,
    pub deadline: Option<Instant>,
    /// Set once the command is being cancelled. It ends with this reply unless its result comes first.
    pub ending: Option<Reply>,
    /// The leader keeps the command, and this node pays for that.
    pub _memory: Reservation,
}

/// A read that waits for a frame in the tail.
pub(super) struct Reading {
    /// The last frame of the tail when the read arrived.
    pub arrived: Index,
    pub failure: Option<StoreError>,
}

/// What the session must know about the failure of a request.
#[derive(Default)]
pub(super) struct Losses {
    pub has_lost_watch: bool,
    /// True if no earlier `WATCH` has succeeded either.
    pub has_lost_first_watch: bool,
    /// The leader may have a subscription or a waiter that the client does not expect, or lack one.
    pub must_close: bool,
}

pub(super) struct Forwarder {
    pub log: Arc<Log>,
    pub blocked: Option<Blocked>,
    pub reading: Option<Reading>,
    pub quota: ReservedQuota,
    service: Arc<Service>,
    client: i64,
    stage: Stage,
    expected: VecDeque<Expected>,
    /// True if the leader may keep something for this client.
    is_known: bool,
    /// True if the last step was sent only to wait for the earlier frames.
    has_caught_up: bool,
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Forwarder {
    pub fn new(log: &Arc<Log>, client: &Client) -> Forwarder {
        Forwarder {
            log: log.clone(),
            blocked: None,
            reading: None,
            quota: ReservedQuota::new(&client.memory),
            service: client.service.clone(),
            client: client.id,
            stage: Stage::Open(Vec::new()),
            expected: VecDeque::new(),
            is_known: false,
            has_caught_up: false,
        }
    }

    /// Returns true if all commands so far have their replies.
    pub fn is_empty(&self) -> bool {
        self.expected.is_empty()
    }

    /// Returns true if no further command may be handled until the request has been answered.
    pub fn is_closed(&self) -> bool {
        !matches!(self.stage, Stage::Open(_))
    }

    pub fn is_remainder(&self) -> bool {
        matches!(self.stage, Stage::Remainder(..))
    }

    /// Adds a step to the request, which must not be closed.
    pub fn add(&mut self, resp: Resp, step: &Step<'_>, expected: Expected) {
        self.encode(resp, step);
        self.expect(expected);
    }

    /// Adds a transaction in the same way.
    pub fn add_exec(&mut self, client: &Client, is_watching: bool, queue: Vec<Queued>) {
        let forwarded = || queue.iter().filter(|it| it.command.runs_at_leader());
        let warrants = Vec::from_iter(forwarded().map(|it| it.command.warrant_of(client)));
        let calls = forwarded().zip(&warrants).map(|(queued, warrant)| {
            let (name, database) = (queued.command.first_name().as_bytes(), queued.database);
            let arguments = queued.arguments.iter().map(Vec::as_slice);
            let words = Words([name].into_iter().chain(arguments).collect());
            Call {
                database,
                words,
                warrant,
            }
        });
        let calls = calls.collect();
        self.encode(client.resp, &Step::Exec { is_watching, calls });
        self.expect(Expected::Exec(queue));
    }

    /// Holds a reply back until the commands before it have theirs.
    pub fn add_reply(&mut self, name: &'static str, reply: Reply) {
        self.expected.push_back(Expected::Ready(name, reply));
    }

    /// Lets a subscriber get the messages that are on their way before a command's reply. If it `is_behind`, the first
    /// call adds an empty step and returns true. The command is handled again after the answer, and that call returns
    /// false.
    pub fn must_catch_up(&mut self, is_behind: bool, resp: Resp) -> bool {
        self.has_caught_up = is_behind && !self.has_caught_up;
        if self.has_caught_up {
            self.add(
                resp,
                &Step::Subscribe(Kind::Channel, Words::of(&[])),
                Expected::Nothing,
            );
        }
        self.has_caught_up
    }

    /// Makes the leader drop what it keeps for the client, if anything.
    pub fn forget(&mut self, resp: Resp) {
        if mem::take(&mut self.is_known) {
            self.add(resp, &Step::Forget, Expected::Nothing);
        }
    }

    /// Returns the request to send, unless there is none.
    pub fn send(&mut self) -> Option<Body> {
        let body = match &mut self.stage {
            Stage::Open(body) | Stage::Closed(body) if !body.is_empty() => mem::take(body),
            Stage::Remainder(sender, steps) => {
                sender.quota = self.quota.bytes();
                [&encode(sender)[..], steps].concat()
            }
            _ => return None,
        };
        let body: Body = Arc::new(body.into());
        self.stage = Stage::Sent(body.clone(), Instant::now());
        Some(body)
    }

    /// Answers the first step of the remainder with an error, in place of the leader.
    pub fn refuse_first(&mut self, error: &Reply) {
        let mut bytes = Vec::new();
        error.encode(Resp::Two, &mut bytes);
        let answer = match (&mut self.blocked, self.expected.front()) {
            (Some(blocked), Some(Expected::Nothing)) => {
                blocked.ending = Some(error.clone());
                Answer::Done
            }
            _ => Answer::Reply(Encoded::new(error, Duration::ZERO, &bytes)),
        };
        self.send();
        self.accept(
            [answer, Answer::Summary(Summary::default())]
                .iter()
                .flat_map(encode)
                .collect(),
        );
    }

    /// Takes the leader's reply to the request, for [`answer`](Forwarder::answer).
    pub fn accept(&mut self, reply: Vec<u8>) {
        let Stage::Sent(body, sent) = &self.stage else {
            unreachable!("only a request that was sent has a reply");
        };
        self.stage = Stage::Answered(body.clone(), *sent, reply);
    }

    /// Returns true if the answers are here, and one of them is for a transaction with a command that may block.
    pub fn needs_worker(&self) -> bool {
        let is_slow = |it: &Queued| it.command.is_slow() && !it.command.runs_at_leader();
        matches!(self.stage, Stage::Answered(..))
            && matches!(self.expected.back(), Some(Expected::Exec(queue)) if queue.iter().any(is_slow))
    }

    /// Turns the answers into replies, if they are here. The steps without an answer form the next request.
    pub fn answer(&mut self, client: &mut Client, output: &mut Output) -> Option<Summary> {
        let Stage::Answered(body, sent, reply) = &mut self.stage else {
            return None;
        };
        let (body, time, reply) = (body.clone(), sent.elapsed(), mem::take(reply));
        if self.service.slow_log.is_slow(time) {
            record_time(client, &self.expected, (&body, &reply), time);
        }
        for (answered, answer) in values(&reply).enumerate() {
            self.send_ready(client, output);
            if let Answer::Summary(summary) = answer {
                self.stage = if self.expected.is_empty() {
                    self.expected.shrink_to(16);
                    Stage::Open(Vec::new())
                } else {
                    remainder(&body, answered)
                };
                return Some(summary);
            }
            let expected = self.expected.pop_front();
            let expected = expected.expect("the leader answers only what was asked");
            send_answer(expected, answer, client, output);
        }
        unreachable!("a summary follows the answers");
    }

    /// Answers all commands of the request with its error.
    pub fn fail(&mut self, error: StoreError, client: &Client, output: &mut Output) -> Losses {
        // A read has no effect that could be unknown.
        let unread = Reply::from(match error.kind() {
            RefusalKind::OutcomeUnknown => RefusalKind::Unavailable.because(NOT_READ),
            _ => error.clone(),
        });
        let (error, mut losses) = (Reply::from(error), Losses::default());
        for expected in mem::take(&mut self.expected) {
            let (name, reply) = match &expected {
                Expected::Ready(name, reply) => (*name, reply),
                Expected::Command(command) if command.access() == Some(Access::Read) => {
                    (command.name, &unread)
                }
                Expected::Command(command) => (command.name, &error),
                Expected::Exec(_) => ("exec", &error),
                Expected::Watch { is_first } => {
                    losses.has_lost_first_watch |= is_first;
                    losses.has_lost_watch = true;
                    ("watch", &error)
                }
                Expected::Nothing => {
                    losses.must_close = true;
                    continue;
                }
            };
            client.record_error(name, reply);
            output.reply(name, reply, client.resp);
        }
        self.stage = Stage::Open(Vec::new());
        self.quota.renew(None);
        losses
    }

    /// Drops the commands in progress, and cleans up after a client that has left.
    pub fn clear(&mut self) {
        (self.stage, self.expected) = (Stage::Open(Vec::new()), VecDeque::new());
        self.quota.renew(None);
        if self.blocked.take().is_some()
            && let Some(message) = self.service.blocked.remove(self.client).result
        {
            unblocked(&message).put_back(&self.log);
        }
        if mem::take(&mut self.is_known) && self.log.open_requests() < MAX_OPEN_REQUESTS {
            clean_up(&self.log, self.sender(Resp::Two), &Step::Forget);
        }
    }

    fn sender(&self, resp: Resp) -> Sender {
        Sender {
            client: self.client,
            resp,
            quota: self.quota.bytes(),
        }
    }

    fn encode(&mut self, resp: Resp, step: &Step<'_>) {
        let sender = self.sender(resp);
        let Stage::Open(body) = &mut self.stage else {
            unreachable!("a closed request takes no steps");
        };
        if body.is_empty() {
            body.reserve(256);
            append(&sender, body);
        }
        append(step, body);
        self.is_known |= matches!(
            step,
            Step::Watch { .. } | Step::Block(_) | Step::Subscribe(..)
        );
    }

    fn expect(&mut self, expected: Expected) {
        let must_be_last = match &expected {
            // Such a command may change how the next ones are handled, as `SELECT` does.
            Expected::Exec(queue) => queue.iter().any(|it| !it.command.runs_at_leader()),
            Expected::Nothing => true,
            Expected::Ready(..) | Expected::Command(_) | Expected::Watch { .. } => false,
        };
        self.expected.push_back(expected);
        if let Stage::Open(body) = &mut self.stage
            && (must_be_last || body.len() >= MAX_BYTES || self.expected.len() >= MAX_PIPELINE)
        {
            self.stage = Stage::Closed(mem::take(body));
        }
    }

    /// Sends the replies that have only waited for the commands before them.
    fn send_ready(&mut self, client: &Client, output: &mut Output) {
        let is_ready = |expected: &mut Expected| matches!(expected, Expected::Ready(..));
        while let Some(Expected::Ready(name, reply)) = self.expected.pop_front_if(is_ready) {
            client.record_error(name, &reply);
            output.reply(name, &reply, client.resp);
        }
    }
}

/// Decodes the message that a blocked client has got.
pub(super) fn unblocked(message: &[u8]) -> Unblocked<'_> {
    let Ok(Message::Unblocked(result)) = decode(message) else {
        unreachable!("the port has decoded this message before");
    };
    result
}

/// Sends the reply to a command, and counts it.
pub(super) fn send_encoded(
    name: &'static str,
    reply: &Encoded<'_>,
    client: &Client,
    output: &mut Output,
) {
    match reply.error() {
        Some(error) => {
            client.record_error(name, &error);
            output.reply(name, &error, client.resp);
        }
        None => {
            output.put(reply.bytes);
            output.count(name);
        }
    }
}

fn send_answer(expected: Expected, answer: Answer<'_>, client: &mut Client, output: &mut Output) {
    match (expected, answer) {
        (Expected::Command(command), Answer::Reply(reply)) => {
            send_encoded(command.name, &reply, client, output)
        }
        (Expected::Exec(_), Answer::Reply(reply)) => send_encoded("exec", &reply, client, output),
        (Expected::Exec(queue), Answer::Executed(replies)) => {
            send_executed(&queue, replies, client, output)
        }
        (Expected::Watch { .. }, Answer::Done) => output.reply("watch", &OK, client.resp),
        (Expected::Nothing, Answer::Done) => (),
        _ => unreachable!("each answer suits its step"),
    }
}

/// Sends the reply to `EXEC`. The commands about the server and the connection run now, after the others.
fn send_executed(
    queue: &[Queued],
    replies: Vec<Encoded<'_>>,
    client: &mut Client,
    output: &mut Output,
) {
    put_array_start(queue.len(), output);
    let (mut of_leader, mut memory) = (replies.into_iter(), client.memory.sibling());
    for queued in queue {
        let name = queued.command.name;
        if queued.command.runs_at_leader() {
            let reply = of_leader.next().expect("the leader has run the command");
            if let Some(error) = reply.error() {
                client.record_error(name, &error);
            }
            output.put(reply.bytes);
        } else {
            let reply = queued.run(client, &mut memory);
            client.record_error(name, &reply);
            reply.encode(client.resp, output);
        }
    }
    output.count("exec");
}

/// Returns the steps of a request after the first `count`.
fn remainder(mut body: &[u8], count: usize) -> Stage {
    let sender = take(&mut body).expect("this node has encoded the request");
    for _ in 0..count {
        take::<Step<'_>>(&mut body).expect("this node has encoded the request");
    }
    Stage::Remainder(sender, body.to_vec())
}

/// Offers the commands of a request to the slow log. Together they have taken `time`.
fn record_time(
    client: &Client,
    expected: &VecDeque<Expected>,
    (mut body, reply): (&[u8], &[u8]),
    time: Duration,
) {
    take::<Sender>(&mut body).expect("this node has encoded the request");
    let with_steps = expected
        .iter()
        .filter(|it| !matches!(it, Expected::Ready(..)));
    let mut commands = Vec::new();
    for step in with_steps.zip(values(body).zip(values(reply))) {
        match step {
            (_, (Step::Command(call), Answer::Reply(reply))) => {
                commands.push((reply.micros, excerpt::logged(&call.words.0)))
            }
            (Expected::Exec(queue), (_, Answer::Executed(replies))) => {
                let mut times = replies.iter().map(|reply| reply.micros);
                for queued in queue {
                    let own = queued.command.runs_at_leader().then(|| times.next());
                    commands.push((own.flatten().unwrap_or(0), queued.logged()));
                }
            }
            _ => (),
        }
    }
    let commands = commands.iter();
    let commands = commands.map(|(own, words)| (Duration::from_micros(*own), || words.clone()));
    let slow_log = &client.service.slow_log;
    slow_log.record_all(&client.profile, time, commands);
}
