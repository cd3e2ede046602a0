//! Tests that the resident memory of a node follows its counted bytes, also through a restart.

use std::ops::Range;
use std::thread;

use crate::common::load::machine;
use crate::common::stores::stats;
use crate::common::{NodeProcess, SOON, eventually, peak_kilobytes, resident_kilobytes};
use crate::durable::Durable;
use thrifty_p2p::client::StoreClient;

const MIB: usize = 1 << 20;

/// Stores a value of `len` bytes under each numbered key, or deletes the key if `len` is 0. Several connections
/// share the work, because glibc gives each of their threads a heap of its own.
fn write(node: &NodeProcess, numbers: impl IntoIterator<Item = usize>, len: usize) {
    let (numbers, value) = (Vec::from_iter(numbers), &vec![7; len]);
    thread::scope(|scope| {
        for share in numbers.chunks(numbers.len().div_ceil(4)) {
            let client = StoreClient::new(node.location.clone());
            scope.spawn(move || {
                for key in share.iter().map(|number| number.to_be_bytes()) {
                    match len {
                        0 => assert!(client.delete(&key).unwrap()),
                        _ => client.put(&key, value).unwrap(),
                    }
                }
            });
        }
    });
}

fn counted(node: &NodeProcess) -> usize {
    stats(&node.location).unwrap().bytes.unwrap() as usize
}

fn resident(node: &NodeProcess) -> usize {
    resident_kilobytes(node) as usize * 1024
}

#[track_caller]
fn assert_peak_is_below(node: &NodeProcess, bound: usize) {
    let (peak, bound) = (peak_kilobytes(node) as usize / 1024, bound / MIB);
    assert!(
        peak < bound,
        "the node took {peak} MiB instead of less than {bound}"
    );
}

#[test]
fn a_node_does_not_grow_while_every_other_value_gives_way_to_larger_ones() {
    long_test!();
    const LIMIT: usize = 64 * MIB;
    let _machine = machine();
    let node = NodeProcess::start_bootstrap("storeserver");
    let (idle, mut live, mut next) = (resident(&node), Vec::new(), 0);
    for len in [8_000, 20_000, 50_000, 120_000, 300_000] {
        let added = next..next + (LIMIT - counted(&node)) / len;
        write(&node, added.clone(), len);
        next = added.end;
        live.extend(added);
        write(&node, live.iter().copied().step_by(2), 0);
        live = live.into_iter().skip(1).step_by(2).collect();
    }
    assert_peak_is_below(&node, idle + LIMIT + LIMIT / 4 + 8 * MIB);
    write(&node, live, 0);
    eventually("the memory goes back", SOON, || {
        resident(&node) < idle + 24 * MIB
    });
}

#[test]
fn the_buffers_for_the_largest_values_go_back_to_the_system() {
    let _machine = machine();
    let node = NodeProcess::start_bootstrap("storeserver");
    let idle = resident(&node);
    for len in [16 * MIB, 12 * MIB, 5 * MIB] {
        write(&node, 0..4, len);
    }
    write(&node, 0..4, 0);
    eventually("the memory goes back", SOON, || {
        resident(&node) < idle + 24 * MIB
    });
}

#[test]
fn a_restart_takes_the_memory_of_one_table_even_if_all_keys_have_been_replaced() {
    long_test!();
    const LEN: usize = 64 << 10;
    const OLD: Range<usize> = 0..2_000;
    const NEW: Range<usize> = 2_000..4_000;
    let _machine = machine();
    let mut stores = Durable::start(3);
    let bound = resident(stores.node(1)) + NEW.len() * LEN + 90 * MIB;
    let check = |stores: &Durable| {
        stores.settle();
        assert_eq!(
            stats(&stores.node(1).location).unwrap().keys,
            Some(NEW.len() as i64)
        );
        assert_peak_is_below(stores.node(1), bound);
    };
    write(stores.node(0), OLD, LEN);
    stores.kill(1);
    stores.settle();
    write(stores.node(0), OLD, 0);
    write(stores.node(0), NEW, LEN);
    stores.spawn(1, &[]);
    check(&stores);
    stores.kill_all();
    (0..3).for_each(|index| stores.spawn(index, &[]));
    check(&stores);
}
