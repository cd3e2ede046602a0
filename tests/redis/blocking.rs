//! Tests blocking commands on real sockets. The simulator has their failures, and `differential` has their replies.

use std::io::Write;
use std::net::TcpStream;

use crate::common::{NodeProcess, SOON, eventually};
use crate::resp::{Resp, encode};
use crate::{connect, start};

fn send(node: &NodeProcess, commands: &[&str]) -> Resp<TcpStream> {
    let mut client = connect(node);
    let requests = Vec::from_iter(commands.iter().map(|command| encode(command)));
    client.0.get_mut().write_all(&requests.concat()).unwrap();
    client
}

fn expect_waiters(client: &mut Resp<TcpStream>, count: usize) {
    let line = format!("blocked_clients:{count}\r");
    eventually(&line, SOON, || client.call("INFO clients").contains(&line));
}

#[test]
fn hundreds_of_waiters_take_no_thread_and_get_items_in_their_order() {
    let node = start(&[]);
    let mut client = connect(&node);
    let mut waiters = Vec::from_iter((1..=300).map(|count| {
        let waiter = send(&node, &["BRPOP other q 0"]);
        expect_waiters(&mut client, count);
        waiter
    }));
    eventually("the waiters have no threads", SOON, || {
        let threads = std::fs::read_dir(format!("/proc/{}/task", node.id()));
        threads.unwrap().count() < 60
    });
    for (nth, some) in waiters.chunks_mut(100).enumerate() {
        client.call(&format!("LPUSH q{}", format!(" {nth}").repeat(100)));
        for waiter in some {
            assert_eq!(waiter.receive().unwrap(), format!("[\"q, \"{nth}]"));
        }
    }
}

#[test]
fn the_replies_before_a_wait_are_sent_and_the_commands_behind_it_wait() {
    let node = start(&[]);
    let mut waiter = send(&node, &["SET a 1", "BLPOP q 0", "INCR a", "BLPOP q 0.01"]);
    assert_eq!(waiter.receive().unwrap(), "+OK");
    let mut client = connect(&node);
    expect_waiters(&mut client, 1);
    assert_eq!(client.pipeline(&["GET a", "RPUSH q x"]), ["\"1", ":1"]);
    assert_eq!(
        [(); 3].map(|()| waiter.receive().unwrap()),
        ["[\"q, \"x]", ":2", "*-1"]
    );
}

#[test]
fn a_waiter_that_closes_its_connection_is_forgotten_even_with_unread_commands() {
    let node = start(&[]);
    let (mut waiter, mut client) = (send(&node, &["BLPOP q 0"]), connect(&node));
    expect_waiters(&mut client, 1);
    let behind = format!("SET a {}", "x".repeat(1 << 20));
    waiter.0.get_mut().write_all(&encode(&behind)).unwrap();
    drop(waiter);
    expect_waiters(&mut client, 0);
    assert_eq!(client.pipeline(&["RPUSH q x", "LLEN q"]), [":1", ":1"]);
}

#[test]
fn a_node_that_stops_waits_until_a_slow_client_has_received_its_item() {
    let mut node = start(&[]);
    let (mut waiter, mut client) = (send(&node, &["BLPOP q 0"]), connect(&node));
    expect_waiters(&mut client, 1);
    client.call(&format!("RPUSH q {}", "x".repeat(1 << 20)));
    expect_waiters(&mut client, 0);
    let stopping = std::thread::spawn(move || node.interrupt());
    assert!(client.receive().is_err());
    waiter.0.get_mut().write_all(&encode("PING")).unwrap();
    assert_eq!(waiter.receive().unwrap().len(), (1 << 20) + 7);
    assert!(stopping.join().unwrap().success());
}

#[test]
fn a_wait_ends_when_it_is_unblocked_or_its_group_is_gone() {
    let node = start(&[]);
    let mut client = connect(&node);
    let id = connect(&node).call("CLIENT ID")[1..]
        .parse::<u32>()
        .unwrap();
    let read = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";
    for (nth, (wait, end, reply)) in [
        ("BLMOVE q r LEFT LEFT 0", "CLIENT UNBLOCK ID", "*-1"),
        ("BZPOPMAX z 0", "CLIENT UNBLOCK ID ERROR", "-UNBLOCKED"),
        (read, "XGROUP DESTROY s g", "-NOGROUP"),
        (read, "DEL s", "-NOGROUP"),
        ("BLMOVE q s LEFT LEFT 0", "RPUSH q kept", "-WRONGTYPE"),
    ]
    .into_iter()
    .enumerate()
    {
        client.call("XGROUP CREATE s g $ MKSTREAM");
        let mut waiter = send(&node, &[wait]);
        expect_waiters(&mut client, 1);
        let end = end.replace("ID", &(id + 1 + nth as u32).to_string());
        assert_eq!(client.call(&end), ":1");
        assert!(waiter.receive().unwrap().starts_with(reply), "{end}");
    }
    assert_eq!(
        client.pipeline(&["CLIENT UNBLOCK 1", "LLEN q"]),
        [":0", ":1"]
    );
}

#[test]
fn waiters_are_not_evicted_for_new_connections() {
    let node = start(&["--max-connections=20"]);
    let mut waiter = send(&node, &["BLPOP q 0"]);
    expect_waiters(&mut connect(&node), 1);
    let mut others = Vec::from_iter((0..60).map(|_| send(&node, &["PING"])));
    others[59].receive().unwrap();
    others[59].call("RPUSH q x");
    assert_eq!(waiter.receive().unwrap(), "[\"q, \"x]");
}

#[test]
fn waiters_for_many_keys_are_refused_before_they_take_the_memory_of_other_commands() {
    let node = start(&["--max-work-memory=67108864", "--max-value=2M"]);
    let keys = String::from_iter((0..1_000).map(|number| format!(" q{number}")));
    let (wait, mut client) = (format!("BLPOP{keys} 0"), connect(&node));
    let _waiters = Vec::from_iter((1..=3).map(|count| {
        let waiter = send(&node, &[&wait]);
        expect_waiters(&mut client, count);
        waiter
    }));
    assert!(client.call(&wait).starts_with("-OOM the waiting clients"));
    assert_eq!(
        client.call(&format!("RPUSH q0 {}", "x".repeat(1_500_000))),
        ":1"
    );
    expect_waiters(&mut client, 2);
}
