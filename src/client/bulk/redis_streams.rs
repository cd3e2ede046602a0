//! The commands that build a stream with its groups on a Redis server, which must be of version 7 or later.
//!
//! No command sets the dates of a consumer, so each counts as seen when it is created.

use std::collections::BTreeSet;

use crate::protocol::collections::stream::{ALL_IDS, Header, Stream};

fn text(value: impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}

/// Passes each command to `write`, with the words before its key and the words after it.
pub(super) fn write_stream(stream: Stream<'_>, mut write: impl FnMut(&str, &[&[u8]])) {
    // Only an entry that exists can be made pending, so each deleted one gets a stand-in for the time being.
    let mut stand_ins = BTreeSet::new();
    for (group, _) in stream.groups() {
        let pending = stream.pending(group, ALL_IDS).map(|(id, _)| id);
        stand_ins.extend(pending.filter(|id| stream.entry(*id).is_none()));
    }
    let mut missing = stand_ins.iter().peekable();
    for entry in stream.entries(ALL_IDS) {
        while let Some(id) = missing.next_if(|id| **id < entry.id) {
            write("XADD", &[&text(id), b"", b""]);
        }
        let id = text(entry.id);
        write(
            "XADD",
            &Vec::from_iter([&id[..]].into_iter().chain(entry.words())),
        );
    }
    missing.for_each(|id| write("XADD", &[&text(id), b"", b""]));
    if stream.len() + stand_ins.len() == 0 {
        // This creates an empty stream, because the entry is trimmed at once.
        write("XADD", &[b"MAXLEN", b"0", b"0-1", b"", b""]);
    }
    // A server may limit the count of a group to the number of entries that were ever added.
    let header = stream.header();
    let added = header
        .entries_added
        .max((stream.len() + stand_ins.len()) as i64);
    write_header(
        Header {
            entries_added: added,
            ..header
        },
        &mut write,
    );
    write_groups(stream, &mut write);
    if stand_ins.is_empty() {
        return;
    }
    // The stand-ins before the first entry are trimmed, because deleting them would raise the highest deleted id.
    if stream.len() > 0 {
        for id in stand_ins.range(stream.first_id()..) {
            write("XDEL", &[&text(id)]);
        }
    }
    write("XTRIM", &[b"MAXLEN", &text(stream.len())]);
    write_header(header, write);
}

fn write_header(header: Header, mut write: impl FnMut(&str, &[&[u8]])) {
    let (added, deleted) = (text(header.entries_added), text(header.max_deleted_id));
    write(
        "XSETID",
        &[
            &text(header.last_id),
            b"ENTRIESADDED",
            &added,
            b"MAXDELETEDID",
            &deleted,
        ],
    );
}

fn write_groups(stream: Stream<'_>, mut write: impl FnMut(&str, &[&[u8]])) {
    for (name, group) in stream.groups() {
        let read = text(group.entries_read.unwrap_or(-1));
        write(
            "XGROUP CREATE",
            &[name, &text(group.last_delivered), b"ENTRIESREAD", &read],
        );
        for (consumer, _) in stream.consumers(name) {
            write("XGROUP CREATECONSUMER", &[name, consumer]);
        }
        for (id, delivery) in stream.pending(name, ALL_IDS) {
            let (id, date, count) = (text(id), text(delivery.date), text(delivery.count));
            let options: [&[u8]; 6] = [b"TIME", &date, b"RETRYCOUNT", &count, b"FORCE", b"JUSTID"];
            write(
                "XCLAIM",
                &[&[name, delivery.consumer, b"0", &id], &options[..]].concat(),
            );
        }
    }
}
