//! Tests the memory of large batches of forwarded writes, which a node buffers whole before it decodes them.

use std::io::Write as _;
use std::net::TcpStream;

use thrift::protocol::{TBinaryInputProtocol, TInputProtocol, TSerializable, TType};
use thrift::protocol::{TBinaryOutputProtocol, TOutputProtocol};
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::{PrimaryReply, StoreSyncClient, TStoreSyncClient, Write, WriteId};
use thrifty_p2p::rpc::dialer::call;

use crate::common::http::{HTTP, get, http_of, metric};
use crate::common::raw::{connect, message};
use crate::common::{NodeProcess, SOON, eventually};

const WRITES: usize = 200;
const VALUE: [u8; 1_000] = [7; 1_000];

fn start() -> NodeProcess {
    NodeProcess::start("storeserver", &[&HTTP[..], &["--bootstrap"]].concat())
}

/// Encodes a call of `write_as_primary` for the keys `{prefix}0`, `{prefix}1` and so on. Its writes have ids and times,
/// as those of a node have, or else the generated code would read them.
fn batch(node: &NodeProcess, prefix: char) -> Vec<u8> {
    let topology = call(StoreSyncClient::new, &node.location, |it| it.topology());
    let generation = topology.unwrap().members.unwrap()[0].generation.unwrap();
    let ask_time = |it: &mut StoreSyncClient<_, _>| it.write_as_primary(vec![], generation);
    let now = call(StoreSyncClient::new, &node.location, ask_time)
        .unwrap()
        .clock
        .unwrap();
    let mut arguments = vec![15, 0, 1, 12];
    arguments.extend((WRITES as u32).to_be_bytes());
    for number in 0..WRITES {
        let (key, value) = (format!("{prefix}{number}").into_bytes(), VALUE.to_vec());
        let id = WriteId::new(prefix as i64, number as i64, None);
        let write = Write::new(key, value, id, false, now + 20_000, now, None, None);
        let mut output = TBinaryOutputProtocol::new(&mut arguments, true);
        write.write_to_out_protocol(&mut output).unwrap();
        output.flush().unwrap();
    }
    arguments.extend([10, 0, 2]);
    arguments.extend(generation.to_be_bytes());
    arguments.push(0);
    message("write_as_primary", &arguments)
}

fn assert_all_written(connection: &TcpStream) {
    let mut input = TBinaryInputProtocol::new(connection, true);
    input.read_message_begin().unwrap();
    assert_eq!(input.read_field_begin().unwrap().id, Some(0));
    let reply = PrimaryReply::read_from_in_protocol(&mut input).unwrap();
    assert_eq!(input.read_field_begin().unwrap().field_type, TType::Stop);
    let results = reply.results.unwrap();
    let written = results.iter().filter(|result| result.version > Some(0));
    assert_eq!(written.count(), WRITES);
}

fn work_memory(node: &NodeProcess) -> usize {
    let metrics = get(&http_of(node), "/metrics").body;
    metric(&metrics, "thrifty_store_work_memory_used_bytes") as usize
}

#[test]
fn a_batch_that_stalls_is_charged_until_it_ends_or_is_cut() {
    let node = start();
    let client = StoreClient::new(node.location.clone());
    for is_cut in [true, false] {
        let (bytes, mut connection) = (batch(&node, 'a'), connect(&node));
        let (most, rest) = bytes.split_at(bytes.len() - 100);
        connection.write_all(most).unwrap();
        eventually("the buffer is charged", SOON, || {
            work_memory(&node) >= most.len()
        });
        client.put(b"other", b"value").unwrap();
        assert!(work_memory(&node) <= 4 * most.len());
        if is_cut {
            drop(connection);
        } else {
            connection.write_all(rest).unwrap();
            assert_all_written(&connection);
        }
        eventually("the memory is free", SOON, || work_memory(&node) == 0);
        assert_eq!(client.get(b"a0").unwrap().is_none(), is_cut);
    }
}

#[test]
fn pipelined_batches_are_all_answered_and_give_their_memory_back() {
    let node = start();
    let (prefixes, mut connection) = (['a', 'b', 'c'], connect(&node));
    let bytes = prefixes.map(|prefix| batch(&node, prefix)).concat();
    connection.write_all(&bytes).unwrap();
    for _ in prefixes {
        assert_all_written(&connection);
    }
    eventually("the memory is free", SOON, || work_memory(&node) == 0);
    let client = StoreClient::new(node.location.clone());
    assert_eq!(client.get(b"c199").unwrap().unwrap(), VALUE);
}
