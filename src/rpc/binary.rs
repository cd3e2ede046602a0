//! Reads and writes Thrift's binary protocol in memory, for the few calls that are too frequent for generated code.
//!
//! A [`Reader`] accepts only what generated clients send: a strict header, and the known fields in order.

use thrift::protocol::{TBinaryOutputProtocol, TSerializable};

/// The first bytes of a strict message header: the protocol version and the message type.
pub(crate) const CALL: [u8; 4] = [0x80, 1, 0, 1];
pub(crate) const REPLY: [u8; 4] = [0x80, 1, 0, 2];

/// Thrift type codes, as used in field and list headers.
pub(crate) const BOOL: u8 = 2;
pub(crate) const I16: u8 = 6;
pub(crate) const I32: u8 = 8;
pub(crate) const I64: u8 = 10;
pub(crate) const STRING: u8 = 11;
pub(crate) const STRUCT: u8 = 12;
pub(crate) const LIST: u8 = 15;

/// Ends a struct.
pub(crate) const STOP: u8 = 0;

/// Reads a message from its start. A method returns None if the bytes end or are not what it expects.
pub(crate) struct Reader<'a> {
    /// The bytes that have not been read.
    pub rest: &'a [u8],
    /// True if the bytes have ended where more were expected.
    pub is_cut: bool,
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader {
            rest: bytes,
            is_cut: false,
        }
    }

    /// Reads the header of a call to `method`, and returns its sequence number.
    #[inline]
    pub fn call(&mut self, method: &[u8]) -> Option<[u8; 4]> {
        self.expect(CALL)?;
        self.expect((method.len() as u32).to_be_bytes())?;
        if self.slice(method.len())? != method {
            return None;
        }
        self.array()
    }

    /// Reads these bytes if they come next.
    #[inline]
    pub fn expect<const N: usize>(&mut self, expected: [u8; N]) -> Option<()> {
        match self.rest.split_first_chunk() {
            Some((found, rest)) if *found == expected => {
                self.rest = rest;
                return Some(());
            }
            Some(_) => (),
            None => self.is_cut |= expected.starts_with(self.rest),
        }
        None
    }

    /// Reads the header of a field if it comes next.
    #[inline]
    pub fn field(&mut self, kind: u8, id: u8) -> Option<&mut Self> {
        self.expect([kind, 0, id])?;
        Some(self)
    }

    /// Reads an optional field with `read`, if it comes next.
    #[inline]
    pub fn optional<T>(
        &mut self,
        kind: u8,
        id: u8,
        read: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<Option<T>> {
        match self.field(kind, id) {
            Some(reader) => read(reader).map(Some),
            None => Some(None),
        }
    }

    /// Reads the end of a struct.
    #[inline]
    pub fn stop(&mut self) -> Option<()> {
        self.expect([STOP])
    }

    /// Reads a list whose elements have the type `kind`, and of which `read` takes at least `min_length` bytes each.
    #[inline]
    pub fn list<T>(
        &mut self,
        kind: u8,
        min_length: usize,
        mut read: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        self.expect([kind])?;
        let count = self
            .count()
            .filter(|count| *count <= super::message::MAX_LIST)?;
        // The count alone could claim any amount of memory.
        let mut elements = Vec::with_capacity(count.min(self.rest.len() / min_length));
        for _ in 0..count {
            elements.push(read(self)?);
        }
        Some(elements)
    }

    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self
            .count()
            .filter(|length| *length <= super::message::MAX_STRING)?;
        self.slice(length)
    }

    #[inline]
    pub fn i64(&mut self) -> Option<i64> {
        self.array().map(i64::from_be_bytes)
    }

    #[inline]
    pub fn bool(&mut self) -> Option<bool> {
        match self.array()? {
            [0] => Some(false),
            [1] => Some(true),
            _ => None,
        }
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.slice(N)?.try_into().ok()
    }

    #[inline]
    fn count(&mut self) -> Option<usize> {
        Some(u32::from_be_bytes(self.array()?) as usize)
    }

    #[inline]
    fn slice(&mut self, length: usize) -> Option<&'a [u8]> {
        self.is_cut |= length > self.rest.len();
        self.rest.split_off(..length)
    }
}

/// Returns true if `bytes` start with the whole header of a call to `method`, but end before `read` has read the call.
pub(crate) fn is_incomplete<'a, T>(
    bytes: &'a [u8],
    method: &[u8],
    read: fn(&mut Reader<'a>) -> Option<T>,
) -> bool {
    let mut reader = Reader::new(bytes);
    Reader::new(bytes).call(method).is_some() && read(&mut reader).is_none() && reader.is_cut
}

/// Appends the header of a message. `kind` is [`CALL`] or [`REPLY`].
pub(crate) fn put_header(kind: [u8; 4], method: &[u8], sequence: [u8; 4], message: &mut Vec<u8>) {
    message.extend_from_slice(&kind);
    put_bytes(method, message);
    message.extend_from_slice(&sequence);
}

/// Appends a whole reply whose result is a struct.
pub(crate) fn put_reply(
    method: &[u8],
    sequence: [u8; 4],
    result: &impl TSerializable,
    message: &mut Vec<u8>,
) {
    put_header(REPLY, method, sequence, message);
    message.extend_from_slice(&[STRUCT, 0, 0]);
    let written =
        result.write_to_out_protocol(&mut TBinaryOutputProtocol::new(&mut *message, true));
    written.expect("a vector takes any bytes");
    message.push(STOP);
}

/// Replaces the sequence number of a message that starts with a [header](put_header).
pub(super) fn set_sequence(sequence: i32, message: &mut [u8]) {
    let mut reader = Reader::new(&message[CALL.len()..]);
    reader.bytes().expect("the message has a header");
    let at = message.len() - reader.rest.len();
    message[at..][..size_of::<i32>()].copy_from_slice(&sequence.to_be_bytes());
}

/// Appends a field that holds a byte string.
#[inline]
pub(crate) fn put_bytes_field(id: u8, bytes: &[u8], message: &mut Vec<u8>) {
    message.extend_from_slice(&[STRING, 0, id]);
    put_bytes(bytes, message);
}

#[inline]
pub(crate) fn put_i64_field(id: u8, number: i64, message: &mut Vec<u8>) {
    let mut field = [I64, 0, id, 0, 0, 0, 0, 0, 0, 0, 0];
    field[3..].copy_from_slice(&number.to_be_bytes());
    message.extend_from_slice(&field);
}

/// Appends the start of a field that holds a list of `count` structs.
pub(crate) fn put_list_field(id: u8, count: usize, message: &mut Vec<u8>) {
    message.extend_from_slice(&[LIST, 0, id, STRUCT]);
    message.extend_from_slice(&(count as u32).to_be_bytes());
}

#[inline]
fn put_bytes(bytes: &[u8], message: &mut Vec<u8>) {
    message.extend_from_slice(&(bytes.len() as u32).to_be_bytes());
    message.extend_from_slice(bytes);
}
