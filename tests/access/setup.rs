//! Tests that a node refuses or reports the setups that protect less than they seem to.

use std::fs;
use std::net::TcpStream;
use std::time::SystemTime;

use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use thrifty_p2p::locator::{LocatorSyncClient, TLocatorSyncClient};

use crate::changes::assert_closed;
use crate::common::authority::Role;
use crate::common::certificates::{DAY, with};
use crate::common::stores::redis_port;
use crate::common::{NodeProcess, ended, run};
use crate::resp::Resp;
use crate::site::{Site, password};

#[track_caller]
fn assert_refused(options: &[&str], why: &str) {
    let mut node = NodeProcess::spawn(
        "storeserver",
        &[
            &["--bootstrap", "-p", "0", "--advertise=127.0.0.1"],
            options,
        ]
        .concat(),
    );
    assert_eq!(node.wait().code(), Some(2));
    assert!(node.says(why));
}

#[test]
fn a_node_does_not_start_with_options_that_leave_a_way_around_the_users() {
    let site = Site::new("shop");
    let (users, tls) = (&*site.users, site.certificates.options("node"));
    assert_refused(
        &["--users", users, "--bind=0.0.0.0"],
        "cannot protect the Thrift port",
    );
    assert_refused(
        &["--users", users, "--http=0.0.0.0:0"],
        "cannot protect the HTTP port",
    );
    assert_refused(
        &[
            "--users",
            users,
            "--redis=0",
            "--redis-password-file",
            users,
        ],
        "cannot be combined",
    );
    assert_refused(
        &[
            "--users",
            users,
            "--redis=0",
            "--redis-client-certs=optional",
        ],
        "needs TLS",
    );
    assert_refused(
        &with(&["--redis=0", "--redis-client-certs=optional"], &tls),
        "either --users or",
    );
    assert_refused(&["--users", "/dev/null"], "it is empty");
    assert_eq!(ended(&run("storeserver", &["--hash-password"])).0, Some(2));
}

#[test]
fn without_tls_the_users_restrict_the_redis_port_and_the_node_says_so() {
    let site = Site::new(&format!("shop read=a {}", password("secret")));
    let node = NodeProcess::start(
        "storeserver",
        &[
            "--bootstrap",
            "--bind=127.0.0.1",
            "--redis=0",
            "--users",
            &site.users,
        ],
    );
    node.wait_for("--users restricts only Redis clients");
    let mut client = Resp::new(TcpStream::connect(("127.0.0.1", redis_port(&node))).unwrap());
    assert!(client.call("get a").starts_with("-NOAUTH"));
    assert_eq!(
        client.pipeline(&["auth shop secret", "get a"]),
        ["+OK", "$-1"]
    );
    assert!(client.call("get b").starts_with("-NOPERM"));
}

#[test]
fn a_certificate_without_a_key_usage_is_a_nodes_only_while_there_are_no_users() {
    let site = Site::new("bare read=a");
    let named = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };
    let ca_key =
        KeyPair::from_pem(&fs::read_to_string(site.certificates.path("ca.key")).unwrap()).unwrap();
    let key = KeyPair::generate().unwrap();
    let certificate = named("bare")
        .signed_by(&key, &Issuer::new(named("thrifty-p2p network CA"), ca_key))
        .unwrap();
    fs::write(site.certificates.path("bare.key"), key.serialize_pem()).unwrap();
    fs::write(site.certificates.path("bare.pem"), certificate.pem()).unwrap();

    let probe = |node: &NodeProcess| {
        site.dialer("bare")
            .call(LocatorSyncClient::new, &node.location, |node| {
                node.health_probe(vec![])
            })
    };
    probe(&site.start_with(&["--bootstrap"])).unwrap();
    let node = site.start();
    assert!(probe(&node).unwrap_err().is_denied());
    let (status, log) = ended(&run(
        "storeserver",
        &with(
            &["-p", "0", "-h", node.at()],
            &site.certificates.options("bare"),
        ),
    ));
    assert!(
        status == Some(3) && log.contains("lacks a node's certificate"),
        "{log}"
    );
    assert_refused(
        &with(
            &["--users", &site.users],
            &site.certificates.options("bare"),
        ),
        "no extended key usage",
    );
}

#[test]
fn a_users_name_or_a_list_of_nodes_restricts_a_certificate_for_servers() {
    let site = Site::new("shop read=a");
    let node = site.start();
    let [mut shop, mut unlisted] = ["shop", "unlisted"].map(|name| {
        site.certificates
            .authority
            .issue(name, Role::Node, SystemTime::now() + 30 * DAY)
            .unwrap();
        site.redis(&node, Some(name))
    });
    assert!(shop.call("flushall").starts_with("-NOPERM"));
    assert_eq!(unlisted.call("flushall"), "+OK");
    site.change(&node, "# no users");
    assert_closed(shop);
    assert_eq!(site.run(&node, "shop", "storeget a").0, Some(7));
    assert!(site.status(&node).table().contains("names no nodes"));

    site.change(&node, "node node");
    assert!(site.status(&node).access_warnings().is_empty());
    assert_closed(unlisted);
    assert_eq!(site.run(&node, "unlisted", "storeget a").0, Some(7));
}

#[test]
fn a_location_node_has_users_too() {
    let site = Site::new("worker\nops admin");
    let mut node = NodeProcess::start(
        "location",
        &with(
            &["--bootstrap", "--users", &site.users],
            &site.certificates.options("node"),
        ),
    );
    let leave = format!("locationstatus --leave {}", node.at());
    for (user, line, status) in [
        ("stranger", "locationstatus", 7),
        ("worker", "locationstatus", 0),
        ("worker", &leave, 7),
        ("ops", &leave, 0),
    ] {
        assert_eq!(
            site.run(&node, user, line).0,
            Some(status),
            "{line} by {user}"
        );
    }
    assert!(node.wait().success());
}
