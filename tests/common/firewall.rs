//! A rejecting firewall for a test host. It drops packets and answers in place of their receiver, so a
//! connection is refused as if no process were listening. Needs root and `nft`.

use std::io::Write;
use std::process::{Command, Stdio};

use super::namespace::Namespace;
use super::skip;

/// What a firewall rejects, and how.
#[derive(Debug, Clone, Copy)]
pub enum Reject {
    /// All packets, by an ICMP message.
    ByIcmp,
    /// All packets, by a TCP reset, which also ends connections that are open.
    ByReset,
    /// New connections only. Those that are open go on.
    New,
}

impl Reject {
    pub const ALL: [Reject; 3] = [Reject::ByIcmp, Reject::ByReset, Reject::New];

    fn rule(self) -> &'static str {
        match self {
            Reject::ByIcmp => "meta l4proto tcp reject with icmpx port-unreachable",
            Reject::ByReset => "meta l4proto tcp reject with tcp reset",
            Reject::New => "tcp flags & (syn | ack) == syn reject with tcp reset",
        }
    }
}

/// Returns whether a firewall is available. If not, prints why the test is skipped.
pub fn exists_or_skip() -> bool {
    let version = Command::new("nft").arg("--version").output();
    if version.is_err() {
        skip("there is no nft (Debian: apt-get install nftables)");
    }
    version.is_ok()
}

/// Rejects what this host sends to those addresses, besides what it rejected before.
pub fn reject(host: &Namespace, to: &[String], reject: Reject) {
    let (to, rule) = (to.join(", "), reject.rule());
    run(
        host,
        &format!(
            "add table inet firewall
             add chain inet firewall out {{ type filter hook output priority 0; }}
             add rule inet firewall out ip daddr {{ {to} }} {rule}"
        ),
    );
}

/// Drops the packets that other hosts send to `port` on this host. The host can still call out.
pub fn close_port(host: &Namespace, port: &str) {
    run(
        host,
        &format!(
            "add table inet firewall
             add chain inet firewall in {{ type filter hook input priority 0; }}
             add rule inet firewall in iifname != lo tcp dport {port} drop"
        ),
    );
}

/// Rejects nothing any more.
pub fn accept_all(host: &Namespace) {
    run(host, "flush ruleset");
}

fn run(host: &Namespace, rules: &str) {
    let mut nft = host.tool("nft");
    let mut nft = nft.args(["-f", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    let mut input = nft.stdin.take().unwrap();
    input.write_all(rules.as_bytes()).unwrap();
    drop(input);
    assert!(
        nft.wait().unwrap().success(),
        "nft takes these rules:\n{rules}"
    );
}
