//! `SENTINEL`, with which clients find the master, and the commands that the Sentinel port accepts.

use std::time::Duration;

use super::definition::Handler::Operator;
use super::definition::{Command, command};
use super::rights::NO_RIGHT;
use crate::redis::sentinel::{DOWN_AFTER, Report, Sentinel, Topology};
use crate::redis::state::client::Client;
use crate::redis::state::service::Service;
use crate::redis::wire::arguments::is;
use crate::redis::wire::reply::{Outcome, Reply};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("sentinel", -2, "MASTERS|MASTER|GET-MASTER-ADDR-BY-NAME|SENTINELS|REPLICAS|CKQUORUM|MYID,[name]", Operator(
        &[
            ("masters", 0, 0), ("master", 1, 1), ("get-master-addr-by-name", 1, 1),
            ("primaries", 0, 0), ("primary", 1, 1), ("get-primary-addr-by-name", 1, 1),
            ("sentinels", 1, 1), ("replicas", 1, 1), ("slaves", 1, 1), ("ckquorum", 1, 1), ("myid", 0, 0),
        ],
        NO_RIGHT, sentinel,
    )),
];

/// Anybody may be able to run these commands. None of them reveals a key, a message or another client.
#[rustfmt::skip]
pub(super) const AT_SENTINEL_PORT: &[&str] = &[
    "sentinel", "role", "info", "command", "ping", "hello", "auth", "client", "client|info", "quit", "reset",
    "subscribe", "psubscribe", "unsubscribe", "punsubscribe",
];

const TURNED_OFF: Reply =
    Reply::error("ERR unknown command 'sentinel': start the nodes with --redis-sentinel NAME");

/// How long a question waits for an election at a node that has just begun to serve.
const PATIENCE: Duration = Duration::from_millis(500);

type Fields = Vec<(&'static str, String)>;

/// What one port of this node knows as a Sentinel.
struct Listing<'a> {
    service: &'a Service,
    sentinel: &'a Sentinel,
    topology: &'a Topology,
}

fn sentinel(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let service = &client.service;
    let sentinel = service.sentinel.as_ref().ok_or(TURNED_OFF)?;
    if is(arguments[0], "myid") {
        return Ok(Reply::string(&service.run_id));
    }
    let subcommand = arguments[0].to_ascii_lowercase();
    let wants_address = subcommand.ends_with(b"-addr-by-name");
    let is_own_name = arguments
        .get(1)
        .is_none_or(|name| *name == sentinel.name.as_bytes());
    match &sentinel.topology(&service.store, PATIENCE) {
        Some(topology) if is_own_name => Ok(Listing {
            service,
            sentinel,
            topology,
        }
        .answer(&subcommand)),
        // Predis takes a nil as final, and Ruby's client an error. Both move on if the connection breaks.
        None if wants_address => {
            client.hang_up();
            Ok(Reply::NilArray)
        }
        None if is_own_name && subcommand == b"ckquorum" => Err(Reply::error(
            "NOQUORUM this node does not serve, or cannot reach most members; see storestatus",
        )),
        // If it listed a master that is down, some clients would wait for a failover instead of asking the next node.
        None if arguments.len() == 1 => Ok(Reply::Array(Vec::new())),
        _ if wants_address => Ok(Reply::NilArray),
        _ => Err(Reply::error("ERR No such master with that name")),
    }
}

/// Returns the lines of `INFO sentinel`.
pub(super) fn info(service: &Service) -> String {
    let mut master = String::new();
    if let Some(sentinel) = &service.sentinel
        && let Some(topology) = &sentinel.topology(&service.store, PATIENCE)
    {
        master = format!(
            "master0:name={},status=ok,address={},slaves={},sentinels={}\r\n",
            sentinel.name,
            topology.master.address,
            topology.replicas().count(),
            Listing {
                service,
                sentinel,
                topology
            }
            .all_sentinels(),
        );
    }
    format!(
        "sentinel_masters:{}\r\nsentinel_tilt:0\r\nsentinel_running_scripts:0\r\n\
         sentinel_scripts_queue_length:0\r\n{master}",
        master.lines().count()
    )
}

impl Listing<'_> {
    fn answer(&self, subcommand: &[u8]) -> Reply {
        let address = &self.topology.master.address;
        match subcommand {
            b"master" | b"primary" => self.master(),
            b"masters" | b"primaries" => Reply::Array(vec![self.master()]),
            b"replicas" | b"slaves" => Reply::Array(
                self.topology
                    .replicas()
                    .map(|node| self.replica(node))
                    .collect(),
            ),
            b"sentinels" => {
                let all = self.topology.sentinels(self.service.kind);
                let others = all.filter(|(node, _)| node.address != self.sentinel.address);
                let entry = |(node, port): (&Report, u16)| {
                    map(describe(&node.run_id, node, port, "sentinel"))
                };
                Reply::Array(others.map(entry).collect())
            }
            b"ckquorum" => {
                let usable = self.live_sentinels();
                let text = format!(
                    "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
                );
                Reply::Status(text.into())
            }
            _ => Reply::Array(vec![
                Reply::string(address.address()),
                Reply::string(&address.port().to_string()),
            ]),
        }
    }

    fn live_sentinels(&self) -> usize {
        let all = self.topology.sentinels(self.service.kind);
        all.filter(|(node, _)| !node.is_down()).count()
    }

    /// Counts dead Sentinels too, including those that died before this process started.
    fn all_sentinels(&self) -> usize {
        let listed = self.topology.sentinels(self.service.kind).count();
        listed.max(self.live_sentinels() + self.service.store.absent_members())
    }

    fn master(&self) -> Reply {
        let (master, sentinels) = (&self.topology.master, self.all_sentinels());
        let mut fields = describe(&self.sentinel.name, master, master.address.port(), "master");
        fields.extend([
            ("role-reported", "master".into()),
            ("config-epoch", master.epoch.to_string()),
            ("num-slaves", self.topology.replicas().count().to_string()),
            (
                "num-other-sentinels",
                sentinels.saturating_sub(1).to_string(),
            ),
            ("quorum", (sentinels / 2 + 1).to_string()),
        ]);
        map(fields)
    }

    fn replica(&self, node: &Report) -> Reply {
        let master = &self.topology.master.address;
        let mut fields = describe(node.address.name(), node, node.address.port(), "slave");
        fields.extend([
            ("role-reported", "slave".into()),
            ("master-link-down-time", "0".into()),
            (
                "master-link-status",
                if node.is_down() { "err" } else { "ok" }.into(),
            ),
            ("master-host", master.address().into()),
            ("master-port", master.port().to_string()),
            ("slave-priority", "100".into()),
            ("slave-repl-offset", "0".into()),
            ("replica-announced", "1".into()),
        ]);
        map(fields)
    }
}

/// Returns the fields that all kinds of entry have. Predis finds the first five by their positions.
fn describe(name: &str, node: &Report, port: u16, kind: &str) -> Fields {
    let flags = if node.is_down() {
        format!("s_down,{kind},disconnected")
    } else {
        kind.into()
    };
    vec![
        ("name", name.into()),
        ("ip", node.address.address().into()),
        ("port", port.to_string()),
        ("runid", node.run_id.clone()),
        ("flags", flags),
        (
            "down-after-milliseconds",
            DOWN_AFTER.as_millis().to_string(),
        ),
    ]
}

fn map(fields: Fields) -> Reply {
    let pair = |(name, value): (&'static str, String)| (name, Reply::Bytes(value.into()));
    Reply::fields(fields.into_iter().map(pair).collect())
}
