//! Decodes the fast-path calls and encodes their replies, in Thrift's binary protocol.

use crate::base::refusal::StoreError;
use crate::protocol::versions::Entry;
use crate::rpc::binary::{
    I32, I64, LIST, REPLY, Reader, STOP, STRING, STRUCT, put_bytes_field, put_header,
    put_i64_field, put_list_field,
};

/// The names of the methods.
const FETCH: &[u8] = b"fetch";
pub(in crate::store) const FETCH_AS_OWNER: &[u8] = b"fetch_as_owner";
const WRITE: &[u8] = b"write";
const INCREMENT: &[u8] = b"increment";

/// A key and its value.
type Pair<'a> = (&'a [u8], &'a [u8]);

/// Parses a `write` call at the start of `bytes`. Returns the sequence number, the key and value, and the
/// remaining bytes, or `None` if there is no complete `write` call.
pub(in crate::store) fn split_write(bytes: &[u8]) -> Option<([u8; 4], Pair<'_>, &[u8])> {
    let mut reader = Reader::new(bytes);
    let sequence = reader.call(WRITE)?;
    let pair = (
        reader.field(STRING, 1)?.bytes()?,
        reader.field(STRING, 2)?.bytes()?,
    );
    reader.stop()?;
    Some((sequence, pair, reader.rest))
}

/// Encodes the reply to a `write` call.
pub(in crate::store) fn write_reply(
    sequence: [u8; 4],
    result: Result<i64, &StoreError>,
) -> Vec<u8> {
    number_reply(WRITE, sequence, result)
}

/// The arguments of `increment`.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::store) struct Increment<'a> {
    pub key: &'a [u8],
    pub amount: i64,
    pub ttl: i64,
}

/// Parses an `increment` call at the start of `bytes`. Returns the sequence number, the arguments and the
/// remaining bytes, or `None` if there is no complete `increment` call.
pub(in crate::store) fn split_increment(bytes: &[u8]) -> Option<([u8; 4], Increment<'_>, &[u8])> {
    let mut reader = Reader::new(bytes);
    let sequence = reader.call(INCREMENT)?;
    let arguments = Increment {
        key: reader.field(STRING, 1)?.bytes()?,
        amount: reader.field(I64, 2)?.i64()?,
        ttl: reader.field(I64, 3)?.i64()?,
    };
    reader.stop()?;
    Some((sequence, arguments, reader.rest))
}

/// Encodes the reply to an `increment` call.
pub(in crate::store) fn increment_reply(
    sequence: [u8; 4],
    result: Result<i64, &StoreError>,
) -> Vec<u8> {
    number_reply(INCREMENT, sequence, result)
}

/// Encodes the reply to a method that returns an `i64`.
fn number_reply(method: &[u8], sequence: [u8; 4], result: Result<i64, &StoreError>) -> Vec<u8> {
    let mut reply = Vec::with_capacity(64);
    put_reply_header(method, sequence, &mut reply);
    match result {
        Ok(number) => {
            put_i64_field(0, number, &mut reply);
            reply.push(STOP);
        }
        Err(error) => put_refused(error, &mut reply),
    }
    reply
}

/// Parses a `fetch` call at the start of `bytes`. Returns the sequence number, the key and the remaining
/// bytes, or `None` if there is no complete `fetch` call.
pub(in crate::store) fn split_fetch(bytes: &[u8]) -> Option<([u8; 4], &[u8], &[u8])> {
    let mut reader = Reader::new(bytes);
    let (sequence, key) = (reader.call(FETCH)?, reader.field(STRING, 1)?.bytes()?);
    reader.stop()?;
    Some((sequence, key, reader.rest))
}

/// The arguments of `fetch_as_owner`.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::store) struct FetchAsOwner<'a> {
    pub keys: Vec<&'a [u8]>,
    pub placement_id: u64,
}

/// Parses a `fetch_as_owner` call at the start of `bytes`. Returns the sequence number, the arguments and the
/// remaining bytes, or `None` if there is no complete `fetch_as_owner` call.
pub(in crate::store) fn split_fetch_as_owner(
    bytes: &[u8],
) -> Option<([u8; 4], FetchAsOwner<'_>, &[u8])> {
    let mut reader = Reader::new(bytes);
    let sequence = reader.call(FETCH_AS_OWNER)?;
    let arguments = FetchAsOwner {
        keys: reader
            .field(LIST, 1)?
            .list(STRING, size_of::<u32>(), Reader::bytes)?,
        placement_id: reader.field(I64, 2)?.i64()? as u64,
    };
    reader.stop()?;
    Some((sequence, arguments, reader.rest))
}

/// Appends a `ReadResult`.
fn put_result(held: Option<&Entry>, reply: &mut Vec<u8>) {
    if let Some(value) = held.and_then(|entry| entry.value.as_ref()) {
        put_bytes_field(1, value, reply);
    }
    put_i64_field(2, held.map_or(0, |entry| entry.version), reply);
    if let Some(expires_at) = held.and_then(Entry::expires_at) {
        put_i64_field(3, expires_at, reply);
    }
    reply.push(STOP);
}

/// Appends the whole reply to a `fetch`.
pub(in crate::store) fn put_fetched(
    sequence: [u8; 4],
    held: &Result<Option<Entry>, StoreError>,
    reply: &mut Vec<u8>,
) {
    put_reply_header(FETCH, sequence, reply);
    match held {
        Ok(held) => put_fetch_reply(held.as_ref(), reply),
        Err(error) => put_refused(error, reply),
    }
}

/// Appends the result of `fetch`.
fn put_fetch_reply(held: Option<&Entry>, reply: &mut Vec<u8>) {
    reply.extend_from_slice(&[STRUCT, 0, 0]);
    put_result(held, reply);
    reply.push(STOP);
}

/// Appends the result of `fetch_as_owner`.
pub(in crate::store) fn put_fetch_as_owner_reply(held: &[Option<Entry>], reply: &mut Vec<u8>) {
    put_list_field(0, held.len(), reply);
    held.iter()
        .for_each(|held| put_result(held.as_ref(), reply));
    reply.push(STOP);
}

/// Appends a `Refused` exception as the result of a call.
pub(in crate::store) fn put_refused(error: &StoreError, reply: &mut Vec<u8>) {
    reply.extend_from_slice(&[STRUCT, 0, 1]);
    put_bytes_field(1, error.reason().as_bytes(), reply);
    if let Some(kind) = error.kind().to_wire() {
        reply.extend_from_slice(&[I32, 0, 2]);
        reply.extend_from_slice(&kind.0.to_be_bytes());
    }
    reply.extend_from_slice(&[STOP, STOP]);
}

/// Appends the header of a reply.
pub(in crate::store) fn put_reply_header(method: &[u8], sequence: [u8; 4], message: &mut Vec<u8>) {
    put_header(REPLY, method, sequence, message);
}

#[cfg(test)]
mod tests {
    use thrift::protocol::{TBinaryInputProtocol, TBinaryOutputProtocol};

    use super::*;
    use crate::base::refusal::RefusalKind;
    use crate::diststore::{Refused, StoreSyncClient, TStoreSyncClient};
    use crate::protocol::versions::Value;
    use crate::protocol::wire::to_read_result;

    type Generated<'a, 'b> = StoreSyncClient<
        TBinaryInputProtocol<&'a mut &'b [u8]>,
        TBinaryOutputProtocol<&'a mut Vec<u8>>,
    >;

    /// The sequence number of a client's first call.
    const FIRST: [u8; 4] = 1i32.to_be_bytes();

    /// Returns the bytes that the generated client sends for a call, and the result that it decodes from `reply`.
    fn call<T>(
        body: impl FnOnce(&mut Generated<'_, '_>) -> thrift::Result<T>,
        mut reply: &[u8],
    ) -> (Vec<u8>, thrift::Result<T>) {
        let mut sent = Vec::new();
        let input = TBinaryInputProtocol::new(&mut reply, true);
        let output = TBinaryOutputProtocol::new(&mut sent, true);
        let received = body(&mut StoreSyncClient::new(input, output));
        assert!(reply.is_empty(), "the reply is read completely");
        (sent, received)
    }

    fn reply(method: &[u8], put_result: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut reply = Vec::new();
        put_reply_header(method, FIRST, &mut reply);
        put_result(&mut reply);
        reply
    }

    const KEYS: [&[u8]; 3] = [b"", b"a", &[0; 300]];

    #[test]
    fn complete_calls_of_the_generated_client_are_decoded_and_partial_ones_are_not() {
        for key in KEYS {
            let (sent, _) = call(|client| client.fetch(key.to_vec()), b"");
            let twice = [&sent[..], &sent].concat();
            assert_eq!(split_fetch(&twice), Some((FIRST, key, &sent[..])));
            assert!((0..sent.len()).all(|part| split_fetch(&sent[..part]).is_none()));
        }
        for value in KEYS {
            let (sent, _) = call(|client| client.write(b"a".to_vec(), value.to_vec()), b"");
            let twice = [&sent[..], &sent].concat();
            let pair = (&b"a"[..], value);
            assert_eq!(split_write(&twice), Some((FIRST, pair, &sent[..])));
            assert!((0..sent.len()).all(|part| split_write(&sent[..part]).is_none()));
        }
        for count in 0..=KEYS.len() {
            let keys = KEYS[..count].to_vec();
            let list = keys.iter().map(|key| key.to_vec()).collect();
            let (sent, _) = call(|client| client.fetch_as_owner(list, -7), b"");
            let twice = [&sent[..], &sent].concat();
            let arguments = FetchAsOwner {
                keys,
                placement_id: -7i64 as u64,
            };
            let expected = (FIRST, arguments, &sent[..]);
            assert_eq!(split_fetch_as_owner(&twice), Some(expected));
            assert!((0..sent.len()).all(|part| split_fetch_as_owner(&sent[..part]).is_none()));
        }
    }

    #[test]
    fn an_increment_of_the_generated_client_is_decoded_and_answered() {
        let (key, amount, ttl) = (&b"key"[..], -7, 60_000);
        let reply = increment_reply(FIRST, Ok(-5));
        let (sent, number) = call(|client| client.increment(key.to_vec(), amount, ttl), &reply);
        assert_eq!(number.unwrap(), -5);
        let expected = (FIRST, Increment { key, amount, ttl }, &[][..]);
        assert_eq!(split_increment(&sent), Some(expected));
        assert!((0..sent.len()).all(|part| split_increment(&sent[..part]).is_none()));
    }

    #[test]
    fn calls_in_another_encoding_are_left_to_the_generated_code() {
        let (sent, _) = call(|client| client.fetch(b"key".to_vec()), b"");
        // The header, the type, the name, the field's type and id, and the end of the struct.
        for (at, byte) in [(0, 0), (3, 4), (8, b'F'), (17, 12), (19, 2), (27, 2)] {
            let mut other = sent.clone();
            other[at] = byte;
            assert_eq!(split_fetch(&other), None, "byte {at} is {byte}");
        }
        let (sent, _) = call(
            |client| client.fetch_as_owner(vec![b"key".to_vec()], 1),
            b"",
        );
        let name = FETCH_AS_OWNER.len();
        let (list, version) = (12 + name, 12 + name + 15);
        for (at, byte) in [
            (0, 0),
            (3, 4),
            (8, b'F'),
            (list, 14),
            (list + 3, 12),
            (version, 9),
            (version + 8 + 3, 8),
        ] {
            let mut other = sent.clone();
            other[at] = byte;
            assert_eq!(split_fetch_as_owner(&other), None, "byte {at} is {byte}");
        }
    }

    #[test]
    fn the_generated_client_decodes_the_replies() {
        let entry = |value: Option<&[u8]>| Entry {
            version: 7 << 40,
            value: value.map(|value| value.to_vec().into()),
        };
        let value = [255; 1000];
        let expiring = Entry {
            version: 8 << 40,
            value: Some(Value::of(b"key", b"value").until(Some(9 << 40))),
        };
        let values = [None, Some(&b""[..]), Some(&value)].map(|value| Some(entry(value)));
        let all = [&[None, Some(expiring)], &values[..]].concat();
        for held in &all {
            let reply = reply(FETCH, |reply| put_fetch_reply(held.as_ref(), reply));
            let (_, received) = call(|client| client.fetch(Vec::new()), &reply);
            assert_eq!(received.unwrap(), to_read_result(held.clone()));
        }
        let list = reply(FETCH_AS_OWNER, |reply| {
            put_fetch_as_owner_reply(&all, reply)
        });
        let (_, received) = call(|client| client.fetch_as_owner(Vec::new(), 0), &list);
        assert_eq!(
            received.unwrap(),
            Vec::from_iter(all.into_iter().map(to_read_result))
        );
        let write = |reply: &[u8]| call(|client| client.write(Vec::new(), Vec::new()), reply).1;
        let version = write(&write_reply(FIRST, Ok(7 << 40)));
        assert_eq!(version.unwrap(), 7 << 40);
        let refusal = reply(FETCH, |reply| {
            put_refused(&RefusalKind::Unavailable.because("not now"), reply)
        });
        let (_, fetched) = call(|client| client.fetch(Vec::new()), &refusal);
        let written = write(&write_reply(
            FIRST,
            Err(&RefusalKind::Unavailable.because("not now")),
        ));
        for error in [fetched.unwrap_err(), written.unwrap_err()] {
            let thrift::Error::User(thrown) = error else {
                panic!("not an exception of the interface: {error:?}");
            };
            let refused = thrown.downcast_ref::<Refused>();
            let expected = Refused {
                kind: Some(crate::diststore::RefusalKind::UNAVAILABLE),
                reason: Some("not now".into()),
            };
            assert_eq!(refused, Some(&expected));
        }
    }
}
