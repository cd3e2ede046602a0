use super::*;

fn ring(names: &[&str]) -> HashRing<String> {
    names.iter().map(|name| name.to_string()).collect()
}

fn numbered(count: usize) -> HashRing<String> {
    (0..count).map(|number| format!("node{number}")).collect()
}

/// The head of both `node313-8` and `node4782-13`, so that two nodes share four points.
const TIE: u32 = 0x10f2_fc10;

fn tied() -> HashRing<String> {
    let numbers = (0..9).chain([4782, 313]);
    numbers.map(|number| format!("node{number}")).collect()
}

fn weighted() -> HashRing<String> {
    HashRing::weighted((0..9).map(|weight| (format!("node{weight}"), weight)))
}

/// All points of a ring's nodes, each with its smallest node, computed from the labels.
fn all_points(ring: &HashRing<String>) -> Vec<(u64, &String)> {
    let mut points = Vec::new();
    for Node { id, labels, .. } in &ring.nodes {
        for label in 0..*labels {
            let head = u64::from(point(format!("{id}-{label}").as_bytes()));
            points.extend([1, 16, 256, 4096].map(|factor| (head * factor, id)));
        }
    }
    points.sort();
    points.dedup_by_key(|(point, _)| *point);
    points
}

/// The place of the first of these points past a key's; past them all, the first place.
fn first_past(points: &[(u64, &String)], key: u32) -> usize {
    let place = points.iter().position(|(point, _)| *point > key.into());
    place.unwrap_or(0)
}

#[test]
fn an_empty_ring_owns_nothing() {
    let alone = ring(&["a:1"]);
    for empty in [
        HashRing::new(),
        alone.without(&"a:1".into()),
        alone.updated([("a:1".into(), 0)], &[]),
    ] {
        assert_eq!(empty.owner(b"a"), None);
        assert_eq!(empty.preference_list(b"a").count(), 0);
        assert!(empty.shares().iter().all(|(_, share)| *share == 0.0));
        assert_eq!(empty.arcs(), 1);
    }
}

#[test]
fn a_key_belongs_to_the_node_of_the_first_point_past_its_own() {
    for ring in [numbered(1), numbered(2), numbered(50), tied(), weighted()] {
        let points = all_points(&ring);
        let near = points
            .iter()
            .map_while(|(point, _)| u32::try_from(*point).ok());
        let near = near.flat_map(|near| [near.saturating_sub(1), near, near.saturating_add(1)]);
        for key in near.chain([0, u32::MAX]) {
            let owner = points[first_past(&points, key)].1;
            assert_eq!(ring.owner_at(key), Some(owner), "{key} of {}", ring.len());
        }
    }
}

#[test]
fn a_preference_list_has_the_nodes_in_the_order_of_all_points() {
    for ring in [numbered(1), numbered(7), numbered(100), tied(), weighted()] {
        let points = all_points(&ring);
        for key in (0..u32::MAX)
            .step_by(100_000_007)
            .chain([TIE - 1, u32::MAX])
        {
            let (behind, ahead) = points.split_at(first_past(&points, key));
            let mut order: Vec<&String> = Vec::new();
            for (_, node) in ahead.iter().chain(behind) {
                if !order.contains(node) {
                    order.push(node);
                }
            }
            let list: Vec<&String> = ring.preference_list_at(key).collect();
            assert_eq!(list, order, "{key} of {}", ring.len());
        }
    }
}

#[test]
fn a_shared_point_belongs_to_the_smaller_node_until_it_leaves() {
    let owner = |ring: HashRing<String>| ring.owner_at(TIE - 1).cloned().unwrap();
    assert_eq!(owner(tied()), "node313");
    assert_eq!(owner(tied().without(&"node313".into())), "node4782");
    assert_eq!(owner(tied().without(&"node4782".into())), "node313");
}

#[test]
fn arcs_start_where_their_numbers_change() {
    let ring = ring(&["a:1", "b:1", "c:1"]);
    let starts: Vec<u32> = ring.arc_starts(5_000_000..=u32::MAX).collect();
    assert!(starts.is_sorted());
    for (number, start) in (ring.arc_at(5_000_000)..).zip(&starts) {
        assert_eq!(
            [ring.arc_at(start - 1), ring.arc_at(*start)],
            [number, number + 1]
        );
    }
    assert_eq!(ring.arc_at(u32::MAX) - ring.arc_at(5_000_000), starts.len());
    assert_eq!(ring.arcs(), ring.arc_at(u32::MAX) + 1);
    assert_eq!(
        ring.arc_starts(starts[0]..=starts[1]).collect::<Vec<u32>>(),
        [starts[1]]
    );
}

#[test]
fn a_ring_does_not_depend_on_the_order_of_its_changes() {
    let at_once =
        HashRing::weighted(["a:1", "b:1", "c:1", "d:1"].map(|name| (name.to_string(), 2)));
    let one_by_one = ring(&["d:1", "x:1", "b:1"])
        .with("c:1".into())
        .without(&"x:1".into())
        .with("a:1".into())
        .with("a:1".into());
    let added = [("a:1", 1), ("c:1", 1), ("b:1", 7), ("b:1", 1)];
    let with_three = ring(&["b:1", "d:1", "x:1"]).updated(
        added.map(|(name, weight)| (name.into(), weight)),
        &["x:1".into()],
    );
    for other in [one_by_one, with_three] {
        assert!(at_once.nodes().eq(other.nodes()));
        assert_eq!(at_once.entries, other.entries);
    }
}

#[test]
fn a_key_keeps_its_owner_unless_the_new_node_takes_it() {
    let old = ring(&["a:1", "b:1", "c:1"]);
    let new = old.with("d:1".into());
    assert!(new.contains(&"d:1".into()) && !old.contains(&"d:1".into()));
    for key in (0..1000u32).map(u32::to_be_bytes) {
        let (before, after) = (old.owner(&key), new.owner(&key));
        assert!(before == after || after.is_some_and(|owner| owner == "d:1"));
    }
}

#[test]
fn shares_are_what_lookups_find_and_add_up_to_one() {
    for ring in [weighted(), tied()] {
        let shares = ring.shares();
        assert!((shares.iter().map(|(_, share)| share).sum::<f64>() - 1.0).abs() < 1e-9);
        let keys = 20_000u32;
        for (node, share) in shares {
            let owned = (0..keys).filter(|key| ring.owner(&key.to_be_bytes()) == Some(node));
            let found = owned.count() as f64 / f64::from(keys);
            assert!((found - share).abs() < 0.02, "{node}: {found}, not {share}");
        }
    }
}

#[test]
fn the_share_that_moves_is_what_lookups_find() {
    let rings = [
        numbered(9),
        numbered(10),
        weighted(),
        tied(),
        HashRing::new(),
    ];
    let keys = 20_000u32;
    for (one, other) in rings
        .iter()
        .flat_map(|one| rings.iter().map(move |other| (one, other)))
    {
        let has_moved = |key: &u32| {
            let key = key.to_be_bytes();
            one.owner(&key) != other.owner(&key)
        };
        let found = (0..keys).filter(has_moved).count() as f64 / f64::from(keys);
        let (moved, back) = (one.moved(other), other.moved(one));
        assert!(
            (found - moved).abs() < 0.02 && moved == back,
            "{found}, not {moved}"
        );
    }
    assert_eq!(rings[0].moved(&rings[0]), 0.0);
    assert_eq!(rings[0].moved(&rings[4]), 1.0);
    assert!((rings[0].moved(&rings[1]) - 0.1).abs() < 0.05);
}

#[test]
fn a_digest_is_its_own_point_in_either_case() {
    assert_eq!(point(b"0123456789abcdef0123456789abcdef"), 0x0123_4567);
    assert_eq!(point(b"ABCDEF0123456789abcdef0123456789"), 0xabcd_ef01);
    assert_ne!(point(b"0123456789abcdef0123456789abcdeg"), 0x0123_4567);
}
