//! `Etcd`: a connection to a member of an etcd cluster. Reads are linearizable, which is etcd's default.
//!
//! Messages are encoded as Protocol Buffers, in which each field is a tag followed by a value. The field numbers
//! come from etcd's `rpc.proto` and `kv.proto`.

mod grpc;

use crate::base::error::Error;
use crate::base::location::Location;

use self::grpc::GrpcConnection;
use super::connection::{Answer, Connection, Opened, check_size, open};
use super::keys::KeyBytes;
use super::watch::{Deliver, Scope};

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The field numbers in `Range` and `Put` requests.
const KEY: u8 = 1;
const VALUE: u8 = 2;

/// The field numbers of the operations in a `Txn` request, and of the `Put` within an operation.
const SUCCESS: u8 = 2;
const REQUEST_PUT: u8 = 2;

/// The field numbers of the pairs in a `Range` reply, and of the value within a pair.
const PAIRS: u8 = 2;
const PAIR_VALUE: u8 = 5;

/// The field numbers of the request that creates a watch, and of the end of its range of keys.
const CREATE: u8 = 1;
const RANGE_END: u8 = 2;

/// The field numbers of the events in a `Watch` reply, and of the pair within an event.
const EVENTS: u8 = 11;
const EVENT_PAIR: u8 = 2;

/// The wire types, which are stored in the low bits of a tag.
const VARINT: u8 = 0;
const BYTES: u8 = 2;

/// A plaintext connection to an etcd member.
pub struct Etcd(GrpcConnection);

impl Etcd {
    /// Connects to a member, and reads one key to check that the member answers.
    ///
    /// # Errors
    /// As for [`open`]. Also fails if the server is not a member of an etcd cluster that has a leader.
    pub fn connect(server: &Location) -> Opened {
        let mut connection = GrpcConnection::new(open(server)?);
        let answer = connection.call(RANGE, &field(KEY, b"sb/"));
        answer.map_err(|e| Error::Unreachable(server.clone(), e))?;
        Ok(Box::new(Etcd(connection)))
    }
}

impl Connection for Etcd {
    fn read(&mut self, keys: &[KeyBytes], value_size: usize) -> Answer {
        for key in keys {
            let reply = self.0.call(RANGE, &field(KEY, key))?;
            // Protocol Buffers omit the field if the value is empty.
            let value = find(PAIRS, &reply).map(|pair| find(PAIR_VALUE, pair).unwrap_or_default());
            check_size(value.map(<[u8]>::len), value_size)?;
        }
        Ok(keys.len())
    }

    fn write(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer {
        for key in keys {
            self.0.call(PUT, &put(key, value))?;
        }
        Ok(keys.len())
    }

    fn transact(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer {
        let operation = |key| field(SUCCESS, &field(REQUEST_PUT, &put(key, value)));
        self.0
            .call(TXN, &Vec::from_iter(keys.iter().flat_map(operation)))?;
        Ok(keys.len())
    }
}

fn put(key: &KeyBytes, value: &[u8]) -> Vec<u8> {
    [field(KEY, key), field(VALUE, value)].concat()
}

/// Watches `key`, and delivers the value of each reply. The first reply confirms the watch and has no value.
///
/// # Errors
/// Fails if the member cannot be reached, or if it sends nothing for as long as a reply may take.
pub fn watch(
    server: &Location,
    key: &KeyBytes,
    scope: Scope,
    deliver: Deliver<'_>,
) -> Result<(), Error> {
    let mut request = field(KEY, key);
    if scope == Scope::Prefix {
        // The key ends with a digit, so its last byte cannot overflow.
        let mut end = *key;
        end[key.len() - 1] += 1;
        request.extend(field(RANGE_END, &end));
    }
    let on_reply = |reply: &[u8]| {
        let pair = find(EVENTS, reply).and_then(|event| find(EVENT_PAIR, event));
        let value = pair.and_then(|pair| find(PAIR_VALUE, pair));
        deliver(value.unwrap_or_default().to_vec())
    };
    let followed =
        GrpcConnection::new(open(server)?).follow(WATCH, &field(CREATE, &request), on_reply);
    followed.map_err(|e| Error::Unreachable(server.clone(), e))
}

/// Encodes a field that contains bytes.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut field = vec![number << 3 | BYTES];
    let mut length = bytes.len();
    while length > 0x7f {
        field.push(length as u8 | 0x80);
        length >>= 7;
    }
    field.push(length as u8);
    field.extend_from_slice(bytes);
    field
}

/// Returns the bytes of the first field with this number.
fn find(number: u8, mut message: &[u8]) -> Option<&[u8]> {
    loop {
        let (&tag, rest) = message.split_first()?;
        message = rest;
        let varint = take_varint(&mut message)?;
        match tag & 7 {
            VARINT => {}
            BYTES => {
                let (bytes, rest) = message.split_at_checked(varint)?;
                if tag >> 3 == number {
                    return Some(bytes);
                }
                message = rest;
            }
            _ => return None,
        }
    }
}

/// Reads a varint, which has seven bits per byte, least significant first.
fn take_varint(message: &mut &[u8]) -> Option<usize> {
    let length = message.iter().position(|byte| byte & 0x80 == 0)? + 1;
    let (bytes, rest) = message.split_at(length);
    *message = rest;
    let add = |number: usize, byte: &u8| number << 7 | usize::from(byte & 0x7f);
    Some(bytes.iter().rev().fold(0, add))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_every_length_are_found_behind_others() {
        for length in [0, 127, 128, 70_000] {
            let value = vec![b'v'; length];
            let message = [
                &[1 << 3 | VARINT, 0xff, 1],
                &field(2, b"other")[..],
                &field(5, &value),
            ];
            let message = message.concat();
            assert_eq!(find(5, &message), Some(&value[..]));
            assert_eq!(find(3, &message), None);
            assert!(find(5, &message[..message.len() - 1]).is_none());
        }
    }
}
