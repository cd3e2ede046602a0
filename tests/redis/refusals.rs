//! Tests that the operator hears of the commands that a node refuses.

use crate::common::http::{HTTP, get, http_of, metric};
use crate::common::run;
use crate::resp::eval;
use crate::{connect, start};

#[test]
fn each_kind_of_refusal_reaches_the_log_the_metrics_and_the_status() {
    let node = start(&[&HTTP[..], &["--max-value=100"]].concat());
    let mut client = connect(&node);
    let status = || String::from_utf8(run("storestatus", &["-h", node.at()]).stdout).unwrap();
    // Redis has these errors too.
    client.pipeline(&[
        "CLIENT SETNAME shop",
        "CLIENT MAINT_NOTIFICATIONS ON",
        "SET a 1",
        "LPOP a",
        "GET",
    ]);
    // Tools do without these.
    client.pipeline(&[
        "CLUSTER INFO",
        "MODULE LIST",
        "SENTINEL MASTERS",
        "LATENCY HISTOGRAM",
        "ACL WHOAMI",
    ]);
    assert!(!status().contains("refused"));

    client.pipeline(&["FCALL secret 0"; 100]);
    client.pipeline(&[
        "JSON.GET secret",
        "CONFIG SET requirepass secret",
        &eval("redis.pcall('httl', 'a')", "0"),
    ]);
    client.pipeline(&["MULTI", &format!("SADD s {}", "secret".repeat(20)), "EXEC"]);
    let status = status();
    for command in ["JSON.GET", "CONFIG SET", "HTTL", "EXEC"] {
        let words = format!("refused {command} 1 time ");
        node.wait_for(&words);
        assert!(
            status
                .lines()
                .any(|line| line.contains(&words) && line.contains("name=shop")),
            "{command}: {status}"
        );
    }
    assert!(status.contains("refused FCALL 100 times"), "{status}");
    assert_eq!(node.lines().concat().matches("FCALL").count(), 1);
    assert!(!node.says("secret") && !status.contains("secret"));
    assert_eq!(
        metric(
            &get(&http_of(&node), "/metrics").body,
            "thrifty_redis_refused_commands_total"
        ),
        104.0
    );
    let info = client.call("INFO errorstats");
    for line in [
        "errorstat_ERR:count=111",
        "refused_unsupported_fcall:count=100",
    ] {
        assert!(info.lines().any(|other| other == line), "{info}");
    }
}
