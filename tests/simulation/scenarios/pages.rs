//! Pages of a move or of a listing that were made at a bad moment.

use crate::cluster::client;
use crate::judge::Judge;
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{Trap, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{NO_COPIES, NO_PULLS, Scene, next_call};

#[test]
fn a_last_page_from_before_the_death_of_another_source_does_not_count() {
    simulate(1, || {
        let (scene, [leaves, stays, pulls]) = Scene::of("--replicas 2");
        scene.spoil(&[pulls], &[leaves], NO_PULLS);
        scene.spoil(&[pulls], &[stays], DelaysCalls("pull_writes", ms(900)));
        scene.interrupt(leaves);
        while next_call("pull_writes") != (pulls, stays) {}
        scene.kill(leaves);
        scene.finish();
    });
}

#[test]
fn a_listing_shows_no_write_that_only_one_owner_has() {
    simulate_seeds(2, |seed| {
        let (scene, [dies, next, last]) = Scene::of("");
        scene.spoil(&[dies, next], &[last], NO_COPIES);
        match seed % 2 {
            0 => scene.begin(&[dies], Judge::put),
            _ => scene.begin(&[dies], Judge::delete),
        };
        next_call("replicate");
        sleep(ms(100));
        let replays = Trap::set(next, "stalled writes", "PendingFromPrimary");
        scene.kill(dies);
        scene.settle();
        assert!(scene.judge.list(&client(next)).is_err());
        drop(replays);
        scene.finish();
    });
}
