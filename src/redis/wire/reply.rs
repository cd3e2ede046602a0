//! `Reply`: what a command returns, and its encoding in RESP2 and RESP3.
//!
//! No error may have a code after which stock clients send commands again: `TRYAGAIN`, `LOADING`, `READONLY`,
//! `CLUSTERDOWN`, `MASTERDOWN`, `NOREPLICAS`, `UNBLOCKED`, `MOVED` or `ASK`. go-redis resends a whole pipeline whose
//! first reply is one of these, although the other commands have run, and a server cannot tell where a pipeline ends.

use core::fmt::NumBuffer;
use std::borrow::Cow;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::base::budget::Shortage;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::node::redis_errors::Refusal;
use crate::protocol::collections::Damaged;
use crate::store::Value;

/// The most bytes that the reply to one command may keep in memory.
pub(crate) const MAX_WORKING_BYTES: usize = 512 * 1024 * 1024;

/// The most bytes of a client's argument that an error message repeats.
const MAX_QUOTED: usize = 128;

pub(crate) const OK: Reply = Reply::status("OK");
pub(crate) const SYNTAX_ERROR: Reply = Reply::error("ERR syntax error");
pub(crate) const NOT_AN_INTEGER: Reply =
    Reply::error("ERR value is not an integer or out of range");
pub(crate) const NOT_A_FLOAT: Reply = Reply::error("ERR value is not a valid float");
pub(crate) const NOT_FINITE: Reply = Reply::error("ERR increment would produce NaN or Infinity");
pub(crate) const WRONG_TYPE: Reply =
    Reply::error("WRONGTYPE Operation against a key holding the wrong kind of value");
pub(crate) const OVERFLOW: Reply = Reply::error("ERR increment or decrement would overflow");
pub(crate) const TOO_MUCH_DATA: Reply = Reply::refusal(
    Refusal::OverLimit,
    "ERR the request needs more than 512 MiB of memory; ask for less at a time",
);
pub(crate) const TOO_MUCH_WORK: Reply = Reply::refusal(
    Refusal::OverLimit,
    "ERR the transaction changes a large value too often; send fewer commands at a time",
);

/// The version of the protocol, which a client chooses with `HELLO`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Resp {
    #[default]
    Two = 2,
    Three = 3,
}

/// The reply to one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Reply {
    Status(Cow<'static, str>),
    /// An error, whose first word is its code. If it is a refusal, it is also reported to the operator.
    Error(Cow<'static, str>, Option<Refusal>),
    Integer(i64),
    Nil,
    /// Nil in the place of an array, such as the reply to a transaction whose watched key has changed.
    NilArray,
    Bytes(Vec<u8>),
    /// A part of a stored value. It shares the value's memory.
    Stored(Value, Range<usize>),
    /// Text for people, with the name of its format.
    Text([u8; 3], Vec<u8>),
    Array(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    /// A flat array in RESP2, and an array of pairs in RESP3.
    Pairs(Vec<(Reply, Reply)>),
    /// An array of pairs in RESP2, and a map in RESP3.
    NestedMap(Vec<(Reply, Reply)>),
    Set(Vec<Reply>),
    Boolean(bool),
    /// A floating-point number, as text.
    Double(String),
    /// An integer of any size, as text.
    BigNumber(String),
}

/// The reply of a command that has succeeded, or the error reply of a command that has failed.
pub(crate) type Outcome = Result<Reply, Reply>;

/// Receives an encoded reply in pieces.
pub(crate) trait Sink {
    fn put(&mut self, bytes: &[u8]);

    /// Receives a part of a stored value, which it need not copy.
    fn put_stored(&mut self, value: &Value, range: Range<usize>) {
        self.put(&value[range]);
    }
}

impl Sink for Vec<u8> {
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

impl Reply {
    pub const fn status(text: &'static str) -> Reply {
        Reply::Status(Cow::Borrowed(text))
    }

    pub const fn error(text: &'static str) -> Reply {
        Reply::Error(Cow::Borrowed(text), None)
    }

    pub const fn refusal(refusal: Refusal, text: &'static str) -> Reply {
        Reply::Error(Cow::Borrowed(text), Some(refusal))
    }

    /// Returns an error whose `text` begins with the code `UNAVAILABLE`.
    pub const fn unavailable(text: &'static str) -> Reply {
        Reply::refusal(Refusal::Unavailable, text)
    }

    /// Returns an error with the generic code `ERR`.
    pub fn failure(message: impl AsRef<str>) -> Reply {
        Reply::Error(format!("ERR {}", message.as_ref()).into(), None)
    }

    /// Returns a refusal with the generic code `ERR`.
    pub fn refused(refusal: Refusal, message: String) -> Reply {
        Reply::Error(format!("ERR {message}").into(), Some(refusal))
    }

    pub fn wrong_arity(command: &str) -> Reply {
        Reply::failure(format!("wrong number of arguments for '{command}' command"))
    }

    pub fn string(text: &str) -> Reply {
        Reply::Bytes(text.into())
    }

    pub fn text(text: String) -> Reply {
        Reply::Text(*b"txt", text.into())
    }

    /// Returns a map whose keys are names.
    pub fn fields(fields: Vec<(&str, Reply)>) -> Reply {
        let pair = |(name, value)| (Reply::string(name), value);
        Reply::Map(fields.into_iter().map(pair).collect())
    }

    /// Returns the reply that contains a key's value, or says that there is none.
    pub fn value(value: Option<Value>) -> Reply {
        value.map_or(Reply::Nil, |value| {
            let length = value.len();
            Reply::Stored(value, 0..length)
        })
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(..))
    }

    pub fn is_nil(&self) -> bool {
        matches!(self, Reply::Nil | Reply::NilArray)
    }

    /// Returns true for the error of a command that has had no effect, because the cluster is unavailable.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Reply::Error(_, Some(Refusal::Unavailable)))
    }

    /// Returns true for an error that is due to a limit of this server or to the state of the cluster. Redis would have
    /// run the command, so a transaction or a script must not take effect without it.
    pub fn aborts_request(&self) -> bool {
        use Refusal::{LegacyNodes, OverLimit, Unavailable};
        matches!(
            self,
            Reply::Error(_, Some(OverLimit | LegacyNodes | Unavailable))
        )
    }

    /// Returns the bytes that this reply keeps in memory: stored values, computed strings and nested replies.
    pub fn stored_bytes(&self) -> usize {
        let nested = |item: &Reply| size_of::<Reply>() + item.stored_bytes();
        match self {
            Reply::Stored(value, _) => value.len(),
            Reply::Bytes(bytes) | Reply::Text(_, bytes) => bytes.len(),
            Reply::Status(Cow::Owned(text))
            | Reply::Error(Cow::Owned(text), _)
            | Reply::Double(text)
            | Reply::BigNumber(text) => text.len(),
            Reply::Array(items) | Reply::Set(items) => items.iter().map(nested).sum(),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => pairs
                .iter()
                .map(|(name, value)| nested(name) + nested(value))
                .sum(),
            _ => 0,
        }
    }

    pub fn encode(&self, resp: Resp, sink: &mut impl Sink) {
        match (self, resp) {
            (Reply::Status(text), _) if text == "OK" => sink.put(b"+OK\r\n"),
            (Reply::Status(text), _) => put_line(b'+', text, sink),
            (Reply::Error(text, _), _) => put_line(b'-', text, sink),
            (Reply::Boolean(value), Resp::Two) => put_number(b':', i64::from(*value), sink),
            (Reply::Boolean(true), Resp::Three) => sink.put(b"#t\r\n"),
            (Reply::Boolean(false), Resp::Three) => sink.put(b"#f\r\n"),
            (Reply::Double(text) | Reply::BigNumber(text), Resp::Two) => {
                put_blob(b'$', text.as_bytes(), sink);
            }
            (Reply::Double(text), Resp::Three) => put_line(b',', text, sink),
            (Reply::BigNumber(text), Resp::Three) => put_line(b'(', text, sink),
            (Reply::Integer(number), _) => put_number(b':', *number, sink),
            (Reply::Nil | Reply::NilArray, Resp::Three) => sink.put(b"_\r\n"),
            (Reply::Nil, Resp::Two) => sink.put(b"$-1\r\n"),
            (Reply::NilArray, Resp::Two) => sink.put(b"*-1\r\n"),
            (Reply::Bytes(bytes), _) => put_blob(b'$', bytes, sink),
            (Reply::Stored(value, range), _) => {
                put_number(b'$', range.len() as i64, sink);
                sink.put_stored(value, range.clone());
                sink.put(b"\r\n");
            }
            (Reply::Text(_, text), Resp::Two) => put_blob(b'$', text, sink),
            (Reply::Text(format, text), Resp::Three) => {
                put_blob(b'=', &[&format[..], b":", text].concat(), sink);
            }
            (Reply::Set(items), Resp::Three) => put_items(b'~', items, resp, sink),
            (Reply::Array(items) | Reply::Set(items), _) => put_items(b'*', items, resp, sink),
            (Reply::Pairs(pairs), Resp::Three) | (Reply::NestedMap(pairs), Resp::Two) => {
                put_number(b'*', pairs.len() as i64, sink);
                for (name, value) in pairs {
                    put_number(b'*', 2, sink);
                    name.encode(resp, sink);
                    value.encode(resp, sink);
                }
            }
            (Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs), _) => {
                match resp {
                    Resp::Two => put_number(b'*', 2 * pairs.len() as i64, sink),
                    Resp::Three => put_number(b'%', pairs.len() as i64, sink),
                }
                for (name, value) in pairs {
                    name.encode(resp, sink);
                    value.encode(resp, sink);
                }
            }
        }
    }
}

impl From<StoreError> for Reply {
    fn from(error: StoreError) -> Reply {
        let code = match error.kind() {
            RefusalKind::NotANumber => return NOT_AN_INTEGER,
            RefusalKind::Overflow => return OVERFLOW,
            RefusalKind::OutcomeUnknown => "OUTCOMEUNKNOWN",
            // Mutation: `"UNAVAILABLE"` → `"TRYAGAIN"` fails `resends_a_pipeline`.
            RefusalKind::Unavailable | RefusalKind::Aborted => "UNAVAILABLE",
            RefusalKind::OutOfSpace => "OOM",
            RefusalKind::Denied => "NOPERM",
            _ => "ERR",
        };
        let refusal = match error.kind() {
            RefusalKind::OutOfSpace => Some(Refusal::OutOfSpace),
            RefusalKind::OverLimit => Some(Refusal::OverLimit),
            RefusalKind::Unsupported => Some(Refusal::LegacyNodes),
            RefusalKind::Unavailable | RefusalKind::Aborted => Some(Refusal::Unavailable),
            _ => None,
        };
        Reply::Error(format!("{code} {error}").into(), refusal)
    }
}

impl From<Damaged> for Reply {
    fn from(_: Damaged) -> Reply {
        Reply::error("ERR the key holds a collection that is damaged or comes from a later release")
    }
}

impl From<Shortage> for Reply {
    fn from(shortage: Shortage) -> Reply {
        StoreError::from(shortage).into()
    }
}

/// Returns the beginning of a client's argument, for an error message.
pub(crate) fn quoted(argument: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&argument[..argument.len().min(MAX_QUOTED)])
}

fn put_line(marker: u8, text: &str, sink: &mut impl Sink) {
    sink.put(&[marker]);
    // A line ending in the text would let a client's argument or a script forge the next reply.
    if text.bytes().any(|byte| matches!(byte, b'\r' | b'\n')) {
        sink.put(text.replace(['\r', '\n'], " ").as_bytes());
    } else {
        sink.put(text.as_bytes());
    }
    sink.put(b"\r\n");
}

pub(crate) fn put_items(marker: u8, items: &[Reply], resp: Resp, sink: &mut impl Sink) {
    put_number(marker, items.len() as i64, sink);
    for item in items {
        item.encode(resp, sink);
    }
}

/// Begins an array, whose items the caller must add.
pub(crate) fn put_array_start(items: usize, sink: &mut impl Sink) {
    put_number(b'*', items as i64, sink);
}

/// Yields the strings and the doubles in an encoded reply, however they are nested.
pub(crate) fn strings_in(mut reply: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        loop {
            let line = reply.split_off(..memchr::memchr(b'\n', reply)? + 1)?;
            match line.trim_ascii_end() {
                [b',', double @ ..] => return Some(double),
                [b'$', length @ ..] => {
                    let length: usize = str::from_utf8(length).ok()?.parse().ok()?;
                    return Some(&reply.split_off(..length + 2)?[..length]);
                }
                _ => (),
            }
        }
    })
}

fn put_blob(marker: u8, bytes: &[u8], sink: &mut impl Sink) {
    put_number(marker, bytes.len() as i64, sink);
    sink.put(bytes);
    sink.put(b"\r\n");
}

fn put_number(marker: u8, number: i64, sink: &mut impl Sink) {
    // One piece is much faster for a sink than three. The line has room for the marker, a sign and 19 digits.
    let (mut line, mut buffer) = ([marker; 23], NumBuffer::new());
    let digits = number.format_into(&mut buffer).as_bytes();
    let end = 1 + digits.len();
    line[1..end].copy_from_slice(digits);
    line[end..end + 2].copy_from_slice(b"\r\n");
    sink.put(&line[..end + 2]);
}

pub(crate) fn count(count: usize) -> Reply {
    Reply::Integer(count as i64)
}

pub(crate) fn flag(is_true: bool) -> Reply {
    Reply::Integer(is_true.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(reply: &Reply) -> String {
        let mut bytes = Vec::new();
        reply.encode(Resp::Two, &mut bytes);
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn every_integer_can_be_encoded() {
        for number in [0, 9, -1, 10, i64::MAX, i64::MIN] {
            assert_eq!(encoded(&Reply::Integer(number)), format!(":{number}\r\n"));
        }
    }

    #[test]
    fn an_error_is_always_one_line() {
        assert_eq!(encoded(&Reply::failure("a\r\n+OK")), "-ERR a  +OK\r\n");
    }

    #[test]
    fn a_status_is_always_one_line() {
        assert_eq!(encoded(&Reply::status("a\r\n+OK")), "+a  +OK\r\n");
    }

    #[test]
    fn the_size_of_a_reply_includes_computed_bytes_and_nested_replies() {
        let reply = Reply::fields(vec![("ab", Reply::Set(vec![Reply::string("cde")]))]);
        assert_eq!(reply.stored_bytes(), 5 + 3 * size_of::<Reply>());
    }
}
