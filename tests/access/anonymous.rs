//! Tests what the HTTP port of a node with TLS, but without users, gives to a caller without a certificate.

use std::io::{Read, Write};
use std::net::TcpStream;

use thrifty_p2p::rpc::limits::http_limits;

use crate::common::http::http_of;
use crate::common::untrusted::available_connections;
use crate::common::{SOON, eventually};
use crate::site::Site;

#[test]
fn a_caller_without_a_certificate_gets_only_the_verdicts_of_the_health_checks() {
    let site = Site::new("");
    let node = site.start_with(&["--bootstrap", "--max-memory=1kb"]);
    let denied = [
        "/",
        "/metrics",
        "/status.json",
        "/key.json?a",
        "/livez/../metrics",
    ];
    for path in denied {
        let response = site.get(&node, None, path);
        assert!(response.starts_with("HTTP/1.1 403"), "{response}");
        assert!(
            response.ends_with("needs a client certificate\n"),
            "{response}"
        );
    }
    assert_eq!(site.metric(&node, "access_denials_total"), denied.len());

    let mut keys = 0..;
    eventually("the memory is full", SOON, || {
        site.run(
            &node,
            "client",
            &format!("storeput {:050} x", keys.next().unwrap()),
        );
        site.get(&node, Some("client"), "/readyz")
            .contains("memory")
    });
    let response = site.get(&node, None, "/readyz");
    assert!(
        response.starts_with("HTTP/1.1 503") && !response.contains("memory"),
        "{response}"
    );
    assert!(site.get(&node, None, "/servingz").ends_with("\nserving\n"));
}

#[test]
fn callers_without_a_certificate_neither_keep_a_connection_nor_displace_one() {
    let site = Site::new("");
    let node = site.start_with(&["--bootstrap"]);
    let (at, request) = (http_of(&node), b"GET /livez HTTP/1.1\r\n\r\n");
    let responses = |stream: &mut dyn Read| {
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        text.matches("200 OK").count()
    };
    let mut anonymous = site.connect(&at, None);
    anonymous.write_all(&request.repeat(2)).unwrap();
    assert_eq!(responses(&mut anonymous), 1);

    let mut monitor = site.connect(&at, Some("client"));
    monitor.write_all(request).unwrap();
    monitor.read_exact(&mut [0]).unwrap();
    // An ordinary connection is evicted once twice the limit has arrived after its last request.
    let crowd = 0..available_connections(http_limits().max_connections * 9 / 4);
    let _crowd = Vec::from_iter(crowd.map(|_| TcpStream::connect(&at).unwrap()));
    assert!(site.get(&node, None, "/livez").ends_with("\nok\n"));
    monitor.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    assert_eq!(responses(&mut monitor), 2);
}
