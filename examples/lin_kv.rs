//! An adapter for the `lin-kv` workload of Maelstrom, or of any other test tool that uses the same protocol
//! (one JSON message per line on stdin and stdout). `examples/lab/maelstrom.md` shows how to use it.
//!
//! The adapter is a client of a store that is already running. Each adapter process calls a different store
//! node, as long as there are enough nodes, and switches to the next node if its own node fails.

use std::io::stdin;
use std::process::ExitCode;

use clap::Parser;
use serde_json::{Value, json};
use thrifty_p2p::cli::{self, ClientOptions};
use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::client::{Conditional, StoreClient};
use thrifty_p2p::error::Error;
use thrifty_p2p::location::Location;
use thrifty_p2p::rpc::dialer::Dialer;

/// The error codes of Maelstrom's protocol. Only `CRASH` means that the operation may have taken effect.
const CRASH: u32 = 13;
const NOT_SUPPORTED: u32 = 10;
const UNAVAILABLE: u32 = 11;
const MALFORMED: u32 = 12;
const MISSING: u32 = 20;
const DIFFERS: u32 = 22;

/// Serves Maelstrom's lin-kv workload from a running store
#[derive(Parser)]
#[command(disable_help_flag = true)]
struct Options {
    #[command(flatten)]
    client: ClientOptions,
}

/// An error code of the protocol, and its message.
type Failure = (u32, String);

/// One Maelstrom node, which is a client of the store.
struct Node {
    dialer: Dialer,
    nodes: Vec<Location>,
    store: StoreClient,
}

impl Node {
    /// Executes a request and returns the body of the reply.
    fn answer(&mut self, request: &Value) -> Result<Value, Failure> {
        let field = |name: &str| match request.get(name) {
            Some(value) => Ok(value.to_string().into_bytes()),
            None => Err((MALFORMED, format!("the request has no field `{name}`"))),
        };
        match request["type"].as_str().unwrap_or_default() {
            "init" => {
                self.choose_node(request);
                Ok(json!({ "type": "init_ok" }))
            }
            "read" => {
                let (value, _) = self.read(&field("key")?)?;
                let value: Value =
                    serde_json::from_slice(&value).map_err(|e| (CRASH, e.to_string()))?;
                Ok(json!({ "type": "read_ok", "value": value }))
            }
            "write" => {
                let written = self.store.put(&field("key")?, &field("value")?);
                written.map_err(|e| (CRASH, e.to_string()))?;
                Ok(json!({ "type": "write_ok" }))
            }
            "cas" => {
                self.swap(&field("key")?, &field("from")?, &field("to")?)?;
                Ok(json!({ "type": "cas_ok" }))
            }
            other => Err((NOT_SUPPORTED, format!("unknown message type {other:?}"))),
        }
    }

    /// Picks a store node by this node's position in the `init` message, so that the load is spread out.
    fn choose_node(&mut self, init: &Value) {
        let names = init["node_ids"].as_array().into_iter().flatten();
        let before = names.take_while(|name| **name != init["node_id"]);
        let first = before.count() % self.nodes.len();
        self.nodes.rotate_left(first);
        self.store = StoreClient::of(self.dialer.clone(), self.nodes.clone());
    }

    /// Returns the value of a key and its version.
    fn read(&self, key: &[u8]) -> Result<(Vec<u8>, i64), Failure> {
        let read = self.store.read(key);
        let read = read.map_err(|e| (UNAVAILABLE, e.to_string()))?;
        let value = read.value.ok_or((MISSING, "the key has no value".into()))?;
        Ok((value, read.version))
    }

    /// Writes `to` if the key has the value `from`.
    fn swap(&self, key: &[u8], from: &[u8], to: &[u8]) -> Result<(), Failure> {
        loop {
            let (value, version) = self.read(key)?;
            if value != from {
                let value = String::from_utf8_lossy(&value);
                return Err((DIFFERS, format!("the key has the value {value}")));
            }
            let written = self.store.put_if(key, to, version);
            // If the version differs, another client wrote the key after our read, so try again.
            if let Conditional::Written(_) = written.map_err(|e| (CRASH, e.to_string()))? {
                return Ok(());
            }
        }
    }
}

fn main() -> ExitCode {
    cli::run(true, |options: Options| {
        let (dialer, peer) = options.client.store_peer()?;
        let nodes = RingClient::of(dialer.clone(), &peer)?.nodes();
        let store = StoreClient::of(dialer.clone(), nodes.clone());
        let mut node = Node {
            dialer,
            nodes,
            store,
        };
        for line in stdin().lines() {
            let message: Value = serde_json::from_str(&line.map_err(Error::Io)?)
                .map_err(|e| Error::Usage(format!("an input line is not valid JSON: {e}")))?;
            let request = &message["body"];
            let mut body = node.answer(request).unwrap_or_else(
                |(code, text)| json!({ "type": "error", "code": code, "text": text }),
            );
            body["in_reply_to"] = request["msg_id"].clone();
            let reply = json!({ "src": message["dest"], "dest": message["src"], "body": body });
            cli::print(&[reply.to_string().as_bytes(), b"\n"])?;
        }
        Ok(ExitCode::SUCCESS)
    })
}
