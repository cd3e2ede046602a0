//! `Header`: the beginning of every value that is not a plain string. All encodings must keep this layout.
//!
//! | bytes | content |
//! |---|---|
//! | 16 | the marker |
//! | 1 | the type: a [`Kind`](super::collections::Kind), 0 for a wrapped string, 254 for a link, or 255 for an intent |
//! | 1 | the number of the encoding |
//! | 4 | the length of the whole value, little-endian |
//!
//! A value is a plain string unless both the marker and the length are right.

/// These bytes were drawn at random. They are not UTF-8, so no text can begin with them.
pub(crate) const MARKER: [u8; 16] = 0x999c_2a7a_797a_0ff2_f8d0_953a_883e_c015_u128.to_be_bytes();

pub(crate) const HEADER_LEN: usize = MARKER.len() + 6;

/// The encoding of collections and wrapped strings that fit into 16 MiB.
pub(crate) const ENCODING: u8 = 1;

pub(crate) struct Header {
    pub type_number: u8,
    pub encoding: u8,
}

impl Header {
    #[inline]
    pub fn of(value: &[u8]) -> Option<Header> {
        let [type_number, encoding, length @ ..] =
            *value.strip_prefix(&MARKER)?.first_chunk::<6>()?;
        if u32::from_le_bytes(length) as usize != value.len() {
            return None;
        }
        Some(Header {
            type_number,
            encoding,
        })
    }
}

pub(crate) fn has_header(value: &[u8]) -> bool {
    Header::of(value).is_some()
}

/// Returns the header for a value of this length, with room for the rest of the value.
pub(crate) fn begin_value(type_number: u8, encoding: u8, length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length);
    bytes.extend(MARKER);
    bytes.extend([type_number, encoding]);
    bytes.extend((length as u32).to_le_bytes());
    bytes
}
