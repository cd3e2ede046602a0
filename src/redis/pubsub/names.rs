//! The names of subscriptions, and the form in which a list of them travels between nodes.

use serde::{Deserialize, Serialize};

/// The kinds of subscription. A *name* is the byte of its kind followed by a channel or a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Channel = 0,
    Pattern = 1,
    /// A channel of `SSUBSCRIBE` and `SPUBLISH`. No pattern matches it.
    Shard = 2,
    /// The requests of this node's clients, for `MONITOR`. The channel is empty.
    Monitor = 3,
}

impl Kind {
    pub fn name(self, text: &[u8]) -> Vec<u8> {
        [&[self as u8], text].concat()
    }
}

/// Adds a name to a list. Returns false, and adds nothing, if the list would exceed `max_bytes`.
pub(super) fn pack(name: &[u8], packed: &mut Vec<u8>, max_bytes: usize) -> bool {
    let fits = packed.len() + size_of::<u32>() + name.len() <= max_bytes;
    if fits {
        packed.extend((name.len() as u32).to_be_bytes());
        packed.extend(name);
    }
    fits
}

/// Returns the names in a list.
pub(crate) fn unpack(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = packed.split_first_chunk()?;
        let name;
        (name, packed) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        Some(name)
    })
}
