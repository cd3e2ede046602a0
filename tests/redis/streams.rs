//! Tests what `differential` cannot compare about streams: times, approximate trimming, limits and dumps.

use crate::common::{run, run_with_input};
use crate::resp::eval;
use crate::{connect, start};

fn fill(count: usize, length: usize) -> String {
    let script = format!(
        "for i = 1,{count} do redis.call('xadd',KEYS[1],'*','f',string.rep('x',{length})) end"
    );
    eval(&script, "1 s")
}

#[test]
fn approximate_trimming_removes_whole_blocks_and_leaves_few_large_entries() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.call(&fill(1_000, 1));
    let trims = [
        "XTRIM s MAXLEN ~ 950",
        "XTRIM s MAXLEN ~ 0 LIMIT 250",
        "XTRIM s MAXLEN ~ 555",
        "XTRIM s MAXLEN ~ 0",
    ];
    assert_eq!(client.pipeline(&trims), [":0", ":200", ":200", ":600"]);
    client.call(&fill(30, 10_000));
    assert_eq!(client.call("XTRIM s MAXLEN ~ 10"), ":20");
}

#[test]
fn only_entries_that_have_been_idle_for_long_enough_are_claimed() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.pipeline(&[
        "XADD s 1 f v",
        "XADD s 2 f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g a STREAMS s >",
    ]);
    client.call("XCLAIM s g a 0 2 IDLE 7200000");
    assert!(
        client
            .call("XPENDING s g IDLE 3600000 - + 9")
            .starts_with("[[\"2-0, \"a, :72")
    );
    assert_eq!(
        client.call("XAUTOCLAIM s g b 3600000 0 JUSTID"),
        "[\"0-0, [\"2-0], []]"
    );
    assert_eq!(client.call("XCLAIM s g a 3600000 1 2"), "[]");
}

#[test]
fn one_transaction_can_fill_and_consume_a_long_stream() {
    let node = start(&[]);
    let mut commands = vec![
        "MULTI".to_owned(),
        "XGROUP CREATE s g 0 MKSTREAM".to_owned(),
    ];
    for id in 1..=8_000 {
        commands.push(format!("XADD s {id} f {id:0200}"));
        commands.push("XREADGROUP GROUP g c NOACK STREAMS s >".into());
    }
    commands.extend(["EXEC".into(), "XLEN s".into()]);
    assert_eq!(connect(&node).pipeline(&commands).pop().unwrap(), ":8000");
}

#[test]
fn a_full_stream_refuses_entries_but_can_be_consumed() {
    let node = start(&["--max-value=100000"]);
    let mut client = connect(&node);
    client.call("XGROUP CREATE s g 0 MKSTREAM");
    let replies = client.pipeline(&vec![fill(10, 100); 200]);
    assert!(replies[199].contains("exceeds maximum allowed size"));
    // All entries at once would need too many pending entries, and the refusal must change nothing.
    assert!(
        client
            .call("XREADGROUP GROUP g c STREAMS s >")
            .contains("exceeds maximum")
    );
    let consume = "local count = 0 repeat \
        local found = redis.call('xreadgroup','group','g','c','count',50,'streams',KEYS[1],'>') \
        for _, entry in ipairs(found and found[1][2] or {}) do count = count + redis.call('xack',KEYS[1],'g',entry[1]) end \
        until not found return count";
    assert_eq!(client.call(&eval(consume, "1 s")), client.call("XLEN s"));
}

#[test]
fn a_stream_survives_a_dump_with_its_groups_and_is_shown_readably() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.pipeline(&[
        "XADD short 1-2 a b c d",
        "XADD empty MAXLEN 0 7-7 a b",
        &fill(2_000, 700),
    ]);
    client.pipeline(&[
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c COUNT 1500 STREAMS s >",
    ]);
    let describe = ["short", "empty", "s"].map(|key| format!("XINFO STREAM {key} FULL COUNT 0"));
    let expected = client.pipeline(&describe);
    for format in ["tsv", "csv", "json"] {
        let dump = run("storedump", &["-h", node.at(), "--format", format]).stdout;
        assert_eq!(client.call("DEL short empty s"), ":3");
        assert!(
            run_with_input("storeload", &["-h", node.at(), "-"], &dump)
                .status
                .success()
        );
        assert!(client.pipeline(&describe) == expected, "{format}");
    }
    let get = |more: &[&str]| {
        String::from_utf8(run("storeget", &[&["-h", node.at()], more].concat()).stdout).unwrap()
    };
    assert_eq!(
        get(&["short", "empty"]),
        "stream {1-2: [\"a\", \"b\", \"c\", \"d\"]}\nstream {}\n"
    );
    assert!(get(&["--json", "short"]).contains(r#""items":[["1-2","a","b","c","d"]]"#));
}
