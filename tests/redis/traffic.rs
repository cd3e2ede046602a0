//! Tests that `storestatus`, the metrics and the Grafana dashboard count the traffic of the Redis port.

use std::process::Command;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use thrifty_p2p::client::StoreClient;

use crate::common::http::{HTTP, get, get_json, http_of, metric, send};
use crate::common::network::free_port;
use crate::common::{NodeProcess, SOON, eventually, run};
use crate::{connect, is_installed, start};

/// Six commands, with two hits, one miss and two errors.
const COMMANDS: [&str; 6] = [
    "SET a 1 EX 1000",
    "GET a",
    "GET a",
    "GET b",
    "GET",
    "FCALL a 0",
];

#[test]
fn the_status_the_metrics_and_the_history_count_each_command_once() {
    let node = start(&HTTP);
    let mut clients = [connect(&node), connect(&node)];
    for client in &mut clients {
        client.pipeline(&COMMANDS);
    }
    let status = |options: &[&str]| -> Value {
        let output = run(
            "storestatus",
            &[&["-h", node.at(), "--json"], options].concat(),
        );
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let redis = &status(&[])["nodes"][0]["redis"];
    let metrics = get(&http_of(&node), "/metrics").body;
    for (field, name, count) in [
        ("open", "connections", 2),
        ("opened", "connections_opened_total", 2),
        ("commands", "command_duration_seconds_count", 12),
        ("failed_commands", "failed_commands_total", 4),
        ("hits", "keyspace_hits_total", 4),
        ("misses", "keyspace_misses_total", 2),
    ] {
        assert_eq!(redis[field], count, "{field}");
        assert_eq!(
            metric(&metrics, &format!("thrifty_redis_{name}")),
            f64::from(count),
            "{name}"
        );
    }
    let ttl = status(&["--explain", "a"])["copies"][0]["ttl_ms"].as_i64();
    assert!((Some(500_000)..=Some(1_001_000)).contains(&ttl), "{ttl:?}");

    eventually("the samples add up to the counters", SOON, || {
        let history = &get_json(&http_of(&node), "/status.json")["history"];
        let samples = history["nodes"][node.at()]["samples"].as_array().unwrap();
        let total = |path| -> i64 {
            samples
                .iter()
                .filter_map(|sample| sample.pointer(path)?.as_i64())
                .sum()
        };
        ["/hits", "/misses", "/commands/failed"].map(total) == [4, 2, 4]
    });
}

#[test]
fn prometheus_has_data_for_every_query_of_the_dashboard() {
    if !is_installed("Prometheus", Command::new("prometheus").arg("--version")) {
        return;
    }
    let node = start(&[&HTTP[..], &["--max-memory=100000000", "--evict-db=1"]].concat());
    let directory = tempfile::tempdir().unwrap();
    let targets = json!([{ "targets": [http_of(&node)] }]);
    let job = json!({ "job_name": "store", "scrape_interval": "1s", "static_configs": targets });
    let settings = json!({ "scrape_configs": [job] }).to_string();
    std::fs::write(directory.path().join("settings"), settings).unwrap();
    let at = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new("prometheus");
    command.current_dir(&directory);
    command.args([
        "--config.file=settings",
        "--storage.tsdb.path=data",
        "--web.listen-address",
        &at,
    ]);
    let prometheus = NodeProcess::spawn_command(command, "prometheus".into());
    prometheus.wait_for("Server is ready");
    prometheus.wait_for("Listening on");

    let (mut client, thrift) = (connect(&node), StoreClient::new(node.location.clone()));
    let dashboard: Value =
        serde_json::from_str(include_str!("../../examples/grafana.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    for target in panels.flat_map(|panel| panel["targets"].as_array().unwrap()) {
        let query = target["expr"].as_str().unwrap();
        let query = query
            .replace("$job", "store")
            .replace("$__rate_interval", "1m");
        let encoded = utf8_percent_encode(&query, NON_ALPHANUMERIC);
        let request = format!("GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n");
        eventually(&query, SOON, || {
            client.pipeline(&COMMANDS);
            thrift.get(b"a").unwrap();
            let answer = send(&at, request.as_bytes()).unwrap();
            assert_eq!(answer.status, 200, "{query}: {answer:?}");
            let answer: Value = serde_json::from_str(&answer.body).unwrap();
            let mut series = answer["data"]["result"].as_array().unwrap().iter();
            // This node has no certificate.
            series.any(|series| series["value"][1] != "NaN") || query.contains("thrifty_tls_")
        });
    }
}
