//! The value of a lock's key, which names the holder. The Python package writes the same text.

/// Returns the value with which a process claims a lock. `id` is random.
pub(crate) fn holder(process: u32, host: &str, id: u64) -> Vec<u8> {
    format!("process {process} on {host} ({id:016x})").into_bytes()
}

/// Returns true if `value` begins and ends like the result of [`holder`].
pub(crate) fn is_holder(value: &[u8]) -> bool {
    let ends_with_id = match value.last_chunk::<18>() {
        Some([b'(', id @ .., b')']) => id.iter().all(u8::is_ascii_hexdigit),
        _ => false,
    };
    value.starts_with(b"process ") && ends_with_id
}
