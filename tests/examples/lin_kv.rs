//! Tests that the `lin_kv` example speaks Maelstrom's protocol.

use std::process::Command;

use serde_json::{Value, json};

use crate::common::stores::Stores;
use crate::common::{example, pipe};

/// The replies of a node of the workbench to these requests, without the texts of errors.
fn replies(peer: &str, name: &str, requests: &[Value]) -> Vec<Value> {
    let init = json!({ "type": "init", "node_id": name, "node_ids": ["n1", "n2"] });
    let mut input = String::new();
    for (number, body) in [&init].into_iter().chain(requests).enumerate() {
        let mut body = body.clone();
        body["msg_id"] = json!(number);
        let message = json!({ "src": "c7", "dest": name, "body": body });
        input += &format!("{message}\n");
    }
    let output = pipe(
        Command::new(example("lin_kv")).args(["-h", peer]),
        input.as_bytes(),
    );
    assert!(output.status.success(), "{output:?}");
    let lines = String::from_utf8(output.stdout).unwrap();
    let reply = |(number, line): (usize, &str)| {
        let mut reply: Value = serde_json::from_str(line).unwrap();
        assert_eq!(
            (&reply["src"], &reply["dest"]),
            (&json!(name), &json!("c7"))
        );
        let body = reply["body"].as_object_mut().unwrap();
        assert_eq!(body.remove("in_reply_to"), Some(json!(number)));
        let is_error = body["type"] == "error";
        assert_eq!(body.remove("text").is_some(), is_error);
        reply["body"].take()
    };
    let mut replies = lines.lines().enumerate().map(reply);
    assert_eq!(replies.next(), Some(json!({ "type": "init_ok" })));
    replies.collect()
}

#[test]
fn nodes_of_a_workbench_read_and_swap_what_another_one_has_written() {
    let stores = Stores::start(2, &[]);
    let peer = stores.nodes[0].at();
    let error = |code: u32| json!({ "type": "error", "code": code });
    let cas =
        |key: u32, from: u32, to: u32| json!({ "type": "cas", "key": key, "from": from, "to": to });
    let read = |key: u32| json!({ "type": "read", "key": key });
    let first = [
        (read(1), error(20)),
        (cas(1, 2, 3), error(20)),
        (
            json!({ "type": "write", "key": 1, "value": 2 }),
            json!({ "type": "write_ok" }),
        ),
        (json!({ "type": "write", "key": 1 }), error(12)),
        (json!({ "type": "dance" }), error(10)),
    ];
    let second = [
        (read(1), json!({ "type": "read_ok", "value": 2 })),
        (cas(1, 3, 4), error(22)),
        (cas(1, 2, 3), json!({ "type": "cas_ok" })),
        (read(1), json!({ "type": "read_ok", "value": 3 })),
    ];
    for (name, steps) in [("n1", &first[..]), ("n2", &second)] {
        let (requests, expected): (Vec<Value>, Vec<Value>) = steps.iter().cloned().unzip();
        assert_eq!(replies(peer, name, &requests), expected);
    }
}
