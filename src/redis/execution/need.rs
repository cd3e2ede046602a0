//! `Need`: what a connection waits for, and the two ways to wait for the store.
//!
//! To read or write, a batch or a round returns a [`StoreCall`], and continues when it gets the [`Answer`]. A
//! thread that serves many connections or keys starts their calls together. A thread that serves only one waits for its
//! call, which saves the hand-overs, and can retry through a failover.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use super::memory::StepMemory;
use super::task::{Job, Progress};
use crate::base::budget::Use;
use crate::base::refusal::StoreError;
use crate::diststore::BusMessage;
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::{Executed, WriteRequest};
use crate::protocol::types::call_deadline;
use crate::store::access::{Calls, Found, HasRoom, Purpose};
use crate::store::bus::Answers;
use crate::store::local::Index;
use crate::store::log::{Body, Language, Log, OnReply, Patience, reply_alone};
use crate::store::store::Store;
use crate::sys::Instant;

/// How long replies may wait for the later replies of their pipeline. A client that hears nothing would time out.
pub(crate) const MAX_SILENCE: Duration = Duration::from_millis(100);

/// About the most bytes that an event loop handles for one connection before it turns to the next.
pub(crate) const SLICE_BYTES: usize = 128 * 1024;

/// What a connection needs before it can continue.
pub(crate) enum Need {
    Store(StoreCall),
    Update(Job),
    Log(LogCall),
    Worker,
    /// Memory that others are using. The connection is woken once it has the memory.
    Memory,
    /// The verdict on a password. The connection waits for it in the same way as for memory.
    Login,
}

pub(crate) enum StoreCall {
    Read {
        key: KeyBytes,
        purpose: Purpose,
        deadline: Instant,
        /// Pays for the value. Without it, the value is not dropped for lack of memory.
        memory: Option<Arc<StepMemory>>,
    },
    Write(Vec<WriteRequest>),
    Publish(Vec<Arc<BusMessage>>),
}

pub(crate) enum LogCall {
    Submit(Body),
    /// Waits until this node has applied the frame. The reply is empty.
    Await(Index),
}

impl LogCall {
    /// Starts calls, whose requests then share a message and a frame. Never blocks.
    pub fn start_all(calls: Vec<(LogCall, OnReply)>, log: &Log) {
        let mut requests = Vec::with_capacity(calls.len());
        for (call, on_reply) in calls {
            match call {
                LogCall::Submit(body) => requests.push((body, Patience::Limited(on_reply))),
                LogCall::Await(index) => {
                    let on_applied =
                        |result: Result<(), _>| reply_alone(on_reply, result.map(|()| &b""[..]));
                    log.local.when_applied(index, Box::new(on_applied));
                }
            }
        }
        if !requests.is_empty() {
            log.submit(Language::Redis, requests);
        }
    }

    /// Makes the call on this thread. Blocks.
    pub fn wait(self, log: &Log) -> Result<Vec<u8>, StoreError> {
        match self {
            LogCall::Submit(body) => log.call(Language::Redis, body),
            LogCall::Await(index) => log
                .local
                .wait_until_applied(index, call_deadline())
                .map(|()| Vec::new()),
        }
    }
}

/// The result of a call or an update.
pub(crate) enum Answer {
    Read(Result<Found, StoreError>),
    Written(Vec<Result<Executed, StoreError>>),
    /// The job has no progress if its group has panicked.
    Updated(Option<Progress>),
    Published(Result<Answers, StoreError>),
    Log(Result<Vec<u8>, StoreError>),
}

impl StoreCall {
    /// Adds the call to `calls`. `on_done` gets the answer, or the call if only [`wait`](StoreCall::wait) can make it.
    pub fn start(
        self,
        calls: &mut Calls<'_>,
        on_done: impl FnOnce(Result<Answer, StoreCall>) + Send + 'static,
    ) {
        match self {
            StoreCall::Read {
                ref key,
                purpose,
                ref memory,
                ..
            } => {
                let found = calls.read(slice::from_ref(key), purpose, has_room(memory.clone()));
                found.then(move |mut found| {
                    on_done(match found.swap_remove(0) {
                        Some(found) => Ok(Answer::Read(Ok(found))),
                        None => Err(self),
                    });
                });
            }
            StoreCall::Write(writes) if calls.store.accepts_at_once(&writes) => {
                calls.write(writes, |results| on_done(Ok(Answer::Written(results))));
            }
            StoreCall::Write(_) => on_done(Err(self)),
            StoreCall::Publish(ref messages) => match calls.store.bus.try_send(messages) {
                Some(sent) => sent.then(|answers| on_done(Ok(Answer::Published(Ok(answers))))),
                None => on_done(Err(self)),
            },
        }
    }

    /// Makes the call on this thread. Blocks.
    pub fn wait(self, store: &Store) -> Answer {
        match self {
            StoreCall::Read {
                key,
                purpose,
                deadline,
                memory,
            } => {
                if let Some(memory) = &memory {
                    memory.restart();
                }
                Answer::Read(store.read(&key, purpose, deadline).map(Found::Entry))
            }
            StoreCall::Write(writes) => Answer::Written(store.write_all(writes)),
            StoreCall::Publish(messages) => Answer::Published(store.bus.send(&messages)),
        }
    }
}

fn has_room(memory: Option<Arc<StepMemory>>) -> impl HasRoom {
    move |length| match &memory {
        Some(memory) => memory.take(length, Use::Buffer).is_ok(),
        None => true,
    }
}
