//! Tests who may get each page of the HTTP port.

use super::{ANYONE, MONITORS, READERS, Table, assert_covers, callers, may, rows, site_with_users};

const HTTP: Table = &[
    (ANYONE, "/livez, /servingz, /readyz"),
    (MONITORS, "/, /status.json, /metrics"),
    (READERS, "/key.json?a:k"),
    ("neighbor backup", "/key.json?%40db-k7q2x9vw4m/1/a:k"),
];

#[test]
fn every_request_works_for_the_callers_in_its_row_and_is_denied_to_all_others() {
    long_test!();
    let site = site_with_users();
    let node = site.start();
    let literals = include_str!("../../../src/service/http/server.rs").split('"');
    assert_covers(
        HTTP,
        literals.filter(|text| text.starts_with('/') && !text.contains(' ')),
    );

    for (path, who) in rows(HTTP) {
        for caller in callers() {
            let expected = if may(caller, who) {
                "HTTP/1.1 200"
            } else {
                "HTTP/1.1 403"
            };
            let response = site.get(&node, Some(caller), path);
            assert_eq!(&response[..12], expected, "{path} by {caller}");
        }
        let expected = if who == ANYONE { "200" } else { "403" };
        assert_eq!(&site.get(&node, None, path)[9..12], expected, "{path}");
    }
}
