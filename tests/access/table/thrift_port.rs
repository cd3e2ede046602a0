//! Tests who may call each method of the Thrift port.

use thrifty_p2p::diststore::StoreSyncClient;
use thrifty_p2p::locator::TBaseSyncClient;

use super::thrift_calls::Calls;
use super::{
    ANY_USER, ANYONE, MONITORS, NODES, READERS, Table, WRITERS, assert_covers, callers, may,
    name_of, rows, site_with_users,
};
use crate::common::{SOON, eventually};
use crate::methods::METHODS;
use crate::site::Site;

/// [`Calls`] has the arguments and the expected result of each request.
#[rustfmt::skip]
const THRIFT: Table = &[
    (ANYONE, "ping, service_type, service_types"),
    (ANY_USER, "get_all, get_node, members, events, network_time, topology, stats, ping_req, trust_list"),
    (READERS, "get, fetch, fetch_many, list_keys, scan, scan_sorted, wait_for_change, wait_for_prefix, held_copy"),
    (WRITERS, "put, write, unset, write_if, unset_if, increment, touch, write_keeping_ttl, write_many, update_many"),
    (WRITERS, "write_as_primary, update_as_primary, wait_for_lock"),
    (READERS, "fetch_atomically, fetch_link, read_piece, scan of one node, list_pairs"),
    (WRITERS, "write_atomically, write_piece, write_link"),
    ("owner backup", "fetch_atomically with another key"),
    ("owner", "write_atomically that compares another key, write_atomically with another key"),
    ("backup", "take_snapshot, list_pairs of all databases"),
    ("owner backup", "list_keys of all keys, scan_sorted of all keys, fetch_many with another key"),
    ("owner", "write_many with another key"),
    ("backup", "scan of all keys, scan of all keys of one node, list_keys of the databases 1 and 10 to 15"),
    ("neighbor backup", "fetch in database 1, list_keys in database 1"),
    (MONITORS, "stats with counts"),
    ("admin", "debug, die, retire, check_admin, declare_gone, forget_directories"),
    (NODES, "join, add, remove, exchange, tunnel, health_probe, health_examine, health_verdict, ping_req to others"),
    (NODES, "replicate, mark_committed, recall_writes, fetch_as_owner, wait_as_owner, wait_for_commits"),
    (NODES, "report, rebalance_status, pull, pull_writes, count_keys, scan_from, take_turn, end_turn, deliver"),
    (NODES, "finish_writes, clear_tombstones, vet, evict, idle_times, wait_until_finished"),
    (NODES, "take_turns, end_turns, open_link, ask, claim_address, update_many with a step"),
    (NODES, "read_chunk, update_many with a link"),
];

/// The requests that only the default engine takes, or whose results the table knows only for it.
const NOT_ON_LOG: &str = "replicate, mark_committed, recall_writes, fetch_as_owner, wait_as_owner, wait_for_commits, \
    rebalance_status, pull, pull_writes, count_keys, scan_from, take_turn, end_turn, deliver, finish_writes, \
    clear_tombstones, vet, evict, idle_times, wait_until_finished, take_turns, end_turns, update_many with a step, \
    read_chunk, update_many with a link, open_link, ask, claim_address";

fn is_on_log() -> bool {
    std::env::var_os("THRIFTY_ONE_LOG").is_some()
}

/// Makes every request, except for those that `may` allows to stop the node.
fn check(site: &Site, calls: &mut Calls<'_>, caller: &str, may: impl Fn(&str) -> bool) {
    let (dialer, node) = (site.dialer(caller), calls.node);
    let mut denials = site.metric(node, "access_denials_total");
    for (request, who) in
        rows(THRIFT).filter(|(request, who)| !["die", "retire"].contains(request) || !may(who))
    {
        if is_on_log() && NOT_ON_LOG.split(", ").any(|it| it == request) {
            continue;
        }
        let method = METHODS
            .iter()
            .find(|method| method.name == name_of(request));
        let is_oneway = method.unwrap().is_oneway;
        calls.prepare(request, may(who));
        let result = dialer.call(StoreSyncClient::new, &node.location, |client| {
            calls.make(client, request)
        });
        let context = format!("{request} by {caller}: {result:?}");
        if may(who) || is_oneway {
            assert!(matches!(result, Ok(true)), "{context}");
        } else {
            assert!(result.is_err_and(|e| e.is_denied()), "{context}");
        }
        if may(who) {
            eventually(&format!("{request} by {caller} takes effect"), SOON, || {
                calls.has_taken_effect(request)
            });
        }
        denials += usize::from(!may(who));
        assert_eq!(
            site.metric(node, "access_denials_total"),
            denials,
            "{context}"
        );
    }
}

#[test]
fn every_request_works_for_the_callers_in_its_row_and_is_denied_to_all_others() {
    long_test!();
    let site = site_with_users();
    assert_covers(THRIFT, METHODS.iter().map(|method| &*method.name));
    let mut nodes = site.start_cluster();
    let mut calls = Calls::new(&site, &nodes);
    for caller in callers() {
        check(&site, &mut calls, caller, |who| may(caller, who));
    }
    site.dialer("admin")
        .call(StoreSyncClient::new, &nodes[1].location, |node| node.die())
        .unwrap();
    assert!(nodes[1].wait().success());
}

#[test]
fn without_users_a_client_may_do_everything_but_act_as_a_node() {
    let site = Site::new("");
    let first = site.start_with(&["--bootstrap"]);
    let nodes = [site.start_with(&["--host", first.at()]), first];
    site.settle(&nodes);
    let mut calls = Calls::new(&site, &nodes);
    check(&site, &mut calls, "client", |who| who != NODES);
    check(&site, &mut calls, "node", |_| true);
    assert!(
        !calls.node.says("exception: access denied"),
        "a denial is logged twice"
    );
}
