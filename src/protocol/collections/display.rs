//! Shows a collection to people and to scripts.

use serde_json::{Value, json};

use super::collection::Collection;
use super::item::{Item, Kind};
use super::stream::{ALL_IDS, Entry, Stream};
use crate::base::plural::counted;

/// Returns words such as `hash of 2 fields`, which reveal no item.
pub(crate) fn summary(collection: &Collection<'_>) -> String {
    let (kind, item) = match collection.kind() {
        Kind::Hash => ("hash", "field"),
        Kind::Set => ("set", "member"),
        Kind::SortedSet => ("sorted set", "member"),
        Kind::List => ("list", "element"),
        Kind::Stream => {
            return match Stream(collection).len() {
                1 => "stream of 1 entry".into(),
                length => format!("stream of {length} entries"),
            };
        }
    };
    format!("{kind} of {}", counted(collection.len(), item))
}

/// Returns one line such as `hash {"fruit": "apple"}`.
pub(crate) fn line(collection: &Collection<'_>) -> String {
    let each = |show: fn(Item<'_>) -> String| Vec::from_iter(collection.iter().map(show));
    let kind = collection.kind();
    let items = match kind {
        Kind::Hash => each(|item| format!("{}: {}", quoted(item.name), quoted(item.value))),
        Kind::SortedSet => each(|item| format!("{}: {}", quoted(item.name), item.score())),
        Kind::Set | Kind::List => each(|item| quoted(item.name)),
        Kind::Stream => {
            let show = |entry: Entry<'_>| {
                let words = Vec::from_iter(entry.words().map(quoted));
                format!("{}: [{}]", entry.id, words.join(", "))
            };
            Stream(collection).entries(ALL_IDS).map(show).collect()
        }
    };
    match kind {
        Kind::List => format!("list [{}]", items.join(", ")),
        _ => format!("{} {{{}}}", kind.name(), items.join(", ")),
    }
}

/// Returns an array of names, of pairs, or of entries. A score is a string, because JSON has no infinity.
pub(crate) fn json(collection: &Collection<'_>) -> Value {
    let (items, text) = (collection.iter(), String::from_utf8_lossy);
    match collection.kind() {
        Kind::Hash => items
            .map(|item| json!([text(item.name), text(item.value)]))
            .collect(),
        Kind::SortedSet => items
            .map(|item| json!([text(item.name), item.score().to_string()]))
            .collect(),
        Kind::Set | Kind::List => items.map(|item| json!(text(item.name))).collect(),
        Kind::Stream => {
            let show = |entry: Entry<'_>| {
                let words = entry
                    .words()
                    .map(|word| String::from_utf8_lossy(word).into_owned());
                Value::from_iter([entry.id.to_string()].into_iter().chain(words))
            };
            Stream(collection).entries(ALL_IDS).map(show).collect()
        }
    }
}

fn quoted(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", bytes.escape_ascii()),
    }
}
