//! Tests which values a witness can be asked about.

use super::*;
use crate::protocol::placement::Key;
use crate::protocol::versions::{next_version, writer_of};

fn node(port: u16) -> ProcessId {
    ProcessId::new(format!("127.0.0.1:{port}").parse().unwrap(), 1)
}

/// Moves to a base with these members, in which the first writes and then drops tombstones. Returns its version.
fn go_on(lineage: &mut Lineage, ports: &[u16]) -> i64 {
    let (holder, members) = (
        node(ports[0]),
        BTreeSet::from_iter(ports.iter().copied().map(node)),
    );
    let number = lineage.base_term().map_or(1, |base| base.number + 1);
    let term = TermId {
        number,
        placement: Placement::new(members.clone()).id(),
    };
    let since = 1_000 * number as i64;
    let version = next_version(since, 0, holder.writer_id());
    lineage.rebase(
        Base {
            term,
            members,
            holder,
            replicas: 3,
        },
        |_| false,
    );
    let record = lineage.term(term);
    record.add_writes(&Writes {
        since,
        writers: Some([writer_of(version)].into()),
    });
    (record.forgotten_before, record.cleared_at) = (since + 1, since + 2);
    lineage.fold(term);
    version
}

fn absence(holder: &Lineage, witness: &Lineage, version: i64) -> Absence {
    Testimony::new(holder, witness, i64::MAX)
        .unwrap()
        .absence_of(Key::new(b"key"), version)
}

#[test]
fn two_sides_tell_old_values_from_new_ones_however_often_one_side_has_changed() {
    let mut near = Lineage::default();
    let shared = Vec::from_iter((0..MAX_TERMS).map(|_| go_on(&mut near, &[1, 2, 3])));
    let mut far = near.clone();
    near.absentees.silent.insert(node(3), MAX_TERMS as u64);
    let (of_near, of_far) = (go_on(&mut near, &[1, 2]), go_on(&mut far, &[3]));
    for _ in 0..3 * MAX_TERMS {
        go_on(&mut near, &[1, 2]);
    }
    assert!(near.terms.len() < MAX_TERMS + 5);
    far.hear(&near);
    near.hear(&far);
    for version in shared {
        assert_eq!(absence(&far, &near, version), Absence::Deleted);
        assert_eq!(absence(&near, &far, version), Absence::Deleted);
    }
    assert_eq!(absence(&far, &near, of_far), Absence::Unseen);
    assert_eq!(absence(&near, &far, of_near), Absence::Unseen);
}

#[test]
fn hearing_of_a_term_is_not_seeing_its_writes() {
    let mut near = Lineage::default();
    go_on(&mut near, &[1, 2]);
    let mut far = near.clone();
    let version = go_on(&mut far, &[2]);
    near.hear(&far);
    go_on(&mut near, &[1]);
    far.hear(&near);
    assert_eq!(absence(&far, &near, version), Absence::Unseen);
    near.merge(&far);
    assert_eq!(absence(&far, &near, version), Absence::Deleted);
}

#[test]
fn an_old_copy_does_not_vouch_for_its_base() {
    let mut real = Lineage::default();
    let version = go_on(&mut real, &[1, 2]);
    let mut copy = real.clone();
    go_on(&mut copy, &[2]);
    assert_eq!(absence(&real, &copy, version), Absence::Deleted);
    real.term(real.base_term().unwrap()).forgotten_before += 500;
    assert_eq!(absence(&real, &copy, version), Absence::Unseen);
}

#[test]
fn a_term_that_was_only_heard_of_stays_shared_although_one_side_hears_of_it_again() {
    let (mut stranger, mut near) = (Lineage::default(), Lineage::default());
    let version = go_on(&mut stranger, &[9]);
    near.hear(&stranger);
    go_on(&mut near, &[1, 2]);
    let mut far = near.clone();
    near.hear(&stranger);
    go_on(&mut near, &[1]);
    far.hear(&near);
    assert_eq!(absence(&far, &near, version), Absence::Deleted);
}
