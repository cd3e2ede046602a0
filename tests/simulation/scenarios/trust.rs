//! Tests which hosts a node without TLS accepts.

use std::sync::{Arc, OnceLock};

use thrifty_p2p::client::RingClient;
use thrifty_p2p::locator::{TBaseSyncClient, TLocatorSyncClient};

use crate::cluster::{Cluster, call, client, location, stats};
use crate::kernel::{self, Host, Link, address_of, eventually, ms, sleep};
use crate::run::simulate;
use crate::story::has_logged;

/// A host on which no node runs.
const OTHER: Host = 9;

/// Returns a cluster without nodes, whose nodes trust only what their own options say.
fn closed(options: &str) -> Cluster {
    let mut cluster = Cluster::new(options);
    cluster.trusts_all = false;
    cluster
}

fn trust(hosts: &[Host]) -> String {
    let options = hosts
        .iter()
        .map(|host| format!(" --trust {}", address_of(*host)));
    options.collect()
}

fn peers(hosts: &[Host]) -> String {
    let names = Vec::from_iter(hosts.iter().map(|host| location(*host).to_string()));
    format!(" -h {}", names.join(","))
}

/// Returns true if the node on the host `node` accepts a call from the host `from`.
fn accepts(node: Host, from: Host) -> bool {
    let answer = Arc::new(OnceLock::new());
    let slot = answer.clone();
    kernel::start(from, move || {
        slot.set(call(node, |node| node.ping())).unwrap()
    });
    assert!(eventually(ms(5_000), || answer.get().is_some()));
    match answer.get().unwrap() {
        Ok(()) => true,
        Err(e) => {
            let advice = format!("--trust {}", address_of(from));
            assert!(e.is_untrusted() && e.to_string().contains(&advice), "{e}");
            false
        }
    }
}

#[test]
fn nodes_with_one_list_of_peers_accept_each_other_and_nobody_else() {
    simulate(2, || {
        let mut cluster = closed(&(peers(&[1, 2, 3]) + &trust(&[kernel::host()])));
        (1..=3).for_each(|host| cluster.start_with(host, ""));
        cluster.settle();
        assert!((1..=3).all(|node| !accepts(node, OTHER)));
        assert!(has_logged(
            1,
            &format!("does not trust {}", address_of(OTHER))
        ));

        cluster.start_with(4, "");
        assert_eq!(cluster.wait_for_end(4), 7);
        assert!(has_logged(4, &format!("--trust {}", address_of(4))));
        cluster.settle_among(&[1, 2, 3]);
    });
}

#[test]
fn a_node_that_one_member_has_let_in_is_accepted_by_all_until_it_is_declared_gone() {
    simulate(2, || {
        let (mut cluster, own) = (closed(""), trust(&[kernel::host()]));
        cluster.start_with(1, &format!("--bootstrap {own} {}", trust(&[2, 3, 4])));
        (2..=4).for_each(|host| cluster.start_with(host, &(peers(&[1]) + &own)));
        cluster.settle();
        client(4).put(b"key", b"value").unwrap();
        assert!(accepts(2, 4));
        cluster.kill(4);
        cluster.settle();
        assert!(accepts(2, 4), "it may return");
        cluster.declare_gone(4);
        assert!(!accepts(2, 4));
    });
}

#[test]
fn the_list_of_the_first_node_is_adopted_follows_its_changes_and_outlasts_a_power_cut() {
    simulate(2, || {
        let (mut cluster, always) = (closed("--data"), trust(&[kernel::host(), 2, 3]));
        cluster.start_with(1, &format!("--bootstrap {always} {}", trust(&[OTHER])));
        cluster.start_with(2, &peers(&[1]));
        cluster.start_with(3, &peers(&[2]));
        cluster.settle();
        assert!(accepts(3, OTHER) && !accepts(3, 8));

        cluster.leave(1);
        cluster.start_with(1, &(always + &trust(&[8])));
        cluster.settle();
        assert!((2..=3).all(|node| accepts(node, 8) && !accepts(node, OTHER)));

        (1..=3).for_each(|host| cluster.cut_power(host));
        (2..=3).for_each(|host| cluster.start_with(host, ""));
        cluster.settle();
        assert!((2..=3).all(|node| accepts(node, 8) && !accepts(node, OTHER)));
    });
}

#[test]
fn after_a_full_stop_a_node_accepts_the_voters_and_keeps_a_list_that_it_adopted_without_a_majority()
{
    simulate(2, || {
        let (mut cluster, own) = (closed("--data"), trust(&[kernel::host()]));
        cluster.start_with(1, &format!("--bootstrap {own} {}", trust(&[2, 3, OTHER])));
        (2..=3).for_each(|host| cluster.start_with(host, &peers(&[1])));
        cluster.settle();
        client(1).put(b"key", b"value").unwrap();
        (1..=3).rev().for_each(|host| cluster.leave(host));

        cluster.start_with(1, &own);
        cluster.start_with(3, &peers(&[1]));
        assert!(eventually(ms(10_000), || stats(3).is_some()
            && has_logged(3, "/32, which")
            && !accepts(3, OTHER)));
        sleep(ms(2_000));
        [1, 3].into_iter().for_each(|host| cluster.cut_power(host));
        cluster.start_with(3, "");
        sleep(ms(2_000));
        assert!(!accepts(3, OTHER));

        cluster.start_with(1, &own);
        cluster.start_with(2, &peers(&[1]));
        cluster.settle();
    });
}

#[test]
fn a_node_that_refuses_its_former_cluster_starts_no_second_one() {
    simulate(2, || {
        let (mut cluster, own) = (closed(""), trust(&[kernel::host()]));
        cluster.start_with(1, &format!("--bootstrap {own} {}", trust(&[2, 3])));
        (2..=3).for_each(|host| cluster.start_with(host, &peers(&[1])));
        cluster.settle();
        cluster.leave(1);
        cluster.start_with(1, &own);
        assert_eq!(cluster.wait_for_end(1), 2);
        assert!(has_logged(1, "has called and was refused"));
        cluster.start_with(1, &(own + &peers(&[2])));
        cluster.settle();
    });
}

#[test]
fn a_peer_is_accepted_at_the_address_that_its_name_has_now() {
    simulate(2, || {
        let mut cluster = closed(&trust(&[kernel::host()]));
        kernel::set_name("first", 1);
        kernel::set_name("second", 2);
        (1..=2).for_each(|host| cluster.start_with(host, "-h first,second"));
        cluster.settle();
        cluster.leave(2);
        assert!(!accepts(1, 3));
        kernel::move_name("second", 3);
        cluster.start_with(3, "-h first,second");
        cluster.settle();
    });
}

#[test]
fn the_former_address_of_a_peer_that_is_no_member_is_refused() {
    simulate(1, || {
        let mut cluster = closed(&trust(&[kernel::host()]));
        kernel::set_name("other", OTHER);
        cluster.start_with(1, &(peers(&[1]) + ",other"));
        sleep(ms(1_000));
        assert!(accepts(1, OTHER));
        kernel::move_name("other", 8);
        sleep(ms(10_000));
        assert!(!accepts(1, OTHER) && accepts(1, 8));
    });
}

#[test]
fn a_client_of_one_node_gets_no_tunnel_and_is_served_through_that_node() {
    simulate(2, || {
        let mut cluster = closed("");
        cluster.start_with(
            1,
            &format!("--bootstrap {}", trust(&[kernel::host(), 2, 3])),
        );
        (2..=3).for_each(|host| cluster.start_with(host, &(peers(&[1]) + &trust(&[8]))));
        let members = || call(1, |node| node.get_all()).map_or(0, |all| all.len());
        assert!(eventually(ms(30_000), || members() == 3));
        assert!(!accepts(2, kernel::host()));
        assert!(!call(1, |node| node.tunnel((&location(2)).into())).unwrap());

        // The members themselves still get around a cut link.
        cluster.spoil(&[2], &[3], Link::Drops);
        cluster.spoil(&[3], &[2], Link::Drops);
        sleep(ms(10_000));
        let ring = RingClient::connect(&location(1)).unwrap();
        for key in 0..20 {
            ring.put(&[key], b"value").unwrap();
        }
        assert_eq!(ring.count(b"").unwrap(), 20);
    });
}
