//! The commands about all keys of the cluster. None of them is a snapshot: a key that is written or deleted
//! meanwhile may or may not be included.

use super::glob;
use super::reply::{MAX_WORKING_BYTES, OK, Outcome, Reply, SYNTAX_ERROR, TOO_MUCH_DATA, quoted};
use super::syntax::{integer, is};
use crate::diststore::ListedKey;
use crate::protocol::request::{Terms, WriteId};
use crate::store::access::ClientWrite;
use crate::store::store::Store;

/// The types of Redis that no key here has.
const OTHER_TYPES: [&str; 5] = ["list", "set", "zset", "hash", "stream"];

/// The number of keys in a page of a listing by prefix. A larger page would wait for other listings.
const SORTED_PAGE: i32 = 1_000;

/// Runs `SCAN`. The cursor is a position on the ring, so it needs no state and is valid at every node.
pub(super) fn scan(store: &Store, arguments: &[&[u8]]) -> Outcome {
    let cursor = str::from_utf8(arguments[0]).ok();
    let cursor: Option<usize> = cursor.and_then(|cursor| cursor.parse().ok());
    let cursor = cursor.ok_or(Reply::error("ERR invalid cursor"))?;
    let (mut pattern, mut wants_strings): (&[u8], _) = (b"*", true);
    for option in arguments[1..].chunks(2) {
        match *option {
            [name, given] if is(name, "match") => pattern = checked(given)?,
            // The count is only a hint, and the members choose the size of a page.
            [name, count] if is(name, "count") && integer(count)? > 0 => (),
            [name, kind] if is(name, "type") => {
                wants_strings = is(kind, "string");
                if !wants_strings && !OTHER_TYPES.iter().any(|other| is(kind, other)) {
                    let kind = quoted(kind);
                    return Err(Reply::failure(format!("unknown type name '{kind}'")));
                }
            }
            _ => return Err(SYNTAX_ERROR),
        }
    }
    let (mut keys, mut next) = (Vec::new(), None);
    if wants_strings {
        (keys, next) = scan_part(store, glob::prefix(pattern), cursor)?;
    }
    keys.retain(|listed| glob::matches(pattern, &listed.key));
    let keys = keys.into_iter().map(|listed| Reply::Bytes(listed.key));
    let next = Reply::string(&next.unwrap_or(0).to_string());
    Ok(Reply::Array(vec![next, Reply::Array(keys.collect())]))
}

/// Returns the keys with a prefix at the position `cursor` of a `SCAN`, and the next position.
fn scan_part(
    store: &Store,
    prefix: &[u8],
    cursor: usize,
) -> Result<(Vec<ListedKey>, Option<usize>), Reply> {
    // A walk around the ring visits all keys. If few keys have the prefix, one sorted page replaces the walk.
    if cursor == 0 && store.has_index_for(prefix) {
        let page = store.list_sorted(prefix, b"", SORTED_PAGE)?;
        if page.cursor.is_none() {
            return Ok((page.keys, None));
        }
    }
    Ok(store.list_part(prefix, cursor)?)
}

pub(super) fn keys(store: &Store, arguments: &[&[u8]]) -> Outcome {
    let (pattern, mut keys, mut bytes) = (checked(arguments[0])?, Vec::new(), 0);
    walk(store, glob::prefix(pattern), &mut |part| {
        for listed in part {
            if glob::matches(pattern, &listed.key) {
                bytes += listed.key.len() + size_of::<Reply>();
                keys.push(Reply::Bytes(listed.key));
            }
        }
        if bytes > MAX_WORKING_BYTES {
            return Err(TOO_MUCH_DATA);
        }
        Ok(())
    })?;
    Ok(Reply::Array(keys))
}

pub(super) fn size(store: &Store, _: &[&[u8]]) -> Outcome {
    Ok(Reply::Integer(count(store)?.0 as i64))
}

/// Returns the number of keys, and how many of them expire.
pub(super) fn count(store: &Store) -> Result<(usize, usize), Reply> {
    let (mut keys, mut expiring) = (0, 0);
    walk(store, b"", &mut |part| {
        keys += part.len();
        expiring += part.iter().filter(|key| key.expires_at.is_some()).count();
        Ok(())
    })?;
    Ok((keys, expiring))
}

/// Runs `FLUSHDB` or `FLUSHALL`. The keys are gone when the reply arrives, even with `ASYNC`.
pub(super) fn flush(store: &Store, arguments: &[&[u8]]) -> Outcome {
    if !is_flush_mode(arguments) {
        return Err(SYNTAX_ERROR);
    }
    let deletion = |listed: ListedKey| ClientWrite {
        key: listed.key,
        value: None,
        terms: Terms::write(None),
        id: WriteId::UNASSIGNED,
    };
    let mut has_begun = false;
    let flushed = walk(store, b"", &mut |part| {
        has_begun |= !part.is_empty();
        for result in store.write_all(part.into_iter().map(deletion).collect()) {
            result?;
        }
        Ok(())
    });
    match flushed {
        Err(Reply::Error(why)) if has_begun => Err(Reply::Error(
            format!("PARTIAL some keys may not have been deleted: {why}").into(),
        )),
        flushed => flushed.map(|()| OK),
    }
}

/// Returns true if these are valid arguments for a command that flushes something.
pub(super) fn is_flush_mode(arguments: &[&[u8]]) -> bool {
    match arguments {
        [] => true,
        [mode] => is(mode, "sync") || is(mode, "async"),
        _ => false,
    }
}

/// Passes all keys that start with `prefix` to `visit`, a part at a time.
fn walk(
    store: &Store,
    prefix: &[u8],
    visit: &mut dyn FnMut(Vec<ListedKey>) -> Result<(), Reply>,
) -> Result<(), Reply> {
    if store.has_index_for(prefix) {
        let mut next = Some(Vec::new());
        while let Some(cursor) = next {
            let page = store.list_sorted(prefix, &cursor, SORTED_PAGE)?;
            next = page.cursor;
            visit(page.keys)?;
        }
        return Ok(());
    }
    let mut next = Some(0);
    while let Some(position) = next {
        let part;
        (part, next) = store.list_part(prefix, position)?;
        visit(part)?;
    }
    Ok(())
}

pub(super) fn checked(pattern: &[u8]) -> Result<&[u8], Reply> {
    if pattern.len() > glob::MAX_PATTERN {
        let max = glob::MAX_PATTERN;
        return Err(Reply::failure(format!(
            "a pattern may have at most {max} bytes"
        )));
    }
    Ok(pattern)
}
