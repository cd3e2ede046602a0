//! Shows a collection to people and to scripts.

use serde_json::{Value, json};

use super::collection::Collection;
use super::item::{Item, Kind};
use crate::base::plural::counted;

/// Returns words such as `hash of 2 fields`, which reveal no item.
pub(crate) fn summary(collection: &Collection<'_>) -> String {
    let (kind, item) = match collection.kind() {
        Kind::Hash => ("hash", "field"),
        Kind::Set => ("set", "member"),
        Kind::SortedSet => ("sorted set", "member"),
        Kind::List => ("list", "element"),
    };
    format!("{kind} of {}", counted(collection.len(), item))
}

/// Returns one line such as `hash {"fruit": "apple"}`.
pub(crate) fn line(collection: &Collection<'_>) -> String {
    let kind = collection.kind();
    let show = |item: Item<'_>| match kind {
        Kind::Hash => format!("{}: {}", quoted(item.name), quoted(item.value)),
        Kind::SortedSet => format!("{}: {}", quoted(item.name), item.score()),
        Kind::Set | Kind::List => quoted(item.name),
    };
    let items = Vec::from_iter(collection.iter().map(show)).join(", ");
    match kind {
        Kind::List => format!("list [{items}]"),
        _ => format!("{} {{{items}}}", kind.name()),
    }
}

/// Returns an array of names, or of pairs. A score is a string, because JSON has no infinity.
pub(crate) fn json(collection: &Collection<'_>) -> Value {
    let text = String::from_utf8_lossy;
    let items = collection.iter().map(|item| match collection.kind() {
        Kind::Hash => json!([text(item.name), text(item.value)]),
        Kind::SortedSet => json!([text(item.name), item.score().to_string()]),
        Kind::Set | Kind::List => json!(text(item.name)),
    });
    items.collect()
}

fn quoted(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", bytes.escape_ascii()),
    }
}
