//! The bytes of a large value, as a client or a node sends them. It is a list with the element `bc`.

pub const ID: [u8; 16] = [9; 16];
pub const RECORDS: &[u8] = b"\x02bc";

pub fn link() -> Vec<u8> {
    let header =
        b"\x99\x9c\x2a\x7a\x79\x7a\x0f\xf2\xf8\xd0\x95\x3a\x88\x3e\xc0\x15\xfe\x01\x3b\0\0\0\x04";
    let numbers = [27, 1, 2].map(u32::to_le_bytes);
    let checksum = b"\xbf\x68\x6f\xd9\x3b\x5e\x77\x22";
    [&header[..], &ID, numbers.as_flattened(), checksum].concat()
}

/// Returns the patch that makes the list out of nothing.
pub fn patch() -> Vec<u8> {
    [&link()[..], b"\0\0\0\x03", RECORDS].concat()
}
