//! Tests what happens when the file of users changes.

use std::fs;
use std::io::ErrorKind;

use thrifty_p2p::client::RingClient;
use thrifty_p2p::diststore::{RefusalKind, StoreSyncClient, TStoreSyncClient, Write, WriteId};
use thrifty_p2p::rpc::dialer::Timeouts;

use crate::common::{SOON, eventually};
use crate::resp::Resp;
use crate::site::{Site, Tls, password};

#[track_caller]
pub fn assert_closed(mut client: Resp<Tls>) {
    assert_eq!(
        client.receive().unwrap_err().kind(),
        ErrorKind::UnexpectedEof
    );
}

#[test]
fn only_the_users_who_lose_something_lose_their_connections() {
    let (old, new) = (password("old"), password("new"));
    let site = Site::new(&format!(
        "removed write=*\nnarrowed subscribe=*\nrekeyed {old}\nwidened read=a {old}"
    ));
    let node = site.start();
    let [mut removed, mut narrowed, mut rekeyed, mut widened] =
        [Some("removed"), Some("narrowed"), None, Some("removed")]
            .map(|name| site.redis(&node, name));
    assert_eq!(removed.pipeline(&["multi", "set a 1"]), ["+OK", "+QUEUED"]);
    assert_eq!(
        narrowed.pipeline(&["hello 3", "subscribe b"])[1],
        ">[\"subscribe, \"b, :1]"
    );
    assert!(
        narrowed
            .call("auth widened old")
            .contains("cannot change its user")
    );
    assert_eq!(rekeyed.call("auth rekeyed old"), "+OK");
    assert_eq!(widened.call("auth widened old"), "+OK");
    let mut thrift = site
        .dialer("removed")
        .connect(Timeouts::default(), StoreSyncClient::new, &node.location)
        .unwrap();
    thrift.fetch("a".into()).unwrap();
    let ring = RingClient::of(site.dialer("removed"), &node.location).unwrap();
    ring.put(b"a", b"1").unwrap();

    site.change(
        &node,
        &format!("narrowed subscribe=a*\nrekeyed {new}\nwidened write=a {old} {new}"),
    );
    [removed, narrowed, rekeyed]
        .into_iter()
        .for_each(assert_closed);
    assert!(matches!(
        thrift.fetch("a".into()),
        Err(thrift::Error::Transport(_))
    ));
    assert_eq!(
        widened.pipeline(&["incr a", "auth widened new", "auth widened old"]),
        [":2", "+OK", "+OK"]
    );
    assert!(widened.call("auth rekeyed old").starts_with("-WRONGPASS"));
    assert!(ring.get(b"a").unwrap_err().is_denied());
    assert!(ring.put(b"a", b"3").unwrap_err().is_denied());

    site.change(&node, "removed read=a");
    assert_eq!(ring.get(b"a").unwrap().unwrap(), b"2");
}

#[test]
fn removing_a_password_closes_only_the_connections_that_use_it() {
    let (old, new) = (password("old"), password("new"));
    let site = Site::new(&format!("shop {old} {new}"));
    let node = site.start();
    let [with_old, with_new] = ["old", "new"].map(|word| {
        let mut client = site.redis(&node, None);
        assert_eq!(client.call(&format!("auth shop {word}")), "+OK");
        client
    });
    let mut kept = [with_new, site.redis(&node, Some("shop"))];
    assert_eq!(kept[1].call("ping"), "+PONG");
    // A script that writes the whole file again gives the same password another salt.
    for (hash, key) in [(new, "a"), (password("new"), "b")] {
        site.change(&node, &format!("shop read=a read={key} {hash}"));
        for client in &mut kept {
            assert_eq!(client.call(&format!("get {key}")), "$-1");
        }
    }
    assert_closed(with_old);
}

#[test]
fn a_retry_after_a_revocation_does_not_claim_that_its_write_had_no_effect() {
    let site = Site::new("shop write=*");
    let node = site.start();
    let connect = || {
        site.dialer("shop")
            .connect(Timeouts::default(), StoreSyncClient::new, &node.location)
            .unwrap()
    };
    let generation = connect().topology().unwrap().members.unwrap()[0]
        .generation
        .unwrap();
    let now = connect()
        .write_as_primary(vec![], generation)
        .unwrap()
        .clock
        .unwrap();
    let write = Write::new(
        b"a".to_vec(),
        b"1".to_vec(),
        WriteId::new(1, 1, None),
        false,
        now + 60_000,
        now,
        None,
        None,
    );
    let attempt = || {
        connect()
            .write_as_primary(vec![write.clone()], generation)
            .unwrap()
            .results
            .unwrap()[0]
            .refusal_kind
    };
    assert_eq!(attempt(), None);
    site.change(&node, "shop read=*");
    assert_eq!(attempt(), Some(RefusalKind::OUTCOME_UNKNOWN));
}

#[test]
fn a_broken_file_leaves_the_users_in_force_and_is_reported() {
    let site = Site::new("shop read=a\nnode node");
    let node = site.start();
    let mut shop = site.redis(&node, Some("shop"));
    for (contents, why) in [
        (Some("shop write=a\nblog raed=b"), "line 2, word 2"),
        (Some(""), "it is empty"),
        (None, "No such file"),
    ] {
        match contents {
            Some(contents) => fs::write(&site.users, contents).unwrap(),
            None => fs::remove_file(&site.users).unwrap(),
        }
        node.wait_for(why);
        eventually("the status has the reason", SOON, || {
            site.status(&node).table().contains(why)
        });
        assert_eq!(site.metric(&node, "users_reload_failing"), 1);
        assert_eq!(shop.call("get a"), "$-1");
        assert!(shop.call("set a 1").starts_with("-NOPERM"));
    }
    fs::write(&site.users, "shop read=a\nnode node").unwrap();
    eventually("the warning ends", SOON, || {
        site.status(&node).access_warnings().is_empty()
    });
}

#[test]
fn the_status_names_the_nodes_with_another_file_or_none() {
    let (site, other) = (
        Site::new("shop read=a\nnode node"),
        Site::new("shop read=b\nnode node"),
    );
    let first = site.start();
    let second = site.start_with(&["-h", first.at(), "--users", &other.users]);
    let third = site.start_with(&["-h", first.at()]);
    let nodes = [first, second, third];
    site.settle(&nodes);
    let [open, different] = site.status(&nodes[0]).access_warnings().try_into().unwrap();
    assert!(
        open.contains(&format!("all keys at {};", nodes[2].at())),
        "{open}"
    );
    assert!(
        different.contains("different files") && different.contains(nodes[1].at()),
        "{different}"
    );
    let metrics = site.get(&nodes[1], Some("node"), "/metrics");
    let (_, digest) = metrics.split_once("thrifty_users_info{digest=\"").unwrap();
    assert!(different.contains(&format!("{} at {}", &digest[..12], nodes[1].at())));
    other.change(&nodes[1], "shop read=a\nnode node");
    assert_eq!(site.status(&nodes[0]).access_warnings(), [open]);
}
