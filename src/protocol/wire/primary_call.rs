//! Encodes and decodes the `write_as_primary` call without the generated code, which takes about as long as executing
//! the writes does. The bytes are the same, and any call that this module does not accept goes to the generated code.

use super::writes::if_version_of;
use crate::diststore as wire;
use crate::protocol::request::{WriteId, WriteRequest};
use crate::rpc::binary::{
    BOOL, CALL, I64, LIST, Reader, STOP, STRING, STRUCT, put_bytes_field, put_header,
    put_i64_field, put_list_field,
};

pub(crate) const METHOD: &[u8] = b"write_as_primary";

/// The most bytes that a write takes in addition to its key and value. The rest of a call takes fewer.
const MAX_OVERHEAD: usize = 89;

/// The fewest bytes that a write takes. It must have an id and both times, as the writes of this crate have.
const MIN_WRITE: usize = 60;

/// The key, the value and the other fields of a write.
type BorrowedWrite<'a> = (&'a [u8], Option<&'a [u8]>, wire::Write);

/// A whole call, which still refers to its bytes.
pub(crate) struct PrimaryCall<'a> {
    pub sequence: [u8; 4],
    pub writes: Vec<BorrowedWrite<'a>>,
    pub generation: i64,
}

/// Encodes a call with the sequence number 0. `times` has each write's start and deadline on the primary's clock.
pub(crate) fn encode_call(
    writes: &[&WriteRequest],
    times: &[(i64, i64)],
    generation: i64,
) -> Vec<u8> {
    let sizes = writes
        .iter()
        .map(|write| write.key.len() + write.value_len() + MAX_OVERHEAD);
    let mut message = Vec::with_capacity(sizes.sum::<usize>() + MAX_OVERHEAD);
    put_header(CALL, METHOD, [0; 4], &mut message);
    put_list_field(1, writes.len(), &mut message);
    for (write, (started, deadline)) in writes.iter().zip(times) {
        put_bytes_field(1, &write.key, &mut message);
        if let Some(value) = &write.value {
            put_bytes_field(2, value, &mut message);
        }
        put_id_field(3, write.id, &mut message);
        message.extend_from_slice(&[BOOL, 0, 4, write.is_retry.into()]);
        put_i64_field(5, *deadline, &mut message);
        put_i64_field(6, *started, &mut message);
        if let Some(version) = if_version_of(write) {
            put_i64_field(7, version, &mut message);
        }
        if let Some(lifetime) = write.lifetime {
            put_i64_field(8, lifetime.remaining(), &mut message);
        }
        message.push(STOP);
    }
    put_i64_field(2, generation, &mut message);
    message.push(STOP);
    message
}

pub(crate) fn read_call<'a>(reader: &mut Reader<'a>) -> Option<PrimaryCall<'a>> {
    let call = PrimaryCall {
        sequence: reader.call(METHOD)?,
        writes: reader.field(LIST, 1)?.list(STRUCT, MIN_WRITE, read_write)?,
        generation: reader.field(I64, 2)?.i64()?,
    };
    reader.stop()?;
    Some(call)
}

fn read_write<'a>(reader: &mut Reader<'a>) -> Option<BorrowedWrite<'a>> {
    let key = reader.field(STRING, 1)?.bytes()?;
    let value = reader.optional(STRING, 2, Reader::bytes)?;
    let others = wire::Write {
        key: None,
        value: None,
        id: Some(read_id(reader.field(STRUCT, 3)?)?.into()),
        is_retry: Some(reader.field(BOOL, 4)?.bool()?),
        deadline: Some(reader.field(I64, 5)?.i64()?),
        started: Some(reader.field(I64, 6)?.i64()?),
        if_version: reader.optional(I64, 7, Reader::i64)?,
        ttl: reader.optional(I64, 8, Reader::i64)?,
    };
    reader.stop()?;
    Some((key, value, others))
}

/// Appends a field that holds a `WriteId`.
pub(crate) fn put_id_field(field: u8, id: WriteId, message: &mut Vec<u8>) {
    message.extend_from_slice(&[STRUCT, 0, field]);
    put_i64_field(1, id.origin, message);
    put_i64_field(2, id.number, message);
    message.push(STOP);
}

#[inline]
pub(crate) fn read_id(reader: &mut Reader<'_>) -> Option<WriteId> {
    let (origin, number) = (reader.field(I64, 1)?.i64()?, reader.field(I64, 2)?.i64()?);
    reader.stop()?;
    Some(WriteId { origin, number })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;
    use proptest::{collection, option};
    use thrift::protocol::{TBinaryInputProtocol, TBinaryOutputProtocol};

    use super::*;
    use crate::diststore::{StoreSyncClient, TStoreSyncClient};
    use crate::protocol::lifetime::Lifetime;
    use crate::protocol::request::Condition;
    use crate::protocol::wire::from_request;

    prop_compose! {
        fn writes()(
            key in collection::vec(any::<u8>(), 0..40),
            value in option::of(collection::vec(any::<u8>(), 0..40)),
            (origin, number, is_retry) in any::<(i64, i64, bool)>(),
            (if_version, ttl) in (any::<Option<i64>>(), option::of(1..i64::MAX)),
            times in any::<(i64, i64)>(),
        ) -> (WriteRequest, (i64, i64)) {
            let mut write = WriteRequest::new((key, value.map(Into::into)), WriteId { origin, number }, Duration::ZERO);
            (write.condition, write.lifetime) = (if_version.map(Condition::Version), ttl.map(Lifetime::For));
            write.is_retry = is_retry;
            (write, times)
        }
    }

    proptest! {
        #[test]
        fn a_call_has_the_bytes_of_the_generated_code_and_every_part_of_it_is_cut(
            writes in collection::vec(writes(), 0..4),
            generation in any::<i64>(),
        ) {
            let expected = Vec::from_iter(writes.iter().map(|(write, times)| from_request(write, *times)));
            let mut generated = Vec::new();
            let output = TBinaryOutputProtocol::new(&mut generated, true);
            let mut client = StoreSyncClient::new(TBinaryInputProtocol::new(&[][..], true), output);
            client.write_as_primary(expected.clone(), generation).unwrap_err();

            let (writes, times): (Vec<_>, Vec<_>) = writes.iter().map(|(write, times)| (write, *times)).unzip();
            let mut encoded = encode_call(&writes, &times, generation);
            encoded[CALL.len() + 4 + METHOD.len() + 3] = 1;
            prop_assert_eq!(&encoded, &generated);

            let mut reader = Reader::new(&generated);
            let call = read_call(&mut reader).unwrap();
            prop_assert!(reader.rest.is_empty() && call.generation == generation);
            let decoded = call.writes.into_iter().map(|(key, value, others)| {
                wire::Write { key: Some(key.to_vec()), value: value.map(Vec::from), ..others }
            });
            prop_assert_eq!(Vec::from_iter(decoded), expected);
            for length in 0..generated.len() {
                let mut reader = Reader::new(&generated[..length]);
                prop_assert!(read_call(&mut reader).is_none() && reader.is_cut, "{length} bytes");
            }
        }
    }
}
