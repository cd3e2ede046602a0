//! `LogPort`: the Redis port as the log sees it. At the leader, it runs the requests of all members' clients.

mod blocking;
mod requests;

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::command::{self, Timed};
use super::greeting::Greeting;
use super::quota::Quota;
use super::steps::{Answer, Call, Encoded, Message, Sender, Step, Summary};
use super::waiters::Waiters;
use super::watches::Watches;
use super::workspace::{Reach, Source, Workspace};
use crate::base::encoding::{append, decode, encode, take, values};
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::operation::procedure::Keys;
use crate::redis::pubsub::directory::ClientId;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{Reply, Resp};
use crate::store::local::{Databases, Index};
use crate::store::log::{Body, Draft, Language, Log, Port, Received, Seat};
use crate::sys::{Instant, Mutex};

/// A frame ends with the step that brings its replies to this many bytes, because a short pipeline can ask for
/// gigabytes. The origin sends the request's remaining steps again.
const MAX_REPLIES: usize = 1 << 20;

/// A frame also ends with the step during which this time runs out. A longer frame would delay all of its replies, and
/// would run its last commands with a stale date.
const MAX_TIME: Duration = Duration::from_millis(50);

/// The most keys for which a frame makes room in advance.
const MAX_RESERVED: usize = 4096;

/// What the leader keeps for clients between their requests.
#[derive(Default)]
struct Observers {
    watches: Watches,
    waiters: Waiters,
}

impl Observers {
    fn on_change(&mut self, key: &[u8]) {
        if !self.watches.is_empty() {
            self.watches.on_change(key);
        }
        if !self.waiters.is_empty() {
            self.waiters.on_change(key);
        }
    }
}

pub(crate) struct LogPort {
    service: Arc<Service>,
    log: Arc<Log>,
    /// Only the executor takes this lock.
    observers: Mutex<Observers>,
    /// The next frame probably opens about as many keys.
    keys_of_last_frame: AtomicUsize,
}

impl LogPort {
    /// Connects a service to its log, for as long as the result lives.
    pub fn attach(service: &Arc<Service>, log: &Arc<Log>) -> Arc<dyn Port> {
        let port: Arc<dyn Port> = Arc::new(LogPort {
            service: service.clone(),
            log: log.clone(),
            observers: Mutex::default(),
            keys_of_last_frame: AtomicUsize::new(0),
        });
        log.attach(
            Arc::downgrade(&port),
            service.sentinel.as_ref().map(|it| it.card()),
        );
        port
    }
}

impl Port for LogPort {
    fn run(&self, draft: &mut Draft<'_>, requests: &[Received]) -> usize {
        draft.prefetch(|| requests.iter().flat_map(keys_to_read).collect());
        let source = Source::Frame(draft);
        let mut frame = FrameRun {
            workspace: Workspace::new(&self.service, draft.local, source, draft.time),
            observers: &mut self.observers.lock(),
            index: draft.index(),
            flushed: Databases::NONE,
            scratch: Vec::new(),
            room: MAX_REPLIES,
            deadline: Instant::now() + MAX_TIME,
        };
        frame
            .workspace
            .reserve(self.keys_of_last_frame.load(Relaxed).min(MAX_RESERVED));
        // Native clients may have changed keys since the last frame.
        frame.serve_waiters();
        let answer = |received| (frame.room > 0).then(|| frame.answer(received));
        let run = || Vec::from_iter(requests.iter().map_while(answer));
        let (replies, script_changes) = self.service.scripts.recording(run);
        let count = replies.len();
        self.keys_of_last_frame
            .store(frame.workspace.len(), Relaxed);
        frame.workspace.into_effects().write_to(draft);
        for (received, reply) in requests.iter().zip(replies) {
            draft.reply(received, reply);
        }
        for change in script_changes {
            let message = encode(&Message::Scripts(change));
            let followers = draft.epoch().seats_from_own().skip(1).collect::<Vec<_>>();
            followers
                .into_iter()
                .for_each(|seat| draft.send(seat, message.clone()));
        }
        count
    }

    fn keys(&self, request: &Received) -> Vec<KeyBytes> {
        keys_to_read(request)
    }

    fn observe(&self, keys: &mut dyn Iterator<Item = &[u8]>) -> bool {
        let mut observers = self.observers.lock();
        keys.for_each(|key| observers.on_change(key));
        observers.waiters.has_ready()
    }

    fn receive(&self, message: &[u8]) {
        match decode(message).expect("the leader has encoded this message") {
            Message::Published { name, payload } => _ = self.service.hub.publish(name, payload),
            Message::Unblocked(result) => {
                if !self.service.blocked.deliver(result.sender.client, message) {
                    result.put_back(&self.log);
                }
            }
            Message::Waiting { sender, .. } => {
                self.service.blocked.register(sender.client, Some(message))
            }
            Message::Cancelled(client) => self.service.blocked.register(client, None),
            Message::Scripts(change) => self.service.scripts.apply(&change),
        }
    }

    fn on_gap(&self) {
        let (service, clients) = (&self.service, self.service.clients.open());
        service.hub.disconnect_all();
        let waiters = clients.iter().filter(|it| service.blocked.abandon(it.id));
        waiters.for_each(|it| it.closer.cut_off());
    }

    fn greeting(&self) -> Body {
        Greeting::of(&self.service)
    }

    fn reset(&self) {
        *self.observers.lock() = Observers::default();
        self.service.directory.clear();
    }
}

/// Returns the stored keys that a request names, apart from those that it only overwrites.
fn keys_to_read(received: &Received) -> Vec<KeyBytes> {
    let (mut steps, mut keys) = (&received.request.body[..], Vec::new());
    if received.request.language != Language::Redis {
        return keys;
    }
    take::<Sender>(&mut steps).expect("the origin has encoded this request");
    for step in values(steps) {
        match step {
            Step::Command(call) if call.command().name == "set" && call.arguments().len() == 2 => {}
            Step::Command(call) | Step::Block(call) => keys.extend(call.keys()),
            Step::Exec { calls, .. } => keys.extend(calls.iter().flat_map(Call::keys)),
            Step::Watch { keys: watched, .. } => {
                keys.extend(watched.0.into_iter().map(KeyBytes::from))
            }
            _ => (),
        }
    }
    keys
}

/// The requests of one frame.
struct FrameRun<'a> {
    workspace: Workspace<'a>,
    observers: &'a mut Observers,
    index: Index,
    /// The flushes that the observers have been told about.
    flushed: Databases,
    /// Holds a reply while it is encoded.
    scratch: Vec<u8>,
    /// The bytes of replies that the frame may still take. It is 0 once the deadline has passed.
    room: usize,
    deadline: Instant,
}

impl FrameRun<'_> {
    fn answer(&mut self, received: &Received) -> Vec<u8> {
        let mut steps = &received.request.body[..];
        if received.request.language == Language::Greeting {
            self.greet(
                received.origin,
                decode(steps).expect("the origin has encoded its greeting"),
            );
            return Vec::new();
        }
        let sender: Sender = take(&mut steps).expect("the origin has encoded this request");
        let (client, mut answers) = ((received.origin, sender.client), Vec::with_capacity(128));
        let (quota, mut lack) = (sender.quota + steps.len(), None);
        for step in values(steps) {
            let (lookups, refused) = (self.workspace.lookups, self.workspace.refused.len());
            self.workspace.quota = Quota::new(quota);
            lack = self.run_step(step, (client, sender), &mut answers).err();
            if lack.is_some() {
                self.workspace.lookups = lookups;
                self.workspace.refused.truncate(refused);
            }
            self.end_request();
            self.serve_waiters();
            if answers.len() >= self.room || Instant::now() > self.deadline {
                self.room = 0;
            }
            if self.room == 0 || answers.len() >= quota || lack.is_some() {
                break;
            }
        }
        self.room = self.room.saturating_sub(answers.len());
        let summary = Summary {
            lookups: mem::take(&mut self.workspace.lookups),
            refused: mem::take(&mut self.workspace.refused),
            lack,
        };
        append(&Answer::Summary(summary), &mut answers);
        answers
    }

    fn greet(&mut self, origin: Seat, greeting: Greeting) {
        let service = self.workspace.service;
        for (client, name) in greeting.subscriptions {
            service
                .directory
                .add_name((origin, client), name.into_vec());
        }
        self.use_largest_quota();
        for message in &greeting.waiters {
            if let Ok(Message::Waiting {
                sender,
                ticket,
                call,
            }) = decode(message)
            {
                let client = (origin, sender.client);
                if self.block(&call, client, sender, ticket).is_err() {
                    self.unblock(client, sender, self.workspace.quota.refusal(), None);
                }
                self.end_request();
            }
        }
        if greeting.scripts < service.scripts.len() {
            let changes = service.scripts.as_changes().into_iter();
            self.workspace
                .messages
                .extend(changes.map(|it| (origin, encode(&Message::Scripts(it)))));
        }
    }

    /// Fails like [`check_quota`](FrameRun::check_quota). The step then has no effect and no answer.
    fn run_step(
        &mut self,
        step: Step<'_>,
        (client, sender): (ClientId, Sender),
        answers: &mut Vec<u8>,
    ) -> Result<(), usize> {
        let directory = &self.workspace.service.directory;
        match step {
            Step::Command(call) => {
                let reply = self
                    .workspace
                    .if_allowed(Reach::of(&call), |it| command::run(it, &call, sender.resp));
                let reply = reply.unwrap_or_else(|refusal| (refusal, Duration::ZERO));
                self.check_quota(&reply.0)?;
                let reply = encoded(&reply, sender.resp, &mut self.scratch);
                append(&Answer::Reply(reply), answers);
                return Ok(());
            }
            Step::Exec { is_watching, calls } => {
                let result = self.exec(&calls, is_watching.then_some(client), sender.resp)?;
                self.observers.watches.end(client);
                self.answer_exec(result, sender.resp, answers);
                return Ok(());
            }
            Step::Watch { is_first, keys } => {
                if is_first {
                    self.observers.watches.end(client);
                } else {
                    self.observers.watches.resume(client);
                }
                // A value that has expired already must not break the watch later.
                self.delete_expired(keys.0.iter().copied());
                for key in keys.0 {
                    self.observers.watches.add(client, key);
                }
            }
            Step::Block(call) => {
                let ticket = self.observers.waiters.next_ticket(self.index);
                self.block(&call, client, sender, ticket)?;
            }
            Step::Cancel => {
                self.observers.waiters.remove(client);
                self.workspace
                    .messages
                    .push((client.0, encode(&Message::Cancelled(client.1))));
            }
            Step::PutBack(call, reply) => self.put_back(&call, reply),
            Step::Subscribe(kind, texts) => directory.add(client, kind, &texts.0),
            Step::Unsubscribe(kind, texts) => directory.remove(client, kind, &texts.0),
            Step::Forget => {
                self.observers.watches.end(client);
                self.observers.waiters.remove(client);
                directory.forget(client);
            }
        }
        append(&Answer::Done, answers);
        Ok(())
    }

    /// Runs a transaction, unless the watch of `watcher` is broken. Fails like [`check_quota`](FrameRun::check_quota).
    fn exec(
        &mut self,
        calls: &[Call<'_>],
        watcher: Option<ClientId>,
        resp: Resp,
    ) -> Result<Result<Vec<Timed>, Reply>, usize> {
        if watcher.is_some_and(|it| !self.watch_holds(it)) {
            return Ok(Err(Reply::NilArray));
        }
        // A change of the scripts cannot be undone, so a second attempt would give other replies.
        let is_final = calls
            .iter()
            .any(|it| it.words.0[0].eq_ignore_ascii_case(b"script"));
        if is_final {
            self.use_largest_quota();
        }
        let run = |workspace: &mut Workspace<'_>| command::exec(workspace, calls, resp);
        let result = self.workspace.if_allowed(Reach::Any, run).flatten();
        match result
            .as_ref()
            .err()
            .and_then(|it| self.workspace.quota.lack(it))
        {
            None => Ok(result),
            Some(_) if is_final => Ok(Err(self.workspace.quota.refusal())),
            Some(lack) => Err(lack),
        }
    }

    fn answer_exec(
        &mut self,
        result: Result<Vec<Timed>, Reply>,
        resp: Resp,
        answers: &mut Vec<u8>,
    ) {
        let replies = match result {
            Ok(replies) => replies,
            Err(reply) => {
                let reply = encoded(&(reply, Duration::ZERO), resp, &mut self.scratch);
                return append(&Answer::Reply(reply), answers);
            }
        };
        self.scratch.clear();
        let ends = Vec::from_iter(replies.iter().map(|(reply, _)| {
            reply.encode(resp, &mut self.scratch);
            self.scratch.len()
        }));
        let mut start = 0;
        let encoded = replies.iter().zip(ends).map(|((reply, time), end)| {
            Encoded::new(
                reply,
                *time,
                &self.scratch[mem::replace(&mut start, end)..end],
            )
        });
        append(&Answer::Executed(encoded.collect()), answers);
    }

    fn delete_expired<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        // Opening a key is enough. If its range is closed, the key does not change either.
        keys.for_each(|key| _ = self.workspace.peek(key));
        self.end_request();
    }

    fn watch_holds(&mut self, client: ClientId) -> bool {
        let keys = self.observers.watches.keys_of(client).to_vec();
        self.delete_expired(keys.iter().map(|key| &key[..]));
        self.observers.watches.holds(client)
    }
}

fn encoded<'a>((reply, time): &Timed, resp: Resp, scratch: &'a mut Vec<u8>) -> Encoded<'a> {
    scratch.clear();
    reply.encode(resp, scratch);
    Encoded::new(reply, *time, scratch)
}
