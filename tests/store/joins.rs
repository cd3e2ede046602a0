//! Tests that nodes join a store of real processes without a failed call or a lost write.
//!
//! `STORE_LONG=1` runs many more rounds, with tighter bounds for stalls.

use crate::common::load::{
    WRITE_STALL, check_large_values, check_stalls, finish, machine, put_large_values, rounds,
    run_for_a_while, start_load,
};
use crate::common::stores::Stores;

#[test]
fn no_call_fails_while_nodes_join_and_leave() {
    long_test!();
    let _machine = machine();
    let mut stores = Stores::start(5, &["--replicas", "3"]);
    put_large_values(&stores);
    let load = start_load(&stores, 4);
    for round in 1..=rounds(2, 20) {
        run_for_a_while(&load);
        let joiner = stores.spawn_joiner();
        stores.admit(joiner);
        run_for_a_while(&load);
        stores.settle();
        check_stalls(&format!("join {round}"), &load, WRITE_STALL, WRITE_STALL);
        let mut leaver = stores.interrupt(round * 7 % 5);
        run_for_a_while(&load);
        assert!(leaver.wait().success());
        leaver.wait_for("done.");
        stores.settle();
        check_stalls(&format!("leave {round}"), &load, WRITE_STALL, WRITE_STALL);
    }
    finish("joins and leaves", load, &stores);
    check_large_values(&stores);
}
