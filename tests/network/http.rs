//! Tests that a node's HTTP port shows its cluster, its metrics and its health, and nothing else.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use crate::common;
use crate::common::certificates::{Certificates, with};
use crate::common::http::{HTTP, get, get_json, http_of, metric, send};
use crate::common::isolation::isolated_test;
use crate::common::stores::Stores;
use crate::common::untrusted::available_connections;
use crate::common::{NodeProcess, SOON, eventually, run, skip};
use serde_json::Value;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::{StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::rpc::dialer::call;
use thrifty_p2p::rpc::limits::http_limits;

fn store_status(node: &NodeProcess) -> Value {
    let output = run("storestatus", &["-h", node.at(), "--json"]);
    serde_json::from_slice(&output.stdout).unwrap()
}

fn keys(value: &Value) -> BTreeSet<&String> {
    value.as_object().unwrap().keys().collect()
}

#[test]
fn the_status_is_that_of_the_command_and_what_only_this_node_knows() {
    let stores = Stores::start(3, &HTTP);
    for node in &stores.nodes {
        let mut shown = get_json(&http_of(node), "/status.json");
        let here = shown.as_object_mut().unwrap().remove("here").unwrap();
        let history = shown.as_object_mut().unwrap().remove("history").unwrap();
        assert_eq!(keys(&history["nodes"]).len(), 3);
        let printed = store_status(node);
        assert_eq!(keys(&shown), keys(&printed));
        assert_eq!(keys(&shown["nodes"][0]), keys(&printed["nodes"][0]));
        for field in ["network", "settled", "verdict", "keys", "safe"] {
            assert_eq!(shown[field], printed[field], "{field}");
        }
        assert_eq!(here["location"], node.at());
        assert_eq!(here["members"].as_array().unwrap().len(), 3);
    }
    let events = get_json(&http_of(&stores.nodes[0]), "/status.json")["here"]["events"].take();
    let added = |node: &NodeProcess| {
        let mut events = events.as_array().unwrap().iter();
        events.any(|event| event["text"] == format!("added {}", node.at()))
    };
    assert!(stores.nodes[1..].iter().all(added), "{events}");
}

#[test]
fn a_location_node_shows_its_members_and_the_owner_of_a_key() {
    let first = NodeProcess::start("location", &[&["--bootstrap"], &HTTP[..]].concat());
    let _second = NodeProcess::start("location", &["-h", first.at()]);
    let at = http_of(&first);
    eventually("both agree", SOON, || {
        let shown = get_json(&at, "/status.json");
        shown["agreed"] == true && shown["live"] == 2
    });
    let printed = run("locationstatus", &["-h", first.at(), "--json"]);
    let printed: Value = serde_json::from_slice(&printed.stdout).unwrap();
    let mut shown = get_json(&at, "/status.json");
    shown.as_object_mut().unwrap().remove("here");
    assert_eq!(shown, printed);
    let key = get_json(&at, "/key.json?a");
    assert_eq!(key["point"], 0x0cc1_75b9);
    assert_eq!(key["owners"].as_array().unwrap().len(), 1);
    assert!(
        get(&at, "/metrics")
            .body
            .contains("thrifty_members{state=\"alive\"} 2")
    );
}

#[test]
fn a_key_is_shown_with_its_owners_and_the_version_that_each_holds() {
    let stores = Stores::start(3, &[&HTTP[..], &["--replicas", "2"]].concat());
    let client = StoreClient::new(stores.nodes[0].location.clone());
    client.put(b"a key <&>", b"12345").unwrap();
    let at = http_of(&stores.nodes[1]);
    let shown = get_json(&at, "/key.json?a%20key%20%3C%26%3E");
    assert_eq!(shown["key"], "a key <&>");
    let copies = shown["copies"].as_array().unwrap();
    assert_eq!(copies.len(), 2);
    let roles: Vec<&Value> = copies.iter().map(|copy| &copy["role"]).collect();
    assert_eq!(roles, ["primary", "replica"]);
    for copy in copies {
        assert!(
            copy["state"] == "held" || copy["state"] == "unconfirmed",
            "{copy}"
        );
        assert_eq!(copy["bytes"], 5);
        assert_eq!(copy["version"], copies[0]["version"]);
    }
    let missing = get_json(&at, "/key.json?b");
    assert_eq!(missing["copies"][0]["state"], "nothing");
}

#[test]
fn a_node_is_alive_before_it_is_ready_and_ready_until_it_leaves() {
    // A peer that accepts connections and never replies.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = silent.local_addr().unwrap().to_string();
    let joining = ["--port", "0", "--host", &peer];
    let node = NodeProcess::spawn("storeserver", &[&joining[..], &HTTP].concat());
    let at = http_of(&node);
    eventually("it answers", SOON, || TcpStream::connect(&at).is_ok());
    assert_eq!(get(&at, "/livez").status, 200);
    assert_eq!(get(&at, "/readyz").status, 503);
    assert_eq!(get(&at, "/servingz").status, 503);
    let served = NodeProcess::start("storeserver", &[&["--bootstrap"], &HTTP[..]].concat());
    let at = http_of(&served);
    eventually("it is ready", SOON, || get(&at, "/readyz").status == 200);
    assert_eq!(get(&at, "/livez").body, "ok\n");
    assert_eq!(get(&at, "/servingz").body, "serving\n");
}

#[test]
fn a_node_without_a_quorum_asks_for_no_requests() {
    let mut stores = Stores::start(3, &HTTP);
    let at = http_of(&stores.nodes[0]);
    assert_eq!(get(&at, "/servingz").status, 200);
    stores.lose_majority(1);
    eventually("it stops", SOON, || get(&at, "/servingz").status == 503);
    let why = "the node does not serve clients; its status page gives the reason\n";
    assert_eq!(get(&at, "/servingz").body, why);
    assert_eq!(get(&at, "/readyz").body, why);
}

#[test]
fn the_nodes_of_a_side_without_a_quorum_count_each_of_their_keys_once() {
    let mut stores = Stores::start(5, &["--replicas", "4"]);
    let client = StoreClient::new(stores.nodes[0].location.clone());
    for number in 0..200 {
        client.put(format!("key{number}").as_bytes(), b"").unwrap();
    }
    // Each key has four replicas, so the two survivors hold every key, but neither holds all of them.
    stores.lose_majority(2);
    let mut status = Value::Null;
    eventually("both miss the others", SOON, || {
        status = store_status(&stores.nodes[0]);
        let misses_all = |node: &Value| node["out_of_reach"][2].is_string();
        let nodes = status["nodes"].as_array().unwrap();
        nodes.iter().all(misses_all)
    });
    assert_eq!(status["keys"], 200, "{status:#}");
    assert_eq!(status["nodes"][0]["state"], "no quorum");
}

#[test]
fn nothing_but_get_and_head_is_answered_and_unknown_paths_are_not_found() {
    let node = NodeProcess::start("storeserver", &[&["--bootstrap"], &HTTP[..]].concat());
    let at = http_of(&node);
    for method in [
        "POST", "PUT", "DELETE", "PATCH", "OPTIONS", "TRACE", "CONNECT",
    ] {
        let request = format!("{method} /status.json HTTP/1.1\r\nContent-Length: 4\r\n\r\nbody");
        let answer = send(&at, request.as_bytes()).unwrap();
        assert_eq!(answer.status, 405, "{method}");
        assert!(answer.head.contains("Allow: GET, HEAD"));
    }
    for path in ["/nothing", "/..", "//", "/status.json/", "/key.jso"] {
        assert_eq!(get(&at, path).status, 404, "{path}");
    }
    let long_key = format!("/key.json?{}", "a".repeat(2000));
    assert_eq!(get(&at, &long_key).status, 404);
    let head = send(&at, b"HEAD / HTTP/1.0\r\n\r\n").unwrap();
    assert_eq!((head.status, head.body.as_str()), (200, ""));
    let page = get(&at, "/");
    assert!(
        head.head
            .contains(&format!("Content-Length: {}", page.body.len()))
    );
    assert!(page.head.contains("default-src 'none'"), "{}", page.head);
    assert!(!page.body.contains("NONCE"));
}

#[test]
fn several_requests_on_one_connection_are_answered_in_order() {
    let node = NodeProcess::start("location", &[&["--bootstrap"], &HTTP[..]].concat());
    let at = http_of(&node);
    let requests = "GET /livez HTTP/1.1\r\n\r\nGET /nothing HTTP/1.1\r\n\r\n\
        GET /livez HTTP/1.1\r\nConnection: close\r\n\r\n";
    let mut stream = TcpStream::connect(&at).unwrap();
    for part in requests.as_bytes().chunks(7) {
        stream.write_all(part).unwrap();
    }
    let mut answers = String::new();
    stream.read_to_string(&mut answers).unwrap();
    let lines = answers.lines().filter(|line| line.starts_with("HTTP/1.1 "));
    let statuses: Vec<&str> = lines.map(|line| &line[9..12]).collect();
    assert_eq!(statuses, ["200", "404", "200"]);
}

/// Reads metrics in either format, OpenMetrics strictly.
const PARSE: &str = "
import sys
from prometheus_client import parser as plain
from prometheus_client.openmetrics import parser as strict
text = sys.stdin.read()
families = list((strict if '# EOF' in text else plain).text_string_to_metric_families(text))
assert len(families) > 15, families
for family in families:
    assert family.documentation and family.samples or family.name == 'thrifty_failed_calls', family
    assert family.type in ('counter', 'gauge', 'histogram'), family
";

#[test]
fn the_metrics_are_valid_and_their_sums_agree_with_the_status() {
    let stores = Stores::start(3, &HTTP);
    let client = StoreClient::new(stores.nodes[0].location.clone());
    for number in 0..100 {
        client
            .put(format!("key{number}").as_bytes(), b"value")
            .unwrap();
    }
    for number in 0..40 {
        client.delete(format!("key{number}").as_bytes()).unwrap();
    }
    let metrics = |node: &NodeProcess| get(&http_of(node), "/metrics").body;
    // A call is counted after its reply.
    let writes = "thrifty_call_duration_seconds_count{method=\"write_many\"} 140";
    eventually(
        "all writes are counted, and all nodes have gossiped",
        SOON,
        || {
            let has_gossiped = |node| metric(&metrics(node), "thrifty_gossip_rounds_total") >= 1.0;
            metrics(&stores.nodes[0]).contains(writes) && stores.nodes.iter().all(has_gossiped)
        },
    );
    let texts: Vec<String> = stores.nodes.iter().map(metrics).collect();
    let status = store_status(&stores.nodes[0]);
    let sum = |name: &str| texts.iter().map(|text| metric(text, name)).sum::<f64>();
    let shown = |field: &str| {
        let nodes = status["nodes"].as_array().unwrap().iter();
        nodes.map(|node| node[field].as_f64().unwrap()).sum::<f64>()
    };
    assert_eq!(sum("thrifty_store_keys"), 180.0);
    assert_eq!(sum("thrifty_store_keys"), shown("keys"));
    assert_eq!(sum("thrifty_store_primary_keys"), 60.0);
    assert_eq!(
        sum("thrifty_store_keys"),
        status["copies"].as_f64().unwrap()
    );
    assert_eq!(sum("thrifty_store_size_bytes"), shown("bytes"));
    assert_eq!(sum("thrifty_store_tombstones"), 120.0);
    for (text, node) in texts.iter().zip(&stores.nodes) {
        let first = metric(text, "thrifty_calls_total");
        let timed = metric(text, "thrifty_call_duration_seconds_count");
        assert!((first - timed).abs() <= 2.0, "{first} and {timed} calls");
        let nodes = status["nodes"].as_array().unwrap();
        let shown = nodes
            .iter()
            .find(|shown| shown["location"] == node.at())
            .unwrap();
        assert!(first <= shown["server"]["calls"].as_f64().unwrap());
        assert_eq!(metric(text, "thrifty_members"), 3.0);
        assert!(metric(text, "thrifty_gossip_bytes_total") > 100.0);
    }
    parse(&texts[0]);
}

#[test]
fn full_memory_is_shown_until_keys_are_deleted() {
    let options = [
        &HTTP[..],
        &["--bootstrap", "--replicas=1", "--max-memory=3000"],
    ]
    .concat();
    let node = NodeProcess::start("storeserver", &options);
    let (http, client) = (http_of(&node), StoreClient::new(node.location.clone()));
    let shown = || {
        let status = run("storestatus", &["-h", node.at()]).status.code();
        let is_full = metric(&get(&http, "/metrics").body, "thrifty_store_memory_full");
        (status, get(&http, "/readyz").status, is_full)
    };
    client.put(b"first", &[0; 2_000]).unwrap();
    assert!(client.put(b"second", &[0; 2_000]).is_err());
    assert_eq!(shown(), (Some(1), 503, 1.0));
    let work = |name: &str| {
        metric(
            &get(&http, "/metrics").body,
            &format!("thrifty_store_work_memory_{name}_bytes"),
        )
    };
    assert_eq!(
        (work("used"), work("limit")),
        (0.0, f64::from((320 << 20) + 3000 / 8))
    );
    assert_eq!(get(&http, "/servingz").status, 200);
    let verdict = format!("memory full at {}: writes are refused", node.at());
    assert_eq!(get_json(&http, "/status.json")["verdict"], verdict);
    assert!(client.delete(b"first").unwrap());
    assert_eq!(shown(), (Some(0), 200, 0.0));
}

#[test]
fn a_store_with_a_directory_shows_what_its_disk_does() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let options = ["--bootstrap", "--data", data.to_str().unwrap()];
    let node = NodeProcess::start("storeserver", &[&options[..], &HTTP].concat());
    let text = || get(&http_of(&node), "/metrics").body;
    let before = text();
    let client = StoreClient::new(node.location.clone());
    client.put(b"key", &[0; 1000]).unwrap();
    let after = text();
    let grown = |name: &str| metric(&after, name) - metric(&before, name);
    assert!(grown("thrifty_store_disk_syncs_total") >= 1.0, "{after}");
    assert!(grown("thrifty_store_disk_sync_seconds_total") > 0.0);
    assert!((1000.0..2000.0).contains(&grown("thrifty_store_disk_written_bytes_total")));
    assert!(metric(&after, "thrifty_store_disk_free_bytes") > 0.0);
    assert_eq!(metric(&after, "thrifty_store_disk_waiting_bytes"), 0.0);
    parse(&after);
}

/// Checks that Prometheus' own Python client can parse the text as OpenMetrics.
fn parse(text: &str) {
    let python = std::env::var("THRIFTY_PYTHON").unwrap_or_else(|_| "python3".into());
    let has = Command::new(&python)
        .args(["-c", "import prometheus_client"])
        .output();
    if !has.is_ok_and(|output| output.status.success()) {
        return skip("needs a Python with the package prometheus_client");
    }
    let output = common::pipe(Command::new(python).args(["-c", PARSE]), text.as_bytes());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}\n{text}");
}

#[test]
fn refused_and_unknown_calls_are_counted_as_failed() {
    let options = [&["--bootstrap", "--max-key", "5"], &HTTP[..]].concat();
    let node = NodeProcess::start("storeserver", &options);
    let write = |node: &mut StoreSyncClient<_, _>| node.write(b"too long".to_vec(), Vec::new());
    call(StoreSyncClient::new, &node.location, write).unwrap_err();
    common::raw::reply_to(&node, &common::raw::message("nonsense", &[0]));
    let text = || get(&http_of(&node), "/metrics").body;
    for line in [
        "thrifty_failed_calls_total{method=\"write\"} 1",
        "thrifty_failed_calls_total{method=\"other\"} 1",
    ] {
        eventually(line, SOON, || text().contains(line));
    }
    assert!(!text().contains("nonsense"));
}

#[test]
fn a_hundred_open_pages_ask_the_other_nodes_once_a_second() {
    let stores = Stores::start(2, &HTTP);
    let (at, other) = (http_of(&stores.nodes[0]), http_of(&stores.nodes[1]));
    let asked = || {
        let text = get(&other, "/metrics").body;
        metric(
            &text,
            "thrifty_call_duration_seconds_count{method=\"stats\"}",
        )
    };
    let (before, began) = (asked(), Instant::now());
    thread::scope(|scope| {
        for _ in 0..100 {
            scope.spawn(|| {
                while began.elapsed() < Duration::from_secs(3) {
                    assert_eq!(get(&at, "/status.json").status, 200);
                    thread::sleep(Duration::from_millis(100));
                }
            });
        }
    });
    let (calls, seconds) = (asked() - before, began.elapsed().as_secs_f64());
    assert!(
        (1.0..=seconds + 1.0).contains(&calls),
        "{calls} calls in {seconds} s"
    );
}

#[test]
fn without_a_certificate_of_the_network_no_metrics_are_shown_under_tls() {
    let certificates = Certificates::new();
    let options = certificates.options("node");
    let node = NodeProcess::start(
        "storeserver",
        &with(&["--bootstrap", "--http", "0"], &options),
    );
    let at = http_of(&node);
    assert!(node.says(&format!("https://{at}/ is the status page of this node")));
    assert!(send(&at, b"GET /livez HTTP/1.1\r\n\r\n").is_none());
    let mut client = Command::new("openssl");
    client.args([
        "s_client",
        "-quiet",
        "-connect",
        &at,
        "-CAfile",
        &certificates.path("ca.pem"),
    ]);
    let request = b"GET /metrics HTTP/1.1\r\nConnection: close\r\n\r\n";
    let refused = common::pipe(&mut client, request);
    assert!(refused.stdout.starts_with(b"HTTP/1.1 403"), "{refused:?}");
    let foreign = Certificates::new();
    let mut stranger = Command::new("openssl");
    stranger.args(client.get_args());
    stranger.args(["-cert", &foreign.path("client.pem")]);
    stranger.args(["-key", &foreign.path("client.key")]);
    assert_eq!(common::pipe(&mut stranger, request).stdout, b"");
    client.args(["-cert", &certificates.path("client.pem")]);
    client.args(["-key", &certificates.path("client.key")]);
    let answered = common::pipe(&mut client, request);
    let stdout = String::from_utf8_lossy(&answered.stdout);
    assert!(stdout.contains("thrifty_members"), "{answered:?}");
}

#[test]
fn a_port_in_use_ends_the_command_with_a_sentence() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let output = run("location", &["--bootstrap", "--port", "0", "--http", &port]);
    assert_eq!(output.status.code(), Some(2));
    let bad = run("location", &["--http", "nowhere"]);
    assert_eq!(bad.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&bad.stderr).contains("expected a port, or ADDRESS:PORT"));
}

#[test]
fn clients_that_open_fill_stall_and_corrupt_connections_do_not_stop_the_node() {
    isolated_test!();
    let node = NodeProcess::start("storeserver", &[&["--bootstrap"], &HTTP[..]].concat());
    let at = http_of(&node);
    let client = StoreClient::new(node.location.clone());
    client.put(b"a", b"apple").unwrap();
    // More than are accepted; each has sent a part of a request.
    let stalled: Vec<TcpStream> = (0..available_connections(1_200))
        .filter_map(|_| {
            let mut stream = TcpStream::connect(&at).ok()?;
            let _ = stream.write_all(b"GET /status.json HTTP/1.1\r\nX-Slow: ");
            Some(stream)
        })
        .collect();
    assert_eq!(get(&at, "/livez").status, 200);
    let mut random = Random(7);
    let request = b"GET /key.json?a HTTP/1.1\r\nHost: localhost\r\nAccept: */*\r\n\r\n";
    for _ in 0..300 {
        let mut bytes = request.to_vec();
        for _ in 0..=random.below(8) {
            let at = random.below(bytes.len());
            match random.below(3) {
                0 => bytes[at] = random.below(256) as u8,
                1 => bytes.truncate(at.max(1)),
                _ => bytes.extend_from_slice(&request[..random.below(request.len())]),
            }
        }
        let mut stream = TcpStream::connect(&at).unwrap();
        let _ = stream.write_all(&bytes);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        stream.set_read_timeout(Some(SOON)).unwrap();
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        assert!(answer.is_empty() || answer.starts_with(b"HTTP/1.1 "));
    }
    let huge = [&b"GET / HTTP/1.1\r\nX: "[..], &[b'x'; 100_000]].concat();
    assert_eq!(send(&at, &huge).map(|answer| answer.status), Some(431));
    // A stalled request is given up after the time that one may take.
    let mut first = stalled.last().unwrap();
    first.set_read_timeout(Some(SOON)).unwrap();
    eventually("a stalled connection is closed", SOON, || {
        !matches!(first.read(&mut [0; 64]), Ok(1..))
    });
    assert_eq!(client.get(b"a").unwrap().as_deref(), Some(&b"apple"[..]));
    assert_eq!(get(&at, "/readyz").status, 200);
    assert!(!node.says("panicked"));
}

#[test]
fn a_connection_without_a_first_request_is_closed_before_the_idle_timeout() {
    long_test!();
    let node = NodeProcess::start("location", &[&["--bootstrap"], &HTTP[..]].concat());
    let mut silent = TcpStream::connect(http_of(&node)).unwrap();
    let limits = http_limits();
    let between = (limits.first_call_timeout + limits.idle_timeout) / 2;
    silent.set_read_timeout(Some(between)).unwrap();
    assert_eq!(silent.read(&mut [0]).expect("the node closes it"), 0);
}

/// Numbers that look random, the same in each run.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) as usize % end
    }
}

#[test]
fn metrics_have_the_format_that_is_asked_for() {
    let node = NodeProcess::start("storeserver", &[&["--bootstrap"], &HTTP[..]].concat());
    StoreClient::new(node.location.clone())
        .put(b"a", b"1")
        .unwrap();
    let ask = |accept: &str| {
        let request = format!("GET /metrics HTTP/1.0\r\nAccept: {accept}\r\n\r\n");
        send(&http_of(&node), request.as_bytes()).unwrap()
    };
    for (accept, is_open) in [
        ("*/*", false),
        ("application/openmetrics-text;q=0", false),
        ("application/openmetrics-text; q=0.5, text/plain", false),
        (
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3,*/*;q=0.2",
            true,
        ),
    ] {
        let answer = ask(accept);
        assert_eq!(
            answer.head.contains("text/plain; version=0.0.4"),
            !is_open,
            "{accept}"
        );
        assert_eq!(answer.body.ends_with("# EOF\n"), is_open, "{accept}");
    }
    eventually("the write is counted", SOON, || {
        ask("*/*").body.contains("_bucket")
    });
    parse(&ask("application/openmetrics-text").body);
}

#[test]
fn a_request_may_name_its_target_in_absolute_form() {
    let node = NodeProcess::start("location", &[&["--bootstrap"], &HTTP[..]].concat());
    let at = http_of(&node);
    assert!(get(&at, &format!("HTTP://{at}")).head.contains("text/html"));
    assert_eq!(
        get_json(&at, &format!("http://{at}/key.json?http://a/b"))["key"],
        "http://a/b"
    );
    assert_eq!(get(&at, "/x://y/livez").status, 404);
}
