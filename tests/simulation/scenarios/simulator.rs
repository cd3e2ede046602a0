//! Tests the simulator itself: runs are repeatable, faults have their intended effect, and the judge finds violations.

use std::time::Duration;

use thrifty_p2p::locator::TBaseSyncClient;

use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;

use crate::cluster::{Cluster, DATABASE, call, client, location};
use crate::kernel::NetworkFault::{Bandwidth, ClosedPort, LostAddress, NoOutgoing, PacketSize};
use crate::kernel::{self, Firewall, Health, Host, Link, ProcessorFault, ms, now, sleep};
use crate::run::{runs, simulate};
use crate::story::has_logged;
use crate::workload::Workload;

/// The host on which the scenario itself runs.
const CALLER: Host = 0;
/// The host of a cluster's only node.
const NODE: Host = 1;

#[test]
fn a_seed_gives_the_same_run_every_time_and_another_seed_another() {
    long_test!();
    let scenario = |seed: u64| {
        let mut cluster = Cluster::of(3, ["--data", DATABASE][seed as usize % 2]);
        let workload = Workload::start(&cluster, Duration::ZERO);
        workload.rush();
        cluster.cut_power(2);
        sleep(ms(3_000));
        cluster.start(2);
        cluster.start(4);
        cluster.settle();
        cluster.interrupt(1);
        workload.finish(&cluster);
    };
    let (first, second) = (runs(0..2, scenario), runs(0..2, scenario));
    for (first, second) in first.iter().zip(&second) {
        assert!(!first.is_broken, "{}", first.story);
        assert_eq!(first.story, second.story);
    }
    assert_ne!(first[0].last_line(), first[1].last_line());
}

#[test]
fn the_judge_finds_the_writes_that_lying_disks_lose() {
    let runs = runs(0..1, |_| {
        let mut cluster = Cluster::of(1, "--data");
        cluster.set_disk(1, Health::Lying);
        let workload = Workload::start(&cluster, Duration::ZERO);
        (0..10).for_each(|_| cluster.cut_power(1));
        cluster.start(1);
        workload.finish(&cluster);
    });
    assert!(
        runs[0].last_line().contains("not linearizable"),
        "{}",
        runs[0].story
    );
}

#[test]
fn the_judge_finds_the_old_values_of_a_split_in_which_both_sides_go_on() {
    long_test!();
    let runs = runs(0..1, |_| {
        let cluster = Cluster::of(4, "");
        let workload = Workload::start(&cluster, Duration::ZERO);
        cluster.split(&[1, 2], Link::Rejects);
        sleep(ms(9_000));
        // Each side is told that the other one is gone.
        for (host, gone) in [(1, 3), (1, 4), (3, 1), (3, 2)] {
            StoreStatus::declare_gone(&Dialer::default(), &location(host), &location(gone))
                .unwrap();
        }
        for _ in 0..8 {
            sleep(ms(1_000));
            workload.rush();
        }
        cluster.heal();
        workload.finish(&cluster);
    });
    let says = |part| runs[0].last_line().contains(part);
    assert!(
        says("not linearizable") || says("two deletions"),
        "{}",
        runs[0].story
    );
}

#[test]
fn a_node_waits_for_the_name_of_its_peer() {
    simulate(2, || {
        let mut cluster = Cluster::of(1, "");
        cluster.start_with(2, "-h first");
        sleep(ms(2_000));
        kernel::set_name("first", 1);
        cluster.settle();
        assert!(cluster.running() == [1, 2] && !has_logged(2, "Initiating"));
    });
}

/// Returns how long a successful write of `size` bytes takes.
fn time_of_write(size: usize) -> Duration {
    let began = now();
    client(NODE).put(b"key", &vec![0; size]).unwrap();
    now() - began
}

#[test]
fn an_interface_blocks_connections_by_the_side_that_opened_them() {
    simulate(1, || {
        let _cluster = Cluster::of(1, "");
        // Each case ends with whether an established connection works, and whether a new connection works.
        let mut cases = vec![
            (NODE, LostAddress, false, false),
            (CALLER, LostAddress, false, true),
        ];
        for firewall in [Firewall::Drops, Firewall::Rejects] {
            cases.extend([
                (NODE, ClosedPort(firewall), false, false),
                (CALLER, ClosedPort(firewall), true, true),
                (NODE, NoOutgoing(firewall), true, true),
                (CALLER, NoOutgoing(firewall), false, false),
            ]);
        }
        for (host, fault, old_works, new_works) in cases {
            let old = call(NODE, |node| {
                node.ping().expect("the interfaces are sound");
                kernel::set_interface(host, Some(fault));
                node.ping()
            });
            let new = call(NODE, |node| node.ping());
            assert_eq!(
                (old.is_ok(), new.is_ok()),
                (old_works, new_works),
                "{fault:?} at .{host}"
            );
            kernel::set_interface(host, None);
        }
    });
}

#[test]
fn a_firewall_that_rejects_fails_a_call_at_once_and_one_that_drops_lets_it_time_out() {
    simulate(1, || {
        let _cluster = Cluster::of(1, "");
        let [rejected, dropped] = [Firewall::Rejects, Firewall::Drops].map(|firewall| {
            kernel::set_interface(NODE, Some(ClosedPort(firewall)));
            let began = now();
            call(NODE, |node| node.ping()).unwrap_err();
            now() - began
        });
        assert!(
            rejected < ms(200) && dropped >= ms(1_000),
            "{rejected:?} and {dropped:?}"
        );
    });
}

#[test]
fn a_limit_on_the_packet_size_loses_only_large_messages() {
    simulate(1, || {
        let _cluster = Cluster::of(1, "");
        kernel::set_interface(NODE, Some(PacketSize(1_400)));
        assert!(time_of_write(1_000) < ms(300));
        client(NODE).put(b"key", &[0; 2_000]).unwrap_err();
    });
}

#[test]
fn a_limit_on_the_bandwidth_delays_a_message_by_its_size() {
    simulate(1, || {
        let _cluster = Cluster::of(1, "");
        kernel::set_interface(NODE, Some(Bandwidth(10_000)));
        assert!(time_of_write(10) < ms(300));
        assert!((ms(1_000)..ms(1_300)).contains(&time_of_write(10_000)));
    });
}

#[test]
fn a_slow_disk_delays_a_write() {
    simulate(1, || {
        let cluster = Cluster::of(1, "--data");
        assert!(time_of_write(10) < ms(300));
        cluster.set_disk(NODE, Health::Slow(ms(500)));
        assert!(time_of_write(10) >= ms(500));
    });
}

#[test]
fn a_faulty_processor_delays_a_write_until_it_is_repaired() {
    simulate(1, || {
        let _cluster = Cluster::of(1, "");
        kernel::set_processor(NODE, Some(ProcessorFault::Starved(ms(1_000), ms(300))));
        assert!((ms(1_000)..ms(1_300)).contains(&time_of_write(10)));
        kernel::set_processor(NODE, Some(ProcessorFault::Slow(ms(50))));
        assert!(time_of_write(10) >= ms(100));
        kernel::set_processor(NODE, None);
        sleep(ms(3_000));
        assert!(time_of_write(10) < ms(100));
    });
}
