//! Tests that running nodes and clients pick up renewed certificates, and warn before a certificate expires.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::locator::{BaseSyncClient, TBaseSyncClient};
use thrifty_p2p::rpc::dialer::Dialer;

use crate::common::authority::Role;
use crate::common::certificates::{Certificates, DAY, start_bootstrap, with};
use crate::common::http::{http_of, metric};
use crate::common::{NodeProcess, SOON, command_path, ended, eventually, pipe, run, skip};

/// Replaces the nodes' certificate, and returns when the new one expires, in seconds since 1970.
fn renew(certificates: &Certificates, time_left: Duration) -> u64 {
    let until = SystemTime::now() + time_left;
    certificates
        .authority
        .issue_for("node", Role::Node, until - 365 * DAY..until)
        .unwrap();
    until.duration_since(UNIX_EPOCH).unwrap().as_secs()
}

fn answers(node: &NodeProcess, dialer: &Dialer) -> bool {
    dialer
        .call(BaseSyncClient::new, &node.location, |peer| peer.ping())
        .is_ok()
}

/// Returns what `storestatus` prints with these further arguments.
fn status(node: &NodeProcess, certificates: &Certificates, more: &[&str]) -> String {
    let arguments = [&["-h", node.at()], more].concat();
    let output = run(
        "storestatus",
        &with(&arguments, &certificates.options("client")),
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the answer of the node's HTTPS port, or `None` if `openssl` is not installed.
fn https(node: &NodeProcess, certificates: &Certificates, path: &str) -> Option<String> {
    Command::new("openssl").arg("version").output().ok()?;
    let mut client = Command::new("openssl");
    client.args(["s_client", "-quiet", "-connect", &http_of(node)]);
    client.args(["-cert", &certificates.path("client.pem")]);
    client.args(["-key", &certificates.path("client.key")]);
    let request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\n\r\n");
    String::from_utf8(pipe(&mut client, request.as_bytes()).stdout).ok()
}

#[test]
fn a_certificate_that_expires_soon_is_reported_until_it_is_renewed() {
    let certificates = Certificates::new();
    let soon = renew(&certificates, 3 * DAY / 2);
    let options = certificates.options("node");
    let arguments = with(&["--bootstrap", "--http", "0"], &options);
    let node = NodeProcess::start("storeserver", &arguments);
    let check = |expires: u64, has_warning: bool| {
        let warning = "node.pem expires in less than 2 days";
        let table = status(&node, &certificates, &[]);
        assert_eq!(table.contains(warning), has_warning, "{table}");
        let json: Value = serde_json::from_str(&status(&node, &certificates, &["--json"])).unwrap();
        assert_eq!(json["nodes"][0]["certificate_expires_at"], expires * 1_000);
        assert_eq!(
            json["nodes"][0]["tls_warnings"]
                .to_string()
                .contains(warning),
            has_warning
        );
        let Some(metrics) = https(&node, &certificates, "/metrics") else {
            return skip("openssl is not installed");
        };
        let value = |name| {
            metric(
                &metrics,
                &format!("thrifty_tls_{name}_expiry_timestamp_seconds"),
            )
        };
        assert_eq!(value("certificate"), expires as f64, "{metrics}");
        assert!(value("ca") > value("certificate"));
    };
    check(soon, true);
    let later = renew(&certificates, 90 * DAY);
    node.wait_for("reloaded the TLS files");
    check(later, false);
}

#[test]
fn a_running_node_and_a_running_client_move_to_a_new_ca() {
    long_test!();
    let (old, new) = (Certificates::new(), Certificates::new());
    let (node, dialer) = (start_bootstrap("storeserver", &old), old.dialer());
    let replace = |file| fs::copy(new.path(file), old.path(file)).unwrap();
    replace("node.pem");
    node.wait_for("the previous TLS files stay in use");
    assert!(status(&node, &old, &[]).contains("node.key cannot be used"));
    assert!(answers(&node, &dialer));
    for file in ["node.key", "client.pem", "client.key", "ca.pem"] {
        replace(file);
    }
    eventually("the node uses the new CA", SOON, || {
        answers(&node, &new.dialer())
    });
    eventually("the client uses the new CA", SOON, || {
        answers(&node, &dialer)
    });
    assert!(!status(&node, &new, &[]).contains("cannot be used"));
}

#[test]
fn a_store_whose_certificates_have_expired_recovers_with_its_keys() {
    long_test!();
    let certificates = Certificates::new();
    let (first, options) = (
        start_bootstrap("storeserver", &certificates),
        certificates.options("node"),
    );
    let second = NodeProcess::start("storeserver", &with(&["-h", first.at()], &options));
    let client = || StoreClient::of(certificates.dialer(), vec![second.location.clone()]);
    client().put(b"a", b"apple").unwrap();
    // A node refuses a certificate that has expired before it reads the file, so a slow host needs several.
    let mut renewed_at = UNIX_EPOCH;
    eventually(
        "both nodes have a short-lived certificate",
        3 * SOON,
        || {
            if renewed_at.elapsed().unwrap() > Duration::from_secs(3) {
                renewed_at = SystemTime::now();
                renew(&certificates, Duration::from_secs(3));
            }
            first.says("reloaded the TLS files") && second.says("reloaded the TLS files")
        },
    );
    for node in [&first, &second] {
        node.wait_for("node.pem has expired");
    }
    eventually("the nodes have lost each other", 3 * SOON, || {
        first.says("removed") && second.says("removed")
    });
    renew(&certificates, 90 * DAY);
    eventually("the store has two nodes again", 3 * SOON, || {
        status(&first, &certificates, &[]).contains("settled, but 2 of 3 copies")
    });
    assert_eq!(client().get(b"a").unwrap().unwrap(), b"apple");
}

#[test]
fn a_peer_with_an_expired_certificate_does_not_stop_a_join_through_another_peer() {
    let certificates = Certificates::new();
    let yesterday = SystemTime::now() - DAY;
    certificates
        .authority
        .issue("expired", Role::Node, yesterday)
        .unwrap();
    let bad = NodeProcess::start(
        "location",
        &with(&["--bootstrap"], &certificates.options("expired")),
    );
    let good = start_bootstrap("location", &certificates);
    let peers = format!("{},{}", bad.at(), good.at());
    let node = NodeProcess::start(
        "location",
        &with(&["-h", &peers], &certificates.options("node")),
    );
    assert!(node.says("Joining the network"), "{:?}", node.lines());
    good.wait_for("added");
}

#[test]
fn a_node_does_not_start_without_tls_if_systemd_has_passed_it_certificates() {
    let certificates = Certificates::new();
    // Nothing listens at this peer, so a node that ignored the files would exit with status 3.
    let mut node = Command::new(command_path("storeserver"));
    node.args(["--bind", "127.0.0.1", "-p", "0", "-h", "127.0.0.1:1"]);
    node.env("CREDENTIALS_DIRECTORY", certificates.path(""));
    let (status, stderr) = ended(&node.output().unwrap());
    assert_eq!(status, Some(2), "{stderr}");
    assert!(stderr.contains("but TLS is not enabled"), "{stderr}");
}
