//! Tests that TLS connections end with a close alert. Without it, reading to the end fails.

use std::io::{Read, Write};

use thrift::protocol::{TBinaryOutputProtocol, TMessageIdentifier, TMessageType, TOutputProtocol};

use crate::common::NodeProcess;
use crate::common::stores::redis_port;
use crate::site::{Site, Tls};

/// Opens a connection, and waits until the reply to `request` begins to arrive.
fn after(site: &Site, address: &str, user: &str, request: &[u8]) -> Tls {
    let mut stream = site.connect(address, Some(user));
    stream.write_all(request).unwrap();
    stream.read_exact(&mut [0]).unwrap();
    stream
}

fn redis_of(node: &NodeProcess) -> String {
    format!("127.0.0.1:{}", redis_port(node))
}

fn idle_connections(site: &Site, node: &NodeProcess, user: &str) -> [Tls; 2] {
    let mut ping = Vec::new();
    let mut output = TBinaryOutputProtocol::new(&mut ping, true);
    output
        .write_message_begin(&TMessageIdentifier::new("ping", TMessageType::Call, 1))
        .unwrap();
    output.write_field_stop().unwrap();
    [
        after(site, node.at(), user, &ping),
        after(site, &redis_of(node), user, b"PING\r\n"),
    ]
}

#[track_caller]
fn assert_ends_with_alert(mut stream: Tls) {
    stream.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn a_connection_ends_with_an_alert_whichever_side_closes_it() {
    let site = Site::new("shop\nops admin");
    let node = site.start();
    for request in ["QUIT\r\n", "*malformed\r\n"] {
        assert_ends_with_alert(after(&site, &redis_of(&node), "shop", request.as_bytes()));
    }
    for mut stream in idle_connections(&site, &node, "shop") {
        stream.conn.send_close_notify();
        assert_ends_with_alert(stream);
    }

    let [revoked, kept] = ["shop", "ops"].map(|user| idle_connections(&site, &node, user));
    site.change(&node, "ops admin");
    revoked.into_iter().for_each(assert_ends_with_alert);
    site.run(
        &node,
        "ops",
        &format!("locationstatus --leave {}", node.at()),
    );
    kept.into_iter().for_each(assert_ends_with_alert);
}

#[test]
fn nothing_is_popped_for_a_waiter_that_has_sent_its_alert_and_keeps_its_socket_open() {
    let site = Site::new("shop read=* write=*");
    let node = site.start();
    let mut waiter = after(&site, &redis_of(&node), "shop", b"PING\r\nBLPOP q 0\r\n");
    waiter.conn.send_close_notify();
    assert_ends_with_alert(waiter);
    let replies = site
        .redis(&node, Some("shop"))
        .pipeline(&["RPUSH q x", "LLEN q"]);
    assert_eq!(replies, [":1", ":1"]);
}
