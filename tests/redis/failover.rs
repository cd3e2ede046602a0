//! Runs the linearizability checker over the Redis port while nodes are killed.

use std::cell::Cell;
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use crate::common::checker::workload::Versioned;
use crate::common::checker::{CallError, KeyValueStore, Workload};
use crate::common::load::run_for_a_while;
use crate::common::stores::Stores;
use crate::common::{SOON, eventually};
use crate::crowds::crowd;
use crate::order_workload::OrderWorkload;
use crate::resp::{Resp, eval};
use crate::{REDIS, connect_to, port_of};

/// How a client writes.
#[derive(Clone, Copy, PartialEq)]
enum Style {
    /// By plain commands, and with `WATCH` for conditions.
    Commands,
    /// By transactions that also write the same name in another database, and with `WATCH` for conditions.
    Batches,
    Scripts,
}

/// A client that moves on to the next node when its connection breaks. It never repeats a command.
struct Client {
    ports: Vec<u16>,
    connection: Option<Resp<TcpStream>>,
    style: Style,
    database: u8,
    /// The value that a script expects.
    last_read: Option<Vec<u8>>,
}

impl Client {
    fn call(&mut self, command: &str) -> Result<String, CallError> {
        while self.connection.is_none() {
            self.ports.rotate_left(1);
            self.connection = connect_to(self.ports[0]).ok();
            let select = format!("SELECT {}", self.database);
            self.connection
                .take_if(|connection| connection.try_call(&select).is_err());
        }
        match self.connection.as_mut().unwrap().try_call(command) {
            Ok(error) if error.starts_with('-') || error.starts_with("[-") => {
                Err(CallError::new(error))
            }
            Ok(reply) => Ok(reply),
            Err(e) => {
                self.connection = None;
                let (text, is_expected) = (e.to_string(), true);
                Err(CallError { text, is_expected })
            }
        }
    }
}

/// Keys and values are sent in hexadecimal digits, because the test's client splits commands at spaces.
fn write_command(key: &[u8], value: Option<&[u8]>) -> String {
    match value {
        Some(value) => format!("SET {} {}", hex::encode(key), hex::encode(value)),
        None => format!("DEL {}", hex::encode(key)),
    }
}

fn from_hex(reply: &str) -> Option<Vec<u8>> {
    Some(hex::decode(reply.strip_prefix('"')?).unwrap())
}

/// Keeps all keys as the fields of one hash, so that a lost update of any field is a violation.
struct Fields(Client);

impl KeyValueStore for Fields {
    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, CallError> {
        Ok(from_hex(
            &self.0.call(&format!("HGET hash {}", hex::encode(key)))?,
        ))
    }

    fn put(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), CallError> {
        let command = format!("H{}", write_command(key, value).replacen(' ', " hash ", 1));
        self.0.call(&command).map(drop)
    }
}

/// Keeps the values of a key in a list, with the latest at the end. A late or repeated push is a violation.
struct Lists(Client);

impl KeyValueStore for Lists {
    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, CallError> {
        Ok(from_hex(
            &self.0.call(&format!("LINDEX {} -1", hex::encode(key)))?,
        ))
    }

    fn put(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), CallError> {
        let command = match value {
            Some(value) => format!("RPUSH {} {}", hex::encode(key), hex::encode(value)),
            None => format!("LTRIM {} 1 0", hex::encode(key)),
        };
        self.0.call(&command).map(drop)
    }
}

impl KeyValueStore for Client {
    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, CallError> {
        Ok(from_hex(&self.call(&format!("GET {}", hex::encode(key)))?))
    }

    fn put(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), CallError> {
        let write = write_command(key, value);
        match self.style {
            Style::Commands => self.call(&write).map(drop),
            Style::Scripts => self
                .call(&eval("redis.call(unpack(ARGV))", &format!("0 {write}")))
                .map(drop),
            Style::Batches => {
                let (other, back) = (
                    format!("INCR {}", hex::encode(key)),
                    format!("SELECT {}", self.database),
                );
                let commands = [
                    "UNWATCH", "MULTI", &write, "SELECT 2", &other, &back, "EXEC",
                ];
                commands
                    .iter()
                    .try_for_each(|command| self.call(command).map(drop))
            }
        }
    }

    /// The connection remembers the version, so the checker only gets a stand-in.
    fn read(&mut self, key: &[u8]) -> Result<Option<Versioned>, CallError> {
        self.call("UNWATCH")?;
        self.call(&format!("WATCH {}", hex::encode(key)))?;
        self.last_read = self.get(key)?;
        Ok(Some((self.last_read.clone(), 1)))
    }

    fn put_if(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        version: i64,
    ) -> Result<bool, CallError> {
        if version == 0 && value.is_some() {
            return Ok(self.call(&(write_command(key, value) + " NX"))? == "+OK");
        }
        if version == 0 {
            return Ok(self.get(key)?.is_none());
        }
        if let (Style::Scripts, Some(expected)) = (self.style, &self.last_read) {
            let script =
                "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call(unpack(ARGV, 2))";
            let arguments = format!(
                "1 {} {} {}",
                hex::encode(key),
                hex::encode(expected),
                write_command(key, value)
            );
            return Ok(self.call(&eval(script, &arguments))? != "$-1");
        }
        self.call("MULTI")?;
        self.call(&write_command(key, value))?;
        Ok(self.call("EXEC")? != "*-1")
    }
}

#[test]
fn the_port_is_linearizable_while_nodes_are_killed() {
    long_test!();
    check_while_nodes_are_killed(0);
}

#[test]
fn another_database_is_linearizable_while_nodes_are_killed() {
    long_test!();
    check_while_nodes_are_killed(1);
}

fn check_while_nodes_are_killed(database: u8) {
    let mut stores = Stores::start(4, &REDIS);
    let _crowds = [crowd(&stores.nodes[0]), crowd(&stores.nodes[2])];
    let ports: Vec<u16> = stores.nodes.iter().map(port_of).collect();
    let clients = Cell::new(0);
    let connect = || {
        let mut ports = ports.clone();
        ports.rotate_left(clients.replace(clients.get() + 1) % 4);
        let style = [Style::Commands, Style::Batches, Style::Scripts][clients.get() % 3];
        Client {
            ports,
            connection: None,
            style,
            database,
            last_read: None,
        }
    };
    let load = Workload::start("key", 6, 6, connect);
    let hash = Workload::start("field", 4, 3, || Fields(connect()));
    let lists = Workload::start("list", 4, 3, || Lists(connect()));
    let run_all = || [&load, &hash, &lists].into_iter().for_each(run_for_a_while);
    for _ in 0..2 {
        run_all();
        stores.kill(0);
    }
    run_all();
    for report in [
        load.finish([connect(), connect()]),
        hash.finish([Fields(connect())]),
        lists.finish([Lists(connect())]),
    ] {
        assert!(report.is_clean(), "{}", report.problems.join("\n"));
    }
}

#[test]
fn locks_and_subscribers_see_the_right_order_while_nodes_are_killed() {
    let mut stores = Stores::start(3, &REDIS);
    let ports: Vec<u16> = stores.nodes.iter().map(port_of).collect();
    let pause = || thread::sleep(Duration::from_millis(2));
    OrderWorkload::check(
        3,
        |node| connect_to(ports[node]),
        pause,
        |load| {
            eventually("the clients work", SOON, || load.progress() > 30);
            stores.kill(0);
            let before = load.progress();
            eventually("the clients go on", SOON, || load.progress() > before + 30);
        },
    );
}
