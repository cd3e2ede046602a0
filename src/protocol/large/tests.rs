//! Compares trees with a plain vector, and fuzzes the decoders. `PROPTEST_CASES` makes the run longer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

type Model = Vec<Vec<u8>>;

/// A position, the most records to remove there, and perhaps one to insert.
type Step = (Index, usize, Option<Vec<u8>>);

/// The position of a byte, its new value, and what to do with it.
type Mutation = (Index, u8, u8);

fn record() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![9 => vec(any::<u8>(), 0..12), 1 => vec(any::<u8>(), 30..200)]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let removed = prop_oneof![6 => Just(0), 3 => Just(1), 1 => 0..60_usize];
    vec(
        (
            any::<Index>(),
            removed,
            proptest::option::weighted(0.8, record()),
        ),
        1..80,
    )
}

fn mutations() -> impl Strategy<Value = Vec<Mutation>> {
    vec(
        (any::<Index>(), prop_oneof![0..5_u8, any::<u8>()], 0..6_u8),
        1..4,
    )
}

fn mutate(mut bytes: Vec<u8>, mutations: &[Mutation]) -> Vec<u8> {
    for &(at, byte, how) in mutations {
        let at = at.index(bytes.len().max(1));
        match how {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, byte),
            _ => bytes.get_mut(at).into_iter().for_each(|old| *old = byte),
        }
    }
    bytes
}

fn finish(draft: &Draft) -> (Arc<Content>, Option<Arc<Patch>>) {
    let (_, attachment) = draft.finish(4, 0, usize::MAX);
    (attachment.contents[0].clone(), attachment.patch)
}

fn content_of(model: &Model) -> Arc<Content> {
    finish(&Draft::build(|put| {
        model.iter().for_each(|record| put(&[record]))
    }))
    .0
}

fn model_of(tree: &Tree) -> Result<Model, Damaged> {
    tree.records(0..tree.len())
        .map(|record| record.map(Vec::from))
        .collect()
}

fn follow(draft: &mut Draft, model: &mut Model, steps: &[Step]) -> Result<(), Damaged> {
    for (at, removed, inserted) in steps {
        let start = at.index(model.len() + 1);
        let positions = start..model.len().min(start + removed);
        match inserted {
            Some(record) => draft.put(positions.clone(), &[record])?,
            None => draft.remove(positions.clone())?,
        }
        model.splice(positions, inserted.clone());
    }
    Ok(())
}

/// Serves a content as another node would, and can damage one reply.
#[derive(Default)]
struct Holder {
    content: Option<Arc<Content>>,
    damage: Option<(usize, Vec<Mutation>)>,
    calls: AtomicUsize,
    has_failed: AtomicBool,
}

impl Source for Holder {
    fn chunk(&self, request: ChunkRequest) -> Option<Vec<u8>> {
        let (call, reply) = (
            self.calls.fetch_add(1, Relaxed),
            self.content.as_ref()?.chunk(request),
        );
        match &self.damage {
            Some((damaged, mutations)) if *damaged == call => Some(mutate(reply.ok()?, mutations)),
            _ => reply.inspect_err(|_| self.fail()).ok(),
        }
    }

    fn piece(&self, first: usize, max_bytes: usize) -> Option<Vec<u8>> {
        self.content.as_ref()?.piece(first, max_bytes).ok()
    }

    fn fail(&self) {
        self.has_failed.store(true, Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }
}

fn remote(
    content: &Arc<Content>,
    damage: Option<(usize, Vec<Mutation>)>,
) -> (Arc<Content>, Arc<Holder>) {
    let holder = Arc::new(Holder {
        content: Some(content.clone()),
        damage,
        ..Holder::default()
    });
    (
        Arc::new(Content::remote(content.link, holder.clone())),
        holder,
    )
}

fn copy_in_pieces(
    content: &Content,
    change: impl Fn(Vec<u8>) -> Vec<u8>,
) -> Result<Content, Damaged> {
    let mut assembly = Assembly::new(content.link);
    while let Some(first) = assembly.next() {
        assembly.add(&change(content.piece(first, sizes().piece)?))?;
    }
    assembly.finish()
}

proptest! {
    #[test]
    fn a_patch_gives_a_replica_the_same_records_and_leaves_its_base_alone(
        mut model in vec(record(), 0..150),
        rounds in vec(steps(), 1..4),
        is_remote in any::<bool>(),
    ) {
        let mut base = content_of(&model);
        for steps in rounds {
            let before = model.clone();
            let mut draft = Draft::of(if is_remote && !model.is_empty() { remote(&base, None).0 } else { base.clone() });
            follow(&mut draft, &mut model, &steps).unwrap();
            let (result, patch) = finish(&draft);
            let replica = Content::patched(Some(&base), &Patch::decode(patch.unwrap().bytes().into()).unwrap()).unwrap();
            for tree in [draft.tree(), &replica.tree, &copy_in_pieces(&result, |piece| piece).unwrap().tree] {
                prop_assert_eq!(&model_of(tree).unwrap(), &model);
                let backwards = tree.records(0..model.len()).rev().map(Result::unwrap);
                prop_assert!(backwards.eq(model.iter().rev()));
                prop_assert!((0..model.len()).all(|at| tree.get(at) == Ok(&model[at])));
            }
            prop_assert_eq!(model_of(&base.tree).unwrap(), before);
            base = Arc::new(replica);
        }
    }

    #[test]
    fn a_search_finds_the_partition_point_of_any_range(
        mut model in vec(vec(0..3_u8, 0..11), 1..200),
        wanted in vec(0..3_u8, 0..11),
        [start, length] in any::<[Index; 2]>(),
    ) {
        let start = start.index(model.len() + 1);
        let positions = start..start + length.index(model.len() - start + 1);
        model[positions.clone()].sort();
        let expected = start + model[positions.clone()].partition_point(|record| *record < wanted);
        let by_head = |head: Head| (head[0] != *wanted.first()?).then_some(head[0] < wanted[0]);
        let content = content_of(&model);
        for content in [remote(&content, None).0, content] {
            let (found, record) = content.tree.search(positions.clone(), by_head, |record| *record < *wanted).unwrap();
            prop_assert_eq!(found, expected);
            prop_assert!(record.is_none_or(|record| *record == model[found]));
        }
    }

    #[test]
    fn a_mutated_patch_or_piece_is_refused_or_has_the_same_records(
        mut model in vec(record(), 1..60),
        steps in steps(),
        mutations in vec(mutations(), 20),
    ) {
        let mut draft = Draft::of(content_of(&model));
        let base = finish(&draft).0;
        follow(&mut draft, &mut model, &steps).unwrap();
        let (result, patch) = finish(&draft);
        model.sort();
        for mutations in mutations {
            let patch = Patch::decode(mutate(patch.as_ref().unwrap().bytes().into(), &mutations));
            let patched = patch.and_then(|patch| Content::patched(Some(&base), &patch));
            let copied = copy_in_pieces(&result, |piece| mutate(piece, &mutations));
            // The order of the records is left to the checksums of the transport and the disk.
            for content in [patched, copied].into_iter().flatten() {
                let mut records = model_of(&content.tree).unwrap();
                records.sort();
                prop_assert_eq!(&records, &model);
            }
        }
    }

    #[test]
    fn a_mutated_chunk_makes_the_content_lost_or_changes_no_count(
        mut model in vec(record(), 1..150),
        steps in steps(),
        damage in (0..6_usize, mutations()),
    ) {
        let (content, _) = remote(&content_of(&model), Some(damage));
        let mut draft = Draft::of(content.clone());
        match follow(&mut draft, &mut model, &steps).and_then(|()| model_of(draft.tree())) {
            Ok(records) => prop_assert_eq!(records.len(), model.len()),
            Err(Damaged) => prop_assert!(content.is_lost()),
        }
    }
}

#[test]
fn a_change_of_a_remote_content_fetches_only_its_path() {
    let model = Vec::from_iter((0..100_000_u32).map(|number| number.to_be_bytes().to_vec()));
    let (content, holder) = remote(&content_of(&model), None);
    let mut draft = Draft::of(content);
    draft.put(77_777..77_778, &[b"new"]).unwrap();
    assert!(holder.calls.load(Relaxed) <= 8, "{:?}", holder.calls);
    assert!(finish(&draft).1.unwrap().bytes().len() < 2 * LINK_LEN + 16);
}

#[test]
fn a_queue_stays_shallow_however_much_passes_through_it() {
    let mut content = content_of(&vec![vec![7; 4]; 100]);
    for _ in 0..20_000 {
        let mut draft = Draft::of(content);
        draft.put(100..100, &[b"next"]).unwrap();
        draft.remove(0..1).unwrap();
        content = finish(&draft).0;
    }
    let (remote, holder) = remote(&content, None);
    assert_eq!(model_of(&remote.tree).unwrap().len(), 100);
    assert!(holder.calls.load(Relaxed) < 40, "{:?}", holder.calls);
}

#[test]
fn a_link_and_a_patch_of_encoding_1_keep_their_bytes() {
    let mut draft = Draft::of(content_of(&vec![b"a".to_vec()]));
    draft.put(0..1, &[b"bc"]).unwrap();
    let (content, patch) = finish(&draft);
    let link = Link {
        id: [9; 16],
        size: 5,
        ..content.link
    };
    let hex = hex::encode(&*link.encode());
    let expected = "999c2a7a797a0ff2f8d0953a883ec015 fe 01 3b000000 04 09090909090909090909090909090909 \
                    05000000 01000000 02000000 bf686fd93b5e7722";
    assert_eq!(hex, expected.replace(' ', ""));
    assert_eq!(Link::within(&link.encode()), Some(link));
    assert_eq!(
        patch.unwrap().bytes()[2 * LINK_LEN + 1..],
        *b"\0\x01\x03\x02bc"
    );
}
