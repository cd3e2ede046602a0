//! The keys of a workload.

use crate::base::error::Error;
use crate::base::location::Location;
use crate::client::ring::RingClient;
use crate::protocol::placement::Key;
use crate::rpc::dialer::Dialer;

/// A benchmark key: the prefix `sb/`, which separates it from other users' keys, followed by nine digits.
pub type KeyBytes = [u8; 12];

/// The number of keys that one call deletes.
const REMOVED_AT_ONCE: usize = 4096;

/// The number of different keys with nine digits.
pub const MAX_KEYS: usize = 1_000_000_000;

/// Returns the key with this number. It avoids `format!` for speed, because it runs inside every measured call.
pub fn key(mut number: usize) -> KeyBytes {
    let mut key = *b"sb/000000000";
    for digit in key[3..].iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    key
}

/// Deletes these keys.
///
/// # Errors
/// The store refuses, or cannot be reached.
pub fn remove(dialer: &Dialer, peer: &Location, keys: &[KeyBytes]) -> Result<(), Error> {
    let ring = RingClient::of(dialer.clone(), peer)?;
    for keys in keys.chunks(REMOVED_AT_ONCE) {
        let writes: Vec<_> = keys.iter().map(|key| (Key::new(key), None)).collect();
        ring.write_many(&writes)?;
    }
    Ok(())
}

/// Returns the numbers of the keys, among the first `count`, that `peer` has to forward because their primary is
/// another node.
///
/// # Errors
/// Fails if the peer cannot be called, or if it forwards none of the keys.
pub fn forwarded(dialer: &Dialer, peer: &Location, count: usize) -> Result<Vec<usize>, Error> {
    let ring = RingClient::of(dialer.clone(), peer)?;
    if !ring.nodes().contains(peer) {
        let hint = "use the address that storestatus shows";
        return Err(Error::Usage(format!("no node is named {peer}: {hint}")));
    }
    let is_forwarded = |number: &usize| ring.primary(&key(*number)).as_ref() != Some(peer);
    let numbers: Vec<usize> = (0..count).filter(is_forwarded).collect();
    if numbers.is_empty() {
        return Err(Error::Usage(format!(
            "{peer} forwards no key, because it is the primary of all of them; add nodes or keys, or omit \
             --forwarded-only"
        )));
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_nine_digits() {
        assert_eq!(&key(0), b"sb/000000000");
        assert_eq!(&key(12_345), b"sb/000012345");
        assert_eq!(&key(MAX_KEYS - 1), b"sb/999999999");
    }
}
