//! The commands with which the clients of Sentinel find a master, and check what they have found.

use super::definition::Handler::{Operator, Server};
use super::definition::{Command, Context, ServerCommand, command};
use super::rights::NO_RIGHT;
use crate::base::location::Location;
use crate::node::redis_errors::Refusal;
use crate::redis::state::client::Client;
use crate::redis::wire::reply::{Outcome, Reply};
use crate::redis::workers::Effort;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("role", 1, "", Server(ServerCommand {
        subcommands: &[], requires: NO_RIGHT, effort: Effort::Brief, also_for: &[], run: role,
    })),
    command("sentinel", -2, "MASTERS|MASTER|GET-MASTER-ADDR-BY-NAME|SENTINELS|REPLICAS,[name]", Operator(
        &[
            ("masters", 0, 0), ("master", 1, 1), ("get-master-addr-by-name", 1, 1),
            ("primaries", 0, 0), ("primary", 1, 1), ("get-primary-addr-by-name", 1, 1),
            ("sentinels", 1, 1), ("replicas", 1, 1), ("slaves", 1, 1),
        ],
        NO_RIGHT, sentinel,
    )),
];

const TURNED_OFF: Reply = Reply::refusal(
    Refusal::Unsupported,
    "ERR unknown command 'sentinel': start the nodes with --redis-sentinel NAME",
);

fn role(_: &Context<'_>, _: &[&[u8]]) -> Outcome {
    Ok(Reply::Array(vec![
        Reply::string("master"),
        Reply::Integer(0),
        Reply::Array(Vec::new()),
    ]))
}

/// A node that cannot serve does not know the master at all. If it reported a master that is down, some clients would
/// wait for a failover instead of asking the next node.
fn sentinel(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let service = &client.service;
    let sentinel = service.sentinel.as_ref().ok_or(TURNED_OFF)?;
    let (address, others) = (&sentinel.address, sentinel.others());
    let serves = service.store.serves_clients();
    let is_known = serves
        && arguments
            .get(1)
            .is_none_or(|name| *name == sentinel.name.as_bytes());
    let master = || {
        let mut fields = describe(&sentinel.name, address, "master");
        fields.extend([
            ("role-reported", Reply::string("master")),
            ("config-epoch", Reply::string("0")),
            ("num-slaves", Reply::string("0")),
            (
                "num-other-sentinels",
                Reply::string(&others.len().to_string()),
            ),
            ("quorum", Reply::string("1")),
        ]);
        Reply::fields(fields)
    };
    let items = match arguments[0].to_ascii_lowercase().as_slice() {
        b"masters" | b"primaries" => Vec::from_iter(is_known.then(master)),
        b"get-master-addr-by-name" | b"get-primary-addr-by-name" => {
            // Predis takes a nil as final, and Ruby's client an error. Both move on if the connection breaks.
            if !serves {
                client.hang_up();
            }
            if !is_known {
                return Ok(Reply::NilArray);
            }
            vec![
                Reply::string(address.address()),
                Reply::string(&address.port().to_string()),
            ]
        }
        _ if !is_known => return Err(Reply::error("ERR No such master with that name")),
        b"master" | b"primary" => return Ok(master()),
        b"sentinels" => others
            .iter()
            .map(|other| Reply::fields(describe(other.name(), other, "sentinel")))
            .collect(),
        // Clients would reject any node as a replica, because its role is `master`.
        _ => Vec::new(),
    };
    Ok(Reply::Array(items))
}

fn describe(name: &str, address: &Location, flags: &str) -> Vec<(&'static str, Reply)> {
    vec![
        ("name", Reply::string(name)),
        ("ip", Reply::string(address.address())),
        ("port", Reply::string(&address.port().to_string())),
        ("runid", Reply::string(address.name())),
        ("flags", Reply::string(flags)),
    ]
}
