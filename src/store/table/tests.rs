//! Unit tests for the table.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::row::OVERHEAD;
use super::*;
use crate::base::location::Location;
use crate::base::rng::Rng;
use crate::protocol::placement::{Placement, ProcessId};
use crate::protocol::scan::pages::PAGE;
use crate::protocol::versions::Value;

fn entry(version: i64, value: &str) -> Entry {
    Entry {
        version,
        value: Some(value.as_bytes().to_vec().into()),
    }
}

/// Collects all keys of a table by reading pages of the given size.
fn keys_by_pages(table: &Table, max_bytes: usize) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let mut cursor = Some(Cursor::default());
    while let Some(at) = cursor {
        let page = table.page(&at, max_bytes, STRIPES, |_| true, |_| true);
        keys.extend(page.entries.into_iter().map(|(key, _)| key));
        cursor = page.next;
    }
    keys
}

#[test]
fn the_larger_version_wins_in_any_order() {
    let table = Table::default();
    let key = Key::new(b"a");
    assert!(table.apply(key, entry(2, "new")));
    let counted = (table.keys(), table.bytes());
    assert!(!table.apply(key, entry(1, "older and longer")));
    assert!(!table.apply(key, entry(2, "again")));
    assert_eq!(table.read(key), Some(entry(2, "new")));
    assert_eq!((table.keys(), table.bytes()), counted);
    let tombstone = Entry {
        version: 3,
        value: None,
    };
    assert!(table.apply(key, tombstone));
    let version = table.read(key).map(|held| held.version);
    assert_eq!((table.keys(), version), (0, Some(3)));
}

#[test]
fn pages_cover_the_table_however_small_they_are() {
    let table = Table::default();
    let names: Vec<String> = (0..2000).map(|i| format!("key{i}")).collect();
    for name in &names {
        table.apply(Key::new(name.as_bytes()), entry(1, "value"));
    }
    for max_bytes in [1, 1000, usize::MAX] {
        let mut keys = keys_by_pages(&table, max_bytes);
        assert_eq!(keys.len(), names.len());
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), names.len());
    }
    let is_wanted = |key: Key<'_>| key.bytes != b"key7";
    let whole = table.page(&Cursor::default(), usize::MAX, STRIPES, |_| true, is_wanted);
    assert_eq!((whole.entries.len(), whole.next), (names.len() - 1, None));
    let none = table.page(&Cursor::default(), 1, STRIPES, |_| false, |_| true);
    assert_eq!(none, Page::default(), "unwanted stripes are skipped");
}

#[test]
fn keys_of_one_point_are_distinguished_and_swept_in_parts() {
    let table = Table::default();
    // A key of 32 hexadecimal digits is treated as its own hash, so its digits determine its point.
    let count = 3 * LOCKED_SCAN + 7;
    let names: Vec<String> = (0..count).map(|i| format!("{i:032x}")).collect();
    let keys: Vec<Key<'_>> = names.iter().map(|name| Key::new(name.as_bytes())).collect();
    assert!(keys.iter().all(|key| key.point == 0));
    for (version, key) in (1..).zip(&keys) {
        assert_eq!(table.read(*key), None);
        let value = Some(Value::of(b"another key", b"value"));
        assert!(table.apply(*key, Entry { version, value }));
    }
    for (version, key) in (1..).zip(&keys) {
        assert_eq!(table.read(*key), Some(entry(version, "value")));
    }
    let expected: Vec<&[u8]> = names.iter().map(|name| name.as_bytes()).collect();
    assert_eq!(keys_by_pages(&table, 1000), expected);
    let is_kept = |key: Key<'_>, _| key.bytes.ends_with(b"0");
    let kept = count.div_ceil(16);
    assert_eq!(
        table.retain(0, Instant::now(), || true, is_kept),
        Some(count - kept)
    );
    assert_eq!(table.keys(), kept);
    assert_eq!(table.read(keys[16]), Some(entry(17, "value")));
    assert_eq!(table.read(keys[17]), None);
}

#[test]
fn a_sweep_stops_when_it_may_not_drop() {
    let table = Table::default();
    let key = Key::new(b"key");
    table.apply(key, entry(1, "value"));
    let stripe = stripe_of(key);
    assert_eq!(
        table.retain(stripe, Instant::now(), || false, |_, _| false),
        None
    );
    assert_eq!(table.keys(), 1);
}

#[test]
fn a_sweep_keeps_a_replicated_write_until_it_is_committed() {
    let table = Table::default();
    let key = Key::new(b"key");
    let sweep = || table.retain(stripe_of(key), Instant::now(), || true, |_, _| false);
    table.apply_replicated(key, entry(1, "value"));
    assert_eq!(sweep(), Some(0));
    table.mark_committed(key, 1);
    assert_eq!(sweep(), Some(1));
}

#[test]
fn a_replicated_write_is_pending_until_it_is_committed() {
    let table = Table::default();
    let key = Key::new(b"key");
    let is_committed = || table.look_up(key).is_some_and(|held| held.is_committed);
    assert_eq!(table.apply_replicated(key, entry(2, "two")), Applied::Kept);
    assert!(!is_committed());
    let page = table.page(&Cursor::default(), 1, STRIPES, |_| true, |_| true);
    assert_eq!(page.pending, [(b"key".to_vec(), 2)]);
    assert_eq!(
        table.apply_replicated(key, entry(1, "one")),
        Applied::Older(2)
    );
    let repeated = table.apply_replicated(key, entry(2, "two"));
    assert_eq!(repeated, Applied::Known(false));
    table.mark_committed(key, 1);
    assert!(!is_committed(), "that was another version");
    table.mark_committed(key, 2);
    assert!(is_committed());
    let repeated = table.apply_replicated(key, entry(2, "two"));
    assert_eq!(repeated, Applied::Known(true));
    assert_eq!(
        table.apply_replicated(key, entry(3, "three")),
        Applied::Kept
    );
    assert!(!table.apply(key, entry(3, "three")), "it is there already");
    assert!(is_committed(), "and known to be committed now");
}

#[test]
fn a_tombstone_has_the_age_that_it_had_when_the_sweep_began() {
    let (table, before) = (Table::default(), Instant::now());
    let (key, value) = (Key::new(b"key"), None);
    // This makes the table ten seconds older without a wait.
    let age_by = std::time::Duration::from_secs(10);
    let created = table.created.checked_sub(age_by).unwrap();
    table.apply(key, Entry { version: 7, value });
    let table = Table { created, ..table };
    table.track_reads();
    table.look_up(key);
    let age_at = |began| {
        let mut age = None;
        table.retain(
            stripe_of(key),
            began,
            || true,
            |_, tombstone| {
                age = tombstone.map(|tombstone| tombstone.age);
                true
            },
        );
        age.unwrap()
    };
    assert!(age_at(Instant::now()) > age_by / 2);
    assert!(age_at(before.checked_sub(2 * age_by).unwrap()).is_zero());
}

#[test]
fn a_transfer_resumes_after_a_key_that_is_gone() {
    let table = Table::default();
    let names = ["00a0", "00B0", "00c0", "00D0"].map(|digits| format!("{digits:0<32}"));
    let keys = names.each_ref().map(|name| Key::new(name.as_bytes()));
    for key in keys {
        table.apply(key, entry(1, "value"));
    }
    let page = |cursor: &Cursor| table.page(cursor, 2 * OVERHEAD, STRIPES, |_| true, |_| true);
    let next = page(&Cursor::default()).next.unwrap();
    let after = next.after.as_deref();
    assert_eq!(after, Some(keys[1].bytes), "in the order of points");
    table.retain(0, Instant::now(), || true, |key, _| key != keys[1]);
    let rest = page(&next).entries;
    let rest: Vec<_> = rest.iter().map(|(key, _)| Key::new(key)).collect();
    assert_eq!(rest, keys[2..]);
}

#[test]
fn the_table_takes_the_estimated_memory_of_its_entry() {
    let table = Table::default();
    let key = Key::new(b"key");
    for (version, value) in [(1, "value"), (2, "a longer value"), (3, "short"), (4, "")] {
        let usage = Usage::of(key, &entry(version, value));
        table.apply(key, entry(version, value));
        assert_eq!([table.usage(), table.usage_of(key)], [usage; 2], "{value}");
    }
    assert_eq!(table.bytes(), b"key".len() + OVERHEAD);
}

#[test]
fn the_estimate_of_many_primary_keys_is_right_to_one_part_in_a_hundred() {
    let node = |port| ProcessId::new(Location::new("127.0.0.1", port).unwrap(), 1);
    let placement = Placement::new((1..=3).map(node));
    let table = Table::default();
    let mut expected = 0;
    for number in 0..3 * COUNTED {
        let name = format!("key{number}");
        let key = Key::new(name.as_bytes());
        let value = (number % 3 > 0).then(|| vec![].into());
        expected += usize::from(value.is_some() && placement.is_primary(&node(1), key));
        table.apply(key, Entry { version: 1, value });
    }
    let is_primary = |point| placement.is_primary(&node(1), Key { bytes: b"", point });
    let counted = table.count(is_primary);
    assert!(
        counted.abs_diff(expected) < expected / 100,
        "{counted} of {expected}"
    );
}

#[test]
fn primary_keys_are_counted_while_keys_come_and_go() {
    let node = |port| ProcessId::new(Location::new("127.0.0.1", port).unwrap(), 1);
    let placement = |members: u16| Placement::new((1..=members).map(node));
    let table = Table::default();
    let names: Vec<String> = (0..5000).map(|i| format!("key{i}")).collect();
    let put = |names: &[String], version| {
        for name in names {
            table.apply(Key::new(name.as_bytes()), entry(version, "value"));
        }
    };
    let counted = |placement: &Placement| {
        table.count(|point| placement.is_primary(&node(1), Key { bytes: b"", point }))
    };
    let expected = |placement: &Placement, names: &[String]| {
        let keys = names.iter().map(|name| Key::new(name.as_bytes()));
        keys.filter(|key| placement.is_primary(&node(1), *key))
            .count()
    };
    put(&names[..3000], 1);
    let three = placement(3);
    assert_eq!(counted(&three), expected(&three, &names[..3000]));
    put(&names, 2);
    assert_eq!(counted(&three), expected(&three, &names));
    for name in &names[..1000] {
        let tombstone = Entry {
            version: 3,
            value: None,
        };
        table.apply(Key::new(name.as_bytes()), tombstone);
    }
    assert_eq!(counted(&three), expected(&three, &names[1000..]));
    put(&names[..1000], 4);
    let four = placement(4);
    assert_eq!(counted(&four), expected(&four, &names));
    for number in 0..STRIPES {
        table.retain(number, Instant::now(), || true, |_, _| false);
    }
    assert_eq!(counted(&four), 0);
    assert_eq!((table.keys(), table.bytes()), (0, 0));
}

/// Reads all keys of `span` in sorted pages of `max_keys`.
fn sorted_entries(table: &Table, span: Span<'_>, max_keys: usize) -> Vec<(Vec<u8>, Entry)> {
    let (mut entries, mut next) = (Vec::new(), Some(span.first.to_vec()));
    while let Some(first) = &next {
        let page = table.sorted_page(Span { first, ..span }, (max_keys, PAGE), |row| {
            Some(row.size())
        });
        assert!(page.entries.len() <= max_keys);
        for (key, Listed { version, value, .. }) in page.entries {
            entries.push((key, Entry { version, value }));
        }
        next = page.next;
    }
    entries
}

fn numbered_key(number: usize) -> Vec<u8> {
    format!("key:{number:012}").into_bytes()
}

#[test]
fn a_table_agrees_with_a_map_after_any_changes() {
    // The hexadecimal keys all have the same point, so they fill several chunks of one stripe.
    let name = |number: usize| match number % 8 {
        0 => numbered_key(number),
        1 => format!("{number:x>300}").into_bytes(),
        _ => format!("{number:032x}").into_bytes(),
    };
    let (table, mut model) = (Table::default(), BTreeMap::new());
    let mut rng = Rng::new(1);
    let mut below = |bound: usize| rng.below(bound);
    for version in 1..=15_000 {
        let name = name(below(4_000));
        let key = Key::new(&name);
        let len = match below(100) {
            0 => Value::MIN_MAPPED - name.len() - below(10),
            _ => [0, 7, 100, 223, 224, 1_000][below(6)],
        };
        let bytes = vec![version as u8; len];
        let value = Value::from(bytes).until(Some(version * below(2) as i64));
        let value = (below(4) > 0).then_some(value);
        let entry = Entry { version, value };
        let is_committed = below(8) > 0;
        if below(2) == 0 && is_committed {
            table.apply(key, entry.clone());
        } else {
            table.apply_replicated(key, entry.clone());
            table.mark_committed(key, version - i64::from(!is_committed));
        }
        model.insert(
            name,
            Held {
                entry,
                is_committed,
            },
        );
        if version % 4_000 == 0 {
            let keep = |key: Key<'_>| key.bytes.ends_with(b"2");
            for stripe in 0..STRIPES {
                table.retain(stripe, Instant::now(), || true, |key, _| keep(key));
            }
            model.retain(|name, held| !held.is_committed || keep(Key::new(name)));
        }
    }
    for name in (0..4_000).map(name) {
        assert_eq!(table.look_up(Key::new(&name)).as_ref(), model.get(&name));
    }
    let mut by_point: Vec<Vec<u8>> = model.keys().cloned().collect();
    by_point.sort_by_cached_key(|name| Key::new(name).point);
    assert_eq!(keys_by_pages(&table, 10_000), by_point);
    model.retain(|_, held| !held.is_committed || !held.entry.is_tombstone());
    let (first, limit) = (numbered_key(900), numbered_key(3_000));
    let part = Span {
        prefix: b"key:",
        first: &first,
        limit: Some(&limit),
    };
    for (span, max_keys) in [(Span::default(), 700), (part, 7)] {
        let listed = model.iter().filter(|(name, _)| span.contains(name));
        let listed = listed.map(|(name, held)| (name.clone(), held.entry.clone()));
        assert_eq!(
            sorted_entries(&table, span, max_keys),
            Vec::from_iter(listed)
        );
    }
}

#[test]
fn keys_are_listed_in_order_whatever_prefixes_they_share() {
    // All keys are in one stripe. Each group arrives after the blocks have chosen prefixes that it lacks.
    let (table, mut model) = (Table::default(), BTreeMap::new());
    let prefixes: [&[u8]; 6] = [b"m:", &[b'm'; 40], b"", b"m:\0\0\0\0", &[255; 5], b"m"];
    for (version, prefix) in (1..).zip(prefixes.iter().cycle().take(12)) {
        for number in 0..400 {
            let bytes = &[*prefix, (number * 151 % 400).to_string().as_bytes()].concat();
            let mut entry = entry(version, "v");
            model.insert(bytes.clone(), entry.clone());
            if version > 6 && (version % 2 == 0 || number % 3 == 0) {
                entry.value = None;
                model.remove(bytes);
            }
            table.apply(Key { point: 0, bytes }, entry);
        }
    }
    assert_eq!(
        sorted_entries(&table, Span::default(), 50),
        Vec::from_iter(model)
    );
}

#[test]
fn a_large_stripe_is_compared_in_parts_that_read_each_row_about_once() {
    // The keys are spread over the first stripe. The puller lacks one of them.
    let (source, puller, count) = (Table::default(), Table::default(), 20_000);
    for number in 0..count {
        let name = format!("{:08x}{:024x}", number * 800, 0);
        source.apply(Key::new(name.as_bytes()), entry(1, "v"));
        if number != 12_345 {
            puller.apply(Key::new(name.as_bytes()), entry(1, "v"));
        }
    }
    let (restored, read) = (Table::default(), Cell::new(0));
    let counted = |_: Key<'_>| {
        read.set(read.get() + 1);
        true
    };
    let (mut next, mut pages, mut sent) = (Some(Cursor::default()), 0, 0);
    while let Some(cursor) = next {
        let theirs = puller.digests(cursor.bucket()..STRIPES * BUCKETS, counted);
        let own = source.digests(cursor.bucket()..theirs.end, counted);
        let same = own.matching(&theirs);
        let differs = |key: Key<'_>| !same.contains(&bucket_at(key.point));
        let page = source.page_until_bucket(&cursor, PAGE, own.end, |_| true, differs);
        (next, pages, sent) = (page.next, pages + 1, sent + page.entries.len());
        let matching = puller.rows_of(0, |key| !differs(key) && counted(key));
        for (key, entry) in matching.into_iter().chain(page.entries) {
            restored.apply(Key::new(&key), entry);
        }
    }
    assert_eq!((restored.keys(), pages), (count, 3));
    assert!(sent < 100, "{sent} keys were sent");
    assert!(read.get() < 4 * count, "{} rows were read", read.get());
}

fn table_of(count: usize) -> Table {
    let (table, value) = (Table::default(), "v".repeat(100));
    for number in 0..count {
        table.apply(Key::new(&numbered_key(number)), entry(1, &value));
    }
    table
}

#[test]
fn a_sorted_page_reads_as_few_rows_in_a_large_table_as_in_a_small_one() {
    for count in [3_000, 30_000] {
        let table = table_of(count);
        let rows_read = |span, max_keys, expected| {
            let read = Cell::new(0);
            let page = table.sorted_page(span, (max_keys, PAGE), |_| {
                read.set(read.get() + 1);
                Some(1)
            });
            assert_eq!(page.entries.len(), expected);
            read.get()
        };
        let first = &numbered_key(count / 2);
        let middle = Span {
            first,
            ..Span::default()
        };
        let ten = Span {
            prefix: &first[..first.len() - 1],
            ..Span::default()
        };
        assert!(rows_read(middle, 100, 100) <= 4 * STRIPES);
        assert_eq!(rows_read(ten, 100, 10), 10);
        assert!(rows_read(Span::default(), count, count) < 2 * count);
        // A listing does not walk over deleted keys either.
        for number in 0..count - 5 {
            let (version, value) = (2, None);
            table.apply(Key::new(&numbered_key(number)), Entry { version, value });
        }
        assert_eq!(rows_read(Span::default(), 100, 5), 5);
    }
}

#[test]
fn a_sorted_page_copies_few_of_the_values_that_it_does_not_return() {
    let (table, value) = (Table::default(), "v".repeat(10_000));
    for number in 0..1_000 {
        table.apply(Key::new(&numbered_key(number)), entry(1, &value));
    }
    let keys = table.sorted_page(Span::default(), (1_000, PAGE), |_| Some(20));
    assert_eq!(keys.entries.len(), 1_000);
    assert!(
        keys.entries
            .iter()
            .all(|(_, listed)| listed.value.is_none())
    );
    let copied = Cell::new(0);
    let page = table.sorted_page(Span::default(), (1_000, 3 * value.len()), |row| {
        copied.set(copied.get() + 1);
        Some(row.size())
    });
    assert_eq!((page.entries.len(), page.next), (3, Some(numbered_key(3))));
    assert!(copied.get() < 50, "{} values were copied", copied.get());
    assert_eq!(sorted_entries(&table, Span::default(), 1_000).len(), 1_000);
}

#[test]
fn a_sorted_page_ends_soon_in_a_long_run_of_keys_that_are_not_selected() {
    // These keys are not hashed, so they all belong to one stripe.
    let table = Table::default();
    for number in 0..30_000 {
        table.apply(Key::new(format!("{number:032x}").as_bytes()), entry(1, "v"));
    }
    let read = Cell::new(0);
    let page = table.sorted_page(Span::default(), (100, PAGE), |_| {
        read.set(read.get() + 1);
        None
    });
    assert!(page.entries.is_empty() && page.next.is_some());
    assert!(read.get() < 5_000, "{} rows were read", read.get());
}

#[test]
fn a_table_takes_no_more_than_its_estimate_and_shrinks_with_its_keys() {
    let table = table_of(20_000);
    let allocated = || {
        (0..STRIPES)
            .map(|stripe| table.stripe(stripe).allocated())
            .sum::<usize>()
    };
    let full = allocated();
    assert!(full <= table.bytes(), "{full} bytes");
    for number in 0..20_000 {
        table.apply(Key::new(&numbered_key(number)), entry(2, &"w".repeat(100)));
    }
    assert_eq!(allocated(), full);
    for stripe in 0..STRIPES {
        table.retain(
            stripe,
            Instant::now(),
            || true,
            |key, _| key.bytes.ends_with(b"0"),
        );
    }
    assert!(allocated() < full / 4, "{} of {full} bytes", allocated());
}

/// Calls `change` with a numbered key of the first stripe, so that few keys make that stripe large.
fn with_crowded_key<T>(number: usize, change: impl FnOnce(Key<'_>) -> T) -> T {
    let bytes = &(number as u32).to_be_bytes();
    let point = Key::new(bytes).point >> 8;
    change(Key { point, bytes })
}

#[test]
fn a_table_stays_close_to_its_estimate_while_every_other_value_gives_way_to_larger_ones() {
    const LIMIT: usize = 3 << 20;
    let (table, mut live, mut next) = (Table::default(), Vec::new(), 0);
    for len in [1, 100, 300, 1_000, 5_000, 40_000, 200_000, 300_000, 1] {
        let value = entry(1, &"v".repeat(len));
        while table.bytes() + len < LIMIT {
            with_crowded_key(next, |key| table.apply(key, value.clone()));
            live.push(next);
            next += 1;
        }
        let allocated = table.stripe(0).allocated();
        assert!(
            allocated < LIMIT + LIMIT / 4,
            "{allocated} bytes with values of {len}"
        );
        for number in live.iter().step_by(2) {
            let (version, value) = (2, None);
            with_crowded_key(*number, |key| table.apply(key, Entry { version, value }));
        }
        live = live.into_iter().skip(1).step_by(2).collect();
        table.retain(
            0,
            Instant::now(),
            || true,
            |_, tombstone| tombstone.is_none(),
        );
    }
}

#[test]
fn a_few_scattered_keys_do_not_keep_the_memory_of_the_keys_that_are_gone() {
    let table = Table::default();
    for number in 0..100 * 256 {
        with_crowded_key(number, |key| table.apply(key, entry(1, "value")));
    }
    table.retain(0, Instant::now(), || true, |key, _| key.bytes[3] == 0);
    let allocated = table.stripe(0).allocated();
    assert!(allocated < table.bytes() * 5 / 4, "{allocated} bytes");
    assert_eq!(sorted_entries(&table, Span::default(), 7).len(), 100);
    for number in 0..100 {
        assert_eq!(
            with_crowded_key(number * 256, |key| table.read(key)),
            Some(entry(1, "value"))
        );
    }
    table.retain(0, Instant::now(), || true, |_, _| false);
    assert_eq!(table.stripe(0).allocated(), 0);
}
