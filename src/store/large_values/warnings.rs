//! Warns of the collections that are near their limit.

use crate::protocol::placement::Key;
use crate::store::table::Table;

/// The most keys of which a node's status warns.
const MAX_WARNINGS: usize = 10;

/// Returns a sentence for each of this node's largest collections that are near their limit of `max` bytes.
pub(crate) fn size_warnings(
    table: &Table,
    max: usize,
    is_own: impl Fn(Key<'_>) -> bool,
) -> Vec<String> {
    let large = table.large.above(max / 5 * 4);
    let own = large
        .iter()
        .map(|(size, key)| (size, Key::new(key)))
        .filter(|(_, key)| is_own(*key));
    let warning = |(size, key)| {
        format!(
            "holds the key {key}, which has {size} of at most {max} bytes; remove items or raise --max-value"
        )
    };
    own.take(MAX_WARNINGS).map(warning).collect()
}
