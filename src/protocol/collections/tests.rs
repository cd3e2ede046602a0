//! Compares collections with a plain vector, and fuzzes the decoder. `PROPTEST_CASES` makes the run longer.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::large_collection::LargeCollection;
use super::packed::hash_of;
use super::*;
use crate::protocol::header::{ENCODING, HEADER_LEN, begin_value};
use crate::protocol::large::Draft;

type Model = Vec<(Vec<u8>, Vec<u8>)>;

/// Two names with the same hash.
const TWINS: [&str; 2] = ["50446", "129050"];

#[derive(Debug, Clone)]
enum Step {
    Add(String, usize, Index),
    Remove(String),
    RemoveAt(Index, usize),
    Store,
    StoreLarge,
}

fn steps(value_lengths: &'static [usize]) -> impl Strategy<Value = Vec<Step>> {
    let name = || prop_oneof![8 => "[a-h]{0,2}", 1 => select(&TWINS[..]).prop_map(String::from)];
    let step = prop_oneof![
        8 => (name(), select(value_lengths), any::<Index>()).prop_map(|(name, size, at)| Step::Add(name, size, at)),
        1 => name().prop_map(Step::Remove),
        1 => (any::<Index>(), 0..5_usize).prop_map(|(at, count)| Step::RemoveAt(at, count)),
        1 => Just(Step::Store),
        1 => Just(Step::StoreLarge),
    ];
    vec(step, 1..60)
}

fn decode(bytes: &[u8]) -> Option<Collection<'static>> {
    match Contents::of(bytes.into()) {
        Contents::Collection(collection) => Some(collection),
        _ => None,
    }
}

fn model_of(collection: &Collection<'_>) -> Model {
    collection
        .iter()
        .map(|item| (item.name.into(), item.value.into()))
        .collect()
}

/// Applies the steps to a collection and to its model, and checks that the two agree after each.
fn follow(collection: &mut Collection<'_>, steps: Vec<Step>) {
    let (kind, mut model) = (collection.kind(), model_of(collection));
    for step in steps {
        let (before, model_before) = (collection.clone(), model.clone());
        match step {
            Step::Add(name, _, at) if !kind.has_index() => {
                let position = at.index(model.len() + 1);
                collection.insert(position, name.as_bytes()).unwrap();
                model.insert(position, (name.into(), Vec::new()));
            }
            Step::Add(name, size, _) => {
                let value = match kind {
                    Kind::Hash => vec![b'v'; size],
                    Kind::SortedSet => (size as f64).to_le_bytes().into(),
                    _ => Vec::new(),
                };
                collection.put(name.as_bytes(), &value).unwrap();
                collection.compact();
                match model.iter_mut().find(|(other, _)| other == name.as_bytes()) {
                    Some((_, old)) => *old = value,
                    None => model.push((name.into(), value)),
                }
                if kind == Kind::SortedSet {
                    let key = |(name, value): &(Vec<u8>, Vec<u8>)| {
                        (Item { name, value }.score(), name.clone())
                    };
                    model.sort_by(|one, other| key(one).partial_cmp(&key(other)).unwrap());
                }
            }
            Step::Remove(name) if kind.has_index() => {
                collection.remove(name.as_bytes()).unwrap();
                model.retain(|(other, _)| other != name.as_bytes());
                assert_eq!(collection.find(name.as_bytes()), None);
            }
            Step::RemoveAt(at, count) => {
                let start = at.index(model.len() + 1);
                let positions = start..model.len().min(start + count);
                collection.remove_range(positions.clone()).unwrap();
                model.drain(positions);
            }
            Step::Store if !model.is_empty() => {
                assert_eq!(collection.encode().unwrap().len(), collection.encoded_len());
                *collection = decode(&collection.encode().unwrap()).unwrap();
            }
            Step::StoreLarge if !model.is_empty() => {
                let flat = collection.encode().unwrap().into_owned();
                let value = collection.clone().into_value(b"", true, usize::MAX);
                assert_eq!(verify(value.large().unwrap(), usize::MAX), Ok(()));
                assert_eq!(*to_flat(value.clone(), usize::MAX).unwrap(), flat);
                *collection = Collection::of_large(value.large().unwrap()).unwrap();
            }
            Step::Remove(_) | Step::Store | Step::StoreLarge => (),
        }
        assert!(model_of(collection) == model && model_of(&before) == model_before);
        if kind.has_index() {
            assert!(
                model
                    .iter()
                    .all(|(name, value)| collection.find(name) == Some(Item { name, value }))
            );
            assert_eq!(collection.scan(0).count(), model.len());
            assert!(collection.scan(0).is_sorted_by_key(|(cursor, _)| cursor));
        }
    }
}

proptest! {
    #[test]
    fn a_collection_behaves_like_a_vector(kind in select(&Kind::ALL[..]), steps in steps(&[0, 1, 2, 3, 100, 40_000])) {
        follow(&mut Collection::empty(kind), steps);
    }

    #[test]
    fn a_large_string_behaves_like_a_vector(
        mut model in vec(any::<u8>(), 1..700),
        parts in vec((0..1_500_usize, vec(any::<u8>(), 0..600), any::<[Index; 2]>()), 1..8),
    ) {
        let mut string = LargeString::build(&model);
        for (offset, part, [start, length]) in parts {
            string.overwrite(offset, &part).unwrap();
            model.resize(model.len().max(offset + part.len()), 0);
            model[offset..offset + part.len()].copy_from_slice(&part);
            let start = start.index(model.len() + 1);
            let range = start..start + length.index(model.len() - start + 1);
            prop_assert_eq!(&string.read(range.clone()).unwrap(), &model[range]);
            prop_assert_eq!(&string.whole().unwrap()[..], &model);
        }
    }

    #[test]
    fn uploaded_records_are_refused_or_work(
        kind in select(&Kind::ALL[..]),
        [building, using] in [steps(&[0, 1, 30]), steps(&[0, 1])],
        mutations in vec((any::<[Index; 3]>(), prop_oneof![0..5_u8, any::<u8>()], 0..5), 20),
    ) {
        let mut collection = Collection::empty(kind);
        follow(&mut collection, building);
        prop_assume!(!collection.is_empty());
        let tree = collection.as_large().unwrap().draft.tree();
        for ([one, other, at], byte, how) in mutations {
            let mut records = Vec::from_iter(tree.records(0..tree.len()).map(|record| record.unwrap().to_vec()));
            let (one, other) = (one.index(records.len()), other.index(records.len()));
            let at = at.index(records[one].len() + 1);
            match how {
                0 => records.swap(one, other),
                1 => records[one] = records[other].clone(),
                2 => records[one].truncate(at),
                3 => records = records.into_iter().flat_map(|record| [record.clone(), record]).collect(),
                _ => records[one].get_mut(at).into_iter().for_each(|old| *old = byte),
            }
            let draft = Draft::build(|put| records.iter().for_each(|record| put(&[record])));
            let size = LargeCollection { kind, draft: draft.clone() }.layout().len();
            let content = draft.finish(kind as u8, size, 0).1.contents.remove(0);
            let mut mutant = Collection::of_large(&content).unwrap();
            if verify(&content, usize::MAX).is_ok() {
                follow(&mut mutant, using.iter().take(5).cloned().chain([Step::Store]).collect());
            } else {
                // What other nodes send is not checked, and must cause no panic either.
                let _ = (mutant.encode().map(drop), mutant.scan(0).count(), mutant.remove_range(0..mutant.len()));
            }
        }
    }

    #[test]
    fn a_mutated_collection_is_refused_or_works(
        kind in select(&Kind::ALL[..]),
        [building, using] in [steps(&[0, 1, 30]), steps(&[0, 1])],
        mutations in vec((any::<Index>(), prop_oneof![0..5_u8, any::<u8>()], 0..8), 40),
    ) {
        let mut collection = Collection::empty(kind);
        follow(&mut collection, building);
        prop_assume!(!collection.is_empty());
        for mutations in mutations.chunks(1).chain(mutations.chunks(4)) {
            let (mut type_number, mut body) = (kind as u8, collection.encode().unwrap()[HEADER_LEN..].to_vec());
            for &(at, byte, how) in mutations {
                let at = at.index(body.len());
                match how {
                    0 => type_number = byte,
                    1 => body.truncate(at + 1),
                    2 => body.insert(at, byte),
                    _ => body[at] = byte,
                }
            }
            let header = begin_value(type_number, ENCODING, HEADER_LEN + body.len());
            let Some(mut mutant) = decode(&[header, body].concat()) else {
                continue;
            };
            if mutant.kind().has_index() {
                prop_assert!(mutant.clone().scan(u32::MAX / 2).count() <= mutant.len());
            }
            // Overlapping items would let a short value produce a huge reply.
            prop_assert!(mutant.clone().iter().map(Item::len).sum::<usize>() < mutant.encoded_len());
            match mutant.unpack() {
                Ok(()) => follow(&mut mutant, using.iter().take(5).cloned().chain([Step::Store]).collect()),
                Err(Damaged) => prop_assert_eq!(mutant.remove_range(0..1), Err(Damaged)),
            }
        }
    }
}

#[test]
fn encoding_1_keeps_its_bytes() {
    const MARKER: &[u8] = b"\x99\x9c\x2a\x7a\x79\x7a\x0f\xf2\xf8\xd0\x95\x3a\x88\x3e\xc0\x15";
    for (rest, shown) in [
        (
            &b"\x01\x01\x22\0\0\0\x01\x02\x01\x03\x04\x04\x01\0bxya"[..],
            r#"hash {"b": "xy", "a": ""}"#,
        ),
        (
            b"\x02\x01\x21\0\0\0\x01\x03\x01\x02\x03\0\x01\x02abc",
            r#"set {"a", "b", "c"}"#,
        ),
        (
            b"\x03\x01\x23\0\0\0\x01\x01\x09\0a\0\0\0\0\0\0\xf8\x3f",
            r#"zset {"a": 1.5}"#,
        ),
        (
            b"\x04\x01\x1c\0\0\0\x01\x02\x01\x02a\xff",
            r#"list ["a", "\xff"]"#,
        ),
    ] {
        let bytes = [MARKER, rest].concat();
        let mut collection = decode(&bytes).unwrap();
        assert_eq!(display::line(&collection), shown);
        collection.unpack().unwrap();
        assert_eq!(collection.encode().unwrap(), bytes);
    }
    assert_eq!(hash_of(&b"abc".repeat(400)), 0xeaec_f8ca);
    assert_eq!(TWINS.map(|name| hash_of(name.as_bytes())), [0xf9b5_6aa5; 2]);
}

#[test]
fn a_collection_above_16_mib_has_encoding_2() {
    let mut hash = Collection::empty(Kind::Hash);
    for name in [b"b", b"a"] {
        hash.put(name, &vec![7; 8 << 20]).unwrap();
    }
    let bytes = hash.encode().unwrap();
    let numbers = [2, 1, 0x80_0001, 0x80_0002, 0x100_0002, 1, 0].map(u32::to_le_bytes);
    assert_eq!((&bytes[16..18], bytes[HEADER_LEN]), (&[1, 2][..], 4));
    assert_eq!(&bytes[HEADER_LEN + 1..][..28], numbers.as_flattened());
    assert!(model_of(&decode(&bytes).unwrap()) == model_of(&hash));
}

#[test]
fn the_records_of_a_large_collection_keep_their_bytes() {
    let records = |kind, value: &[u8]| {
        let large = LargeCollection::build(kind, 1, |_| Item { name: b"a", value });
        let tree = large.draft.tree();
        Vec::from_iter(
            tree.records(0..tree.len())
                .map(|it| it.unwrap().escape_ascii().to_string()),
        )
    };
    let all = [
        records(Kind::List, b""),
        records(Kind::Set, b""),
        records(Kind::Hash, b"v"),
        records(Kind::SortedSet, &1.5_f64.to_le_bytes()),
    ];
    // The hash of the name, and the number that keeps the order of insertion.
    let (hash, first) = (r"\x1e\x96N\x1f\xe6\xc6", r"\x00\x00\x00\x00\x00\x00");
    let score = r"\x00\x00\x00\x00\x00\x00\xf8?";
    let expected = [
        "a".to_owned(),
        format!("{hash}{first} {first}a"),
        format!(r"{hash}{first} {first}\x00\x00\x01av"),
        format!("{hash}{score}a {score}a"),
    ];
    assert_eq!(all.map(|records| records.join(" ")), expected);
}

#[test]
fn only_a_value_with_a_whole_header_is_more_than_a_string() {
    let mut list = Collection::empty(Kind::List);
    list.insert(0, b"a").unwrap();
    let mut bytes = list.encode().unwrap().into_owned();
    let is_string = |stored: &[u8], string: &[u8]| match Contents::of(stored.into()) {
        Contents::String(found) => *found == *string,
        _ => false,
    };
    assert!((0..bytes.len()).all(|length| is_string(&bytes[..length], &bytes[..length])));
    let wrapped = stored_string(&bytes);
    assert!(is_string(&wrapped, &bytes) && is_string(&stored_string(&wrapped), &wrapped));
    bytes[17] = 2;
    assert!(matches!(
        Contents::of(bytes.into()),
        Contents::Unreadable(_)
    ));
}
