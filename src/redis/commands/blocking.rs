//! What the blocking commands have in common.

use std::sync::Arc;
use std::time::Duration;

use super::definition::{Access, Call, KeyUse, Touch, counted};
use super::operation::Parsed;
use super::operation::procedure::{Keys, waiting_procedure};
use super::operation::wait::{Undo, Wait};
use crate::protocol::collections::Kind;
use crate::protocol::placement::KeyBytes;
use crate::protocol::updates::parse_number;
use crate::redis::state::waiters::Demand;
use crate::redis::wire::arguments::stored_key;
use crate::redis::wire::float::parse_double;
use crate::redis::wire::reply::{Outcome, Reply, WRONG_TYPE};

/// All arguments are keys, apart from the timeout at the end.
pub(super) const POPS: KeyUse = (Access::Write, [1, -2, 1], |words| {
    Touch::each(Access::Write, &words[..words.len() - 1])
});

/// The timeout is followed by the number of keys.
pub(super) const POPS_COUNTED: KeyUse = (Access::Write, [3, 3, 1], |words| {
    Touch::each(Access::Write, counted(&words[1..]))
});

/// As in Redis, the date at which a timeout ends must fit into 64 bits. This leaves room for the dates until 2109.
const MAX_MILLIS: i64 = i64::MAX - (1 << 42);

pub(super) fn timeout_in_seconds(word: &[u8]) -> Result<Duration, Reply> {
    let invalid = Reply::error("ERR timeout is not a float or out of range");
    let millis = (parse_double(word).ok_or(invalid)? * 1000.0).ceil();
    timeout_of(millis as i64)
}

pub(super) fn timeout_in_millis(word: &[u8]) -> Result<Duration, Reply> {
    let invalid = Reply::error("ERR timeout is not an integer or out of range");
    timeout_of(parse_number(word).ok_or(invalid)?)
}

fn timeout_of(millis: i64) -> Result<Duration, Reply> {
    match millis {
        ..0 => Err(Reply::error("ERR timeout is negative")),
        0 => Ok(Duration::MAX),
        1..=MAX_MILLIS => Ok(Duration::from_millis(millis as u64)),
        _ => Err(Reply::error("ERR timeout is out of range")),
    }
}

/// Returns the operation that puts back the items of a reply, which are given as the words after the key.
pub(super) trait PutBack: Fn(&[&[u8]]) -> Parsed + Send + Sync + 'static {}

impl<F: Fn(&[&[u8]]) -> Parsed + Send + Sync + 'static> PutBack for F {}

/// Returns the undo of a command whose reply has the name of a key, and then its items.
pub(super) fn undo_with(call: &Call<'_>, put_back: impl PutBack) -> Undo {
    let database = call.database;
    Box::new(move |reply| {
        let mut words = Vec::new();
        add_words(reply, &mut words);
        let (name, items) = words.split_first()?;
        Some((stored_key(database, name).ok()?, put_back(items).ok()?))
    })
}

fn add_words<'a>(reply: &'a Reply, words: &mut Vec<&'a [u8]>) {
    match reply {
        Reply::Bytes(bytes) => words.push(bytes),
        Reply::Double(text) => words.push(text.as_bytes()),
        Reply::Array(items) => items.iter().for_each(|item| add_words(item, words)),
        _ => (),
    }
}

/// A command that waits until one of its sources has items, and takes some from the first that has.
pub(super) struct Pop {
    pub kind: Kind,
    pub sources: Vec<KeyBytes>,
    pub destination: Option<KeyBytes>,
    /// The most items that it takes.
    pub count: usize,
    pub timeout: Duration,
    pub undo: Option<Undo>,
}

impl Pop {
    /// Returns the operation. `take` gets the position of a source that has items.
    pub fn taking(
        self,
        take: impl Fn(&mut dyn Keys, usize) -> Outcome + Send + Sync + 'static,
    ) -> Parsed {
        let Pop { kind, count, .. } = self;
        let nothing = match self.destination {
            Some(_) => Reply::Nil,
            None => Reply::NilArray,
        };
        let all_keys = Vec::from_iter(self.sources.iter().cloned().chain(self.destination));
        let wait = Wait::new(
            self.sources,
            Demand::Items(kind),
            Some(self.timeout),
            self.undo,
        );
        waiting_procedure(all_keys, Arc::clone(&wait), move |keys, _| {
            for (nth, key) in wait.keys.iter().enumerate() {
                let state = keys.peek(key)?;
                let length = match state.collection(kind) {
                    Ok(collection) => collection.len(),
                    // As in Redis, a value of another type does not end a wait that has begun.
                    Err(error) if error == WRONG_TYPE && wait.is_repeated() => 0,
                    Err(error) => return Err(error),
                };
                if length == 0 {
                    wait.find_nothing(nth, state);
                } else if wait.may_take(nth, length.div_ceil(count)) {
                    return take(keys, nth);
                }
            }
            Ok(nothing.clone())
        })
    }
}
