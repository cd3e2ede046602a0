//! `Role`: what `ROLE`, `INFO replication` and `HELLO` tell the clients and load balancers that check a node.
//!
//! All offsets are 0, because no replica is ever behind.

use std::time::Duration;

use super::definition::Handler::Server;
use super::definition::{Command, Context, Place, ServerCommand, command};
use super::rights::NO_RIGHT;
use crate::base::location::Location;
use crate::redis::sentinel::Port;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{Outcome, Reply};
use crate::redis::workers::Effort;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("role", 1, "", Server(ServerCommand {
        subcommands: &[], requires: NO_RIGHT, effort: Effort::Brief, place: Place::Origin,
        also_for: &[], run: role,
    })),
];

pub(super) enum Role {
    MasterOf(Vec<Location>),
    ReplicaOf(Location),
    /// Clients should use another node. A balancer must find neither a master nor a replica here.
    Unavailable,
}

impl Role {
    pub fn of(service: &Service) -> Role {
        let Some(sentinel) = &service.sentinel else {
            return if service.store.serves_clients() {
                Role::MasterOf(Vec::new())
            } else {
                Role::Unavailable
            };
        };
        let Some(topology) = sentinel.topology(&service.store, Duration::ZERO) else {
            return Role::Unavailable;
        };
        if topology.master.address != sentinel.address {
            return Role::ReplicaOf(topology.master.address.clone());
        }
        let replicas = topology.replicas().filter(|node| !node.is_down());
        Role::MasterOf(replicas.map(|node| node.address.clone()).collect())
    }

    /// Returns the name that `HELLO` uses.
    pub fn name(&self) -> &'static str {
        match self {
            Role::MasterOf(_) => "master",
            Role::ReplicaOf(_) => "replica",
            Role::Unavailable => "unavailable",
        }
    }

    /// Returns the lines of `INFO replication`.
    pub fn info(&self) -> String {
        match self {
            Role::MasterOf(replicas) => {
                let mut text = format!("role:master\r\nconnected_slaves:{}\r\n", replicas.len());
                for (number, replica) in replicas.iter().enumerate() {
                    let (ip, port) = (replica.address(), replica.port());
                    text += &format!(
                        "slave{number}:ip={ip},port={port},state=online,offset=0,lag=0\r\n"
                    );
                }
                text + "master_repl_offset:0\r\n"
            }
            Role::ReplicaOf(master) => format!(
                "role:slave\r\nmaster_host:{}\r\nmaster_port:{}\r\nmaster_link_status:up\r\n\
                 master_last_io_seconds_ago:0\r\nmaster_sync_in_progress:0\r\nslave_repl_offset:0\r\n\
                 slave_priority:100\r\nslave_read_only:0\r\nconnected_slaves:0\r\nmaster_repl_offset:0\r\n",
                master.address(),
                master.port()
            ),
            Role::Unavailable => "role:unavailable\r\nconnected_slaves:0\r\n".into(),
        }
    }
}

fn role(Context { service, .. }: &Context<'_>, _: &[&[u8]]) -> Outcome {
    if service.kind == Port::Sentinel {
        let names = service
            .sentinel
            .iter()
            .map(|sentinel| Reply::string(&sentinel.name));
        return Ok(Reply::Array(vec![
            Reply::string("sentinel"),
            Reply::Array(names.collect()),
        ]));
    }
    let replica_of = |host: &str, port: u16, link: &str, offset: i64| {
        let [role, host, link] = ["slave", host, link].map(Reply::string);
        vec![
            role,
            host,
            Reply::Integer(port.into()),
            link,
            Reply::Integer(offset),
        ]
    };
    Ok(Reply::Array(match Role::of(service) {
        Role::MasterOf(replicas) => {
            let entry = |at: &Location| {
                Reply::Array(
                    [at.address(), &at.port().to_string(), "0"]
                        .map(Reply::string)
                        .into(),
                )
            };
            vec![
                Reply::string("master"),
                Reply::Integer(0),
                Reply::Array(replicas.iter().map(entry).collect()),
            ]
        }
        Role::ReplicaOf(master) => replica_of(master.address(), master.port(), "connected", 0),
        // Typed clients cannot parse another role here, and Ruby's client takes an error for the role that it wants.
        Role::Unavailable => replica_of("?", 0, "connect", -1),
    }))
}
