//! Encodes and decodes the `replicate` call without the generated code, which takes several times as long as storing
//! the writes does. The bytes are the same, and any call that this module does not accept goes to the generated code.

use super::entries::{check_entry, with_patch};
use crate::base::location::Location;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::request::WriteOutcome;
use crate::protocol::transactions::links_in;
use crate::protocol::versions::{Entry, Value};
use crate::protocol::wire::primary_call::{put_id_field, read_id};
use crate::rpc::binary::{
    BOOL, CALL, I16, I32, I64, LIST, Reader, STOP, STRING, STRUCT, put_bytes_field, put_header,
    put_i64_field, put_list_field,
};
use crate::store::replicated_write::{PendingWrite, Sum};

pub(crate) const METHOD: &[u8] = b"replicate";

/// The most bytes that a write without increments takes in addition to its key and value.
const MAX_OVERHEAD: usize = 108;

/// The fewest bytes that a write takes.
const MIN_WRITE: usize = 46;

/// The bytes that each increment adds to a write.
pub(crate) const SUM_SIZE: usize = 38;

/// A whole call, which still refers to its bytes.
pub(crate) struct ReplicateCall<'a> {
    pub sequence: [u8; 4],
    pub coordinator: ProcessId,
    pub writes: Vec<EncodedWrite<'a>>,
    pub placement_id: u64,
    pub committed_before: i64,
}

/// A write whose key has not been hashed and whose value has not been copied, because its call may be incomplete.
pub(crate) struct EncodedWrite<'a> {
    key: &'a [u8],
    value: Option<&'a [u8]>,
    expires_at: Option<i64>,
    patch: Option<&'a [u8]>,
    /// Its entry has no value yet.
    write: PendingWrite,
}

impl<'a> EncodedWrite<'a> {
    pub fn decode(mut self) -> (Key<'a>, PendingWrite) {
        let value = self
            .value
            .map(|value| Value::of(self.key, value).until(self.expires_at));
        self.write.entry.value = match self.patch {
            Some(patch) => value.map(|value| with_patch(value, Some(patch.into()))),
            None => value,
        };
        (Key::new(self.key), self.write)
    }
}

/// Encodes a call with the sequence number 0.
pub(crate) fn encode_call<'a>(
    coordinator: &ProcessId,
    writes: impl ExactSizeIterator<Item = (&'a [u8], &'a PendingWrite)> + Clone,
    placement_id: u64,
    committed_before: i64,
) -> Vec<u8> {
    let sizes = writes
        .clone()
        .map(|(key, write)| key.len() + write.entry.value_len() + MAX_OVERHEAD);
    let address = coordinator.location.address().as_bytes();
    let mut message = Vec::with_capacity(sizes.sum::<usize>() + address.len() + MAX_OVERHEAD);
    put_header(CALL, METHOD, [0; 4], &mut message);
    message.extend_from_slice(&[STRUCT, 0, 1, STRUCT, 0, 1]);
    put_bytes_field(1, address, &mut message);
    let [high, low] = coordinator.location.port().to_be_bytes();
    message.extend_from_slice(&[I16, 0, 2, high, low, STOP]);
    put_i64_field(2, coordinator.generation, &mut message);
    if let Some(zone) = coordinator.zone {
        message.extend_from_slice(&[I32, 0, 3]);
        message.extend_from_slice(&zone.to_be_bytes());
    }
    message.push(STOP);
    put_list_field(2, writes.len(), &mut message);
    for (key, write) in writes {
        put_write(key, write, &mut message);
    }
    put_i64_field(3, placement_id as i64, &mut message);
    put_i64_field(4, committed_before, &mut message);
    message.push(STOP);
    message
}

/// Appends a `Copy`.
fn put_write(key: &[u8], write: &PendingWrite, message: &mut Vec<u8>) {
    let attachment = write.entry.attachment();
    if attachment.is_none() {
        put_bytes_field(1, key, message);
    }
    if let Some(value) = &write.entry.value {
        put_bytes_field(2, value, message);
    }
    put_i64_field(3, write.entry.version, message);
    put_i64_field(4, write.sequence, message);
    if let Some(id) = write.id {
        put_id_field(5, id, message);
    }
    let outcome = write.outcome;
    let flags = [
        (6, outcome.existed),
        (7, outcome.is_undone),
        (8, write.must_keep),
        (9, outcome.is_unmet),
    ];
    message.extend_from_slice(
        flags
            .map(|(id, flag)| [BOOL, 0, id, flag.into()])
            .as_flattened(),
    );
    if let Some(time) = write.entry.expires_at() {
        put_i64_field(10, time, message);
    }
    if let Some(version) = write.replaces {
        put_i64_field(11, version, message);
    }
    if !write.sums.is_empty() {
        put_list_field(12, write.sums.len(), message);
        for sum in &write.sums {
            put_id_field(1, sum.id, message);
            put_i64_field(2, sum.number, message);
            message.push(STOP);
        }
    }
    if let Some(attachment) = attachment {
        put_bytes_field(13, key, message);
        if let Some(patch) = &attachment.patch {
            put_bytes_field(14, patch.bytes(), message);
        }
    }
    message.push(STOP);
}

/// Reads a call whose writes are all valid.
pub(crate) fn read_call<'a>(reader: &mut Reader<'a>) -> Option<ReplicateCall<'a>> {
    let call = ReplicateCall {
        sequence: reader.call(METHOD)?,
        coordinator: read_process(reader.field(STRUCT, 1)?)?,
        writes: reader.field(LIST, 2)?.list(STRUCT, MIN_WRITE, read_write)?,
        placement_id: reader.field(I64, 3)?.i64()? as u64,
        committed_before: reader.field(I64, 4)?.i64()?,
    };
    reader.stop()?;
    Some(call)
}

fn read_process(reader: &mut Reader<'_>) -> Option<ProcessId> {
    let address = str::from_utf8(reader.field(STRUCT, 1)?.field(STRING, 1)?.bytes()?).ok()?;
    let port = u16::from_be_bytes(reader.field(I16, 2)?.array()?);
    reader.stop()?;
    let process = ProcessId {
        location: (Location::new(address, port).ok()).filter(|it| it.ip().is_some())?,
        generation: reader.field(I64, 2)?.i64()?,
        zone: reader
            .optional(I32, 3, Reader::array)?
            .map(u32::from_be_bytes),
    };
    reader.stop()?;
    Some(process)
}

fn read_write<'a>(reader: &mut Reader<'a>) -> Option<EncodedWrite<'a>> {
    let key = reader.optional(STRING, 1, Reader::bytes)?;
    let value = reader.optional(STRING, 2, Reader::bytes)?;
    let version = reader.field(I64, 3)?.i64()?;
    let sequence = reader.field(I64, 4)?.i64()?;
    let id = reader.optional(STRUCT, 5, read_id)?;
    let existed = reader.field(BOOL, 6)?.bool()?;
    let is_undone = reader.field(BOOL, 7)?.bool()?;
    let must_keep = reader.field(BOOL, 8)?.bool()?;
    let is_unmet = reader.field(BOOL, 9)?.bool()?;
    let expires_at = reader.optional(I64, 10, Reader::i64)?;
    let replaces = reader.optional(I64, 11, Reader::i64)?;
    let sums = reader.optional(LIST, 12, |reader| reader.list(STRUCT, SUM_SIZE, read_sum))?;
    let linked_key = reader.optional(STRING, 13, Reader::bytes)?;
    let patch = reader.optional(STRING, 14, Reader::bytes)?;
    reader.stop()?;
    let key = match key {
        None if links_in(value?).next().is_some() => linked_key?,
        key => key?,
    };
    check_entry(key, version).ok()?;
    let write = PendingWrite {
        id,
        sequence,
        entry: Entry {
            version,
            value: None,
        },
        replaces,
        outcome: WriteOutcome {
            version,
            existed,
            is_undone,
            is_unmet,
        },
        must_keep,
        sums: sums.unwrap_or_default(),
    };
    Some(EncodedWrite {
        key,
        value,
        expires_at,
        patch,
        write,
    })
}

fn read_sum(reader: &mut Reader<'_>) -> Option<Sum> {
    let (id, number) = (
        read_id(reader.field(STRUCT, 1)?)?,
        reader.field(I64, 2)?.i64()?,
    );
    reader.stop()?;
    Some(Sum { id, number })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::{collection, option};
    use thrift::protocol::{TBinaryInputProtocol, TBinaryOutputProtocol};

    use super::*;
    use crate::diststore::{Rejection, ReplicateResult, StoreSyncClient, TStoreSyncClient};
    use crate::protocol::request::WriteId;
    use crate::rpc::binary::put_reply;

    fn to_copy(key: Vec<u8>, write: &PendingWrite) -> crate::diststore::Copy {
        let encode = |sum: &Sum| {
            crate::diststore::Sum::new(crate::diststore::WriteId::from(sum.id), sum.number)
        };
        let attachment = write.entry.attachment();
        let (key, linked_key) = match attachment {
            Some(_) => (None, Some(key)),
            None => (Some(key), None),
        };
        crate::diststore::Copy {
            key,
            linked_key,
            patch: attachment.and_then(|it| Some(it.patch.as_ref()?.bytes().into())),
            value: write.entry.value.as_ref().map(|value| value.to_vec()),
            version: Some(write.entry.version),
            sequence: Some(write.sequence),
            id: write.id.map(Into::into),
            existed: Some(write.outcome.existed),
            is_undo: Some(write.outcome.is_undone),
            must_keep: Some(write.must_keep),
            differs: Some(write.outcome.is_unmet),
            expires_at: write.entry.expires_at(),
            replaces: write.replaces,
            sums: (!write.sums.is_empty()).then(|| write.sums.iter().map(encode).collect()),
        }
    }

    fn ids() -> impl Strategy<Value = WriteId> {
        any::<(i64, i64)>().prop_map(|(origin, number)| WriteId { origin, number })
    }

    prop_compose! {
        fn writes()(
            key in collection::vec(any::<u8>(), 0..40),
            value in option::of((collection::vec(any::<u8>(), 0..40), option::of(1..i64::MAX))),
            (version, sequence, replaces) in (1..1i64 << 62, any::<i64>(), any::<Option<i64>>()),
            id in option::of(ids()),
            [existed, is_undone, must_keep, is_unmet] in any::<[bool; 4]>(),
            sums in collection::vec((ids(), any::<i64>()).prop_map(|(id, number)| Sum { id, number }), 0..3),
        ) -> (Vec<u8>, PendingWrite) {
            let value = value.map(|(value, expires_at)| Value::of(&key, &value).until(expires_at));
            let outcome = WriteOutcome { version, existed, is_undone, is_unmet };
            (key, PendingWrite { id, sequence, entry: Entry { version, value }, replaces, outcome, must_keep, sums })
        }
    }

    proptest! {
        #[test]
        fn a_call_and_its_reply_have_the_bytes_of_the_generated_code_and_every_part_of_the_call_is_cut(
            writes in collection::vec(writes(), 0..4),
            (port, generation, zone) in (1..=u16::MAX, any::<i64>(), any::<Option<u32>>()),
            (placement_id, committed_before) in any::<(u64, i64)>(),
        ) {
            let sender = ProcessId { location: Location::new("::1", port).unwrap(), generation, zone };
            let copies = Vec::from_iter(writes.iter().map(|(key, write)| to_copy(key.clone(), write)));
            let rejection = Rejection { index: Some(1), reason: Some("no".into()), newer: Some(5), ..Rejection::default() };
            let result = ReplicateResult::new(7, vec![rejection], false, None, None);
            let (mut generated, mut reply) = (Vec::new(), Vec::new());
            put_reply(METHOD, 1i32.to_be_bytes(), &result, &mut reply);
            let output = TBinaryOutputProtocol::new(&mut generated, true);
            let mut client = StoreSyncClient::new(TBinaryInputProtocol::new(&reply[..], true), output);
            let received = client.replicate((&sender).into(), copies.clone(), placement_id as i64, committed_before);
            prop_assert_eq!(received.unwrap(), result);

            let borrowed = writes.iter().map(|(key, write)| (&key[..], write));
            let mut encoded = encode_call(&sender, borrowed, placement_id, committed_before);
            encoded[CALL.len() + 4 + METHOD.len() + 3] = 1;
            prop_assert_eq!(&encoded, &generated);

            let mut reader = Reader::new(&generated);
            let call = read_call(&mut reader).unwrap();
            prop_assert!(reader.rest.is_empty());
            prop_assert_eq!((call.coordinator, call.placement_id), (sender, placement_id));
            prop_assert_eq!(call.committed_before, committed_before);
            let decoded = call.writes.into_iter().map(EncodedWrite::decode);
            let decoded = decoded.map(|(key, write)| to_copy(key.bytes.to_vec(), &write));
            prop_assert_eq!(Vec::from_iter(decoded), copies);
            for length in 0..generated.len() {
                let mut reader = Reader::new(&generated[..length]);
                prop_assert!(read_call(&mut reader).is_none() && reader.is_cut, "{length} bytes");
            }
            // A server that took this call for incomplete would wait for bytes that never come.
            generated.insert(generated.len() - 1, BOOL);
            generated.extend([9, 1, STOP]);
            let mut reader = Reader::new(&generated);
            prop_assert!(read_call(&mut reader).is_none() && !reader.is_cut);
        }
    }
}
