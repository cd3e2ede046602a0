//! What the origin of a client and the leader tell each other.
//!
//! A request is a [`Sender`] followed by [`Step`]s. Its reply has an [`Answer`] for each of the first steps, and the
//! origin sends the others again.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize, Serializer};
use serde_bytes::Bytes;
use smallvec::SmallVec;

use crate::base::encoding::{append, encode};
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::redis::pubsub::names::Kind;
use crate::redis::scripts::cache::ScriptChange;
use crate::redis::wire::reply::{Reply, Resp};
use crate::store::log::{Language, Log, Patience};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Sender {
    /// The client's id at its origin.
    pub client: i64,
    pub resp: Resp,
    /// The bytes of each step's [quota](super::quota), beyond the size of the request.
    pub quota: usize,
}

#[derive(Clone, Deserialize)]
pub(crate) struct Words<'a>(#[serde(borrow)] pub SmallVec<&'a [u8], 8>);

impl<'a> Words<'a> {
    pub fn of(words: &[&'a [u8]]) -> Words<'a> {
        Words(words.into())
    }
}

impl Serialize for Words<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|word| Bytes::new(word)))
    }
}

/// A command that the origin has checked. Its first word is its name.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Call<'a> {
    pub database: Database,
    #[serde(borrow)]
    pub words: Words<'a>,
    /// The client's [rights](crate::auth::Principal::warrant), if the command is a script or about the server.
    #[serde(with = "serde_bytes")]
    pub warrant: &'a [u8],
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Step<'a> {
    Command(#[serde(borrow)] Call<'a>),
    /// `is_watching` is false if the client has dropped its watched keys. That needs no step of its own.
    Exec {
        is_watching: bool,
        calls: Vec<Call<'a>>,
    },
    /// Watches stored keys. `is_first` drops those that the client has watched before.
    Watch {
        is_first: bool,
        keys: Words<'a>,
    },
    /// Begins a command that may block. Its result comes as [`Message::Unblocked`], in this frame or a later one.
    Block(Call<'a>),
    /// Ends the client's blocked command. A result is either delivered before the answer to this step, or never.
    Cancel,
    /// Undoes a blocking command, whose encoded reply has not reached its client.
    PutBack(Call<'a>, #[serde(with = "serde_bytes")] &'a [u8]),
    Subscribe(Kind, Words<'a>),
    /// Without words, it ends all subscriptions of this kind.
    Unsubscribe(Kind, Words<'a>),
    /// Drops all that the leader keeps for the client.
    Forget,
}

/// A reply in the client's version of the protocol.
#[derive(Serialize, Deserialize)]
pub(crate) struct Encoded<'a> {
    #[serde(with = "serde_bytes")]
    pub bytes: &'a [u8],
    pub refusal: Option<Refusal>,
    /// How long the command has run, if it is a script.
    pub micros: u64,
}

impl<'a> Encoded<'a> {
    /// `bytes` are the encoded `reply`, and `time` is how long its script has run.
    pub fn new(reply: &Reply, time: Duration, bytes: &'a [u8]) -> Encoded<'a> {
        Encoded {
            bytes,
            refusal: match reply {
                Reply::Error(_, refusal) => *refusal,
                _ => None,
            },
            micros: time.as_micros() as u64,
        }
    }

    /// Returns the reply if it is an error.
    pub fn error(&self) -> Option<Reply> {
        let text = self.bytes.strip_prefix(b"-")?.trim_ascii_end();
        let text = String::from_utf8_lossy(text).into_owned();
        Some(Reply::Error(text.into(), self.refusal))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Answer<'a> {
    /// The reply to a command, or to a transaction that has not run.
    Reply(#[serde(borrow)] Encoded<'a>),
    /// The replies to the commands of a transaction.
    Executed(Vec<Encoded<'a>>),
    Done,
    /// Follows the last answer.
    Summary(Summary),
}

/// A command that a script has called, and that has been refused.
#[derive(Serialize, Deserialize)]
pub(crate) struct RefusedCall {
    pub command: String,
    pub refusal: Refusal,
    /// The error, unless the script has ended with it. The connection counts that one anyway.
    pub error: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    /// The numbers of keys that the steps have and have not found.
    pub lookups: [u64; 2],
    pub refused: Vec<RefusedCall>,
    /// The quota that the next step needs at least, if it has stopped for lack of one.
    pub lack: Option<usize>,
}

/// What a frame brings to a member's Redis port.
#[derive(Serialize, Deserialize)]
pub(crate) enum Message<'a> {
    Published {
        #[serde(with = "serde_bytes")]
        name: &'a [u8],
        #[serde(with = "serde_bytes")]
        payload: &'a [u8],
    },
    Unblocked(#[serde(borrow)] Unblocked<'a>),
    /// A command has begun to wait. The origin keeps this message for the next leader.
    Waiting {
        sender: Sender,
        ticket: u64,
        call: Call<'a>,
    },
    /// The command of this client waits no longer.
    Cancelled(i64),
    /// Every member has the scripts, because it may be the next leader.
    Scripts(ScriptChange),
}

/// The result of a blocking command.
#[derive(Serialize, Deserialize)]
pub(crate) struct Unblocked<'a> {
    pub sender: Sender,
    #[serde(borrow)]
    pub reply: Encoded<'a>,
    /// The command, if it has taken something that must be put back unless the client gets it.
    pub taken_by: Option<Call<'a>>,
}

impl Unblocked<'_> {
    /// Returns what the command has taken to the store, because its client has left.
    pub fn put_back(self, log: &Log) {
        if let Some(call) = self.taken_by {
            clean_up(log, self.sender, &Step::PutBack(call, self.reply.bytes));
        }
    }
}

/// Sends a step for a client that has left. It is repeated until it has committed.
pub(crate) fn clean_up(log: &Log, sender: Sender, step: &Step<'_>) {
    let mut body = encode(&sender);
    append(step, &mut body);
    let request = (Arc::new(body.into()), Patience::Unlimited);
    log.submit(Language::Redis, vec![request]);
}
