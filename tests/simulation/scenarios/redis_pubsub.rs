//! Tests pub/sub while links and nodes fail.

use std::io::{ErrorKind, Write};

use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use super::redis::resp::{Resp, encode};
use super::redis::{OPTIONS, connect};
use super::redis_crowds::{cluster_of, together};
use crate::cluster::Cluster;
use crate::kernel::{Link, address_of, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::next_call;
use crate::trial::{SLOW_DISK, Trial};

pub fn subscribe(stream: &TcpStream) -> Resp<&TcpStream> {
    stream.set_read_timeout(Some(ms(20_000))).unwrap();
    let mut subscriber = Resp::new(stream);
    assert_eq!(subscriber.call("SUBSCRIBE c"), "[\"subscribe, \"c, :1]");
    subscriber
}

pub fn assert_receives(subscriber: &mut Resp<&TcpStream>, count: usize) {
    for number in 0..count {
        assert_eq!(
            subscriber.receive().unwrap(),
            format!("[\"message, \"c, \"{number}]")
        );
    }
}

#[track_caller]
pub fn assert_closed(subscriber: &mut Resp<&TcpStream>) {
    let next = subscriber.receive().map_err(|e| e.kind());
    assert!(
        matches!(
            next,
            Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
        ),
        "{next:?}"
    );
}

#[test]
fn messages_arrive_once_and_in_order_although_the_calls_that_carry_them_are_repeated() {
    simulate(4, || {
        let cluster = cluster_of(3, "");
        let streams = [1, 2].map(connect);
        let (mut publisher, mut subscriber) = (Resp::new(&streams[0]), subscribe(&streams[1]));
        for number in 0..40 {
            if number % 10 == 0 {
                cluster.spoil(&[1], &[2], Link::DelaysCalls("deliver", ms(1_500)));
            }
            writeln!(&streams[0], "PUBLISH c {number}").unwrap();
            sleep(ms(100));
            cluster.heal();
            assert_eq!(publisher.receive().unwrap(), ":1");
            cluster.spoil(&[2], &[1], Link::Breaks(8));
        }
        assert_receives(&mut subscriber, 40);
    });
}

#[test]
fn a_node_that_hangs_delays_a_publisher_only_once() {
    simulate(4, || {
        let cluster = cluster_of(3, "");
        let streams = [1, 2].map(connect);
        let (mut publisher, mut subscriber) = (Resp::new(&streams[0]), subscribe(&streams[1]));
        cluster.stop(3);
        assert_eq!(publisher.call("PUBLISH c 0"), ":1");
        let began = now();
        for number in 1..10 {
            assert_eq!(publisher.call(&format!("PUBLISH c {number}")), ":1");
        }
        assert!(now() - began < ms(1_000), "{:?}", now() - began);
        assert_receives(&mut subscriber, 10);
    });
}

#[test]
fn a_subscription_at_a_joining_node_is_confirmed_only_when_every_member_reaches_it() {
    simulate(8, || {
        let mut cluster = cluster_of(4, "");
        let publishers = [1, 2, 3, 4].map(connect);
        cluster.spoil(&[1, 2, 3, 5], &[4], Link::Delays(ms(100)));
        cluster.start(5);
        let stream = loop {
            match TcpStream::connect_timeout(&(address_of(5), 6379).into(), ms(1_000)) {
                Ok(stream) => break stream,
                Err(_) => sleep(ms(1)),
            }
        };
        subscribe(&stream);
        assert_eq!(
            together(4, |number| Resp::new(&publishers[number])
                .call("PUBLISH c m")),
            [":1"; 4]
        );
    });
}

#[test]
fn a_node_that_returns_after_a_hang_gets_messages_again() {
    simulate_seeds(4, |seed| {
        let cluster = cluster_of(3, "");
        cluster.stop(3);
        sleep(ms([5_000, 15_000][seed as usize % 2]));
        cluster.split(&[3], Link::Delays(ms(50)));
        cluster.resume(3);
        let newcomer = connect(3);
        let mut subscriber = subscribe(&newcomer);
        assert_eq!(Resp::new(&connect(1)).call("PUBLISH c 0"), ":1");
        assert_receives(&mut subscriber, 1);
    });
}

#[test]
fn a_node_without_a_quorum_confirms_no_subscription_and_no_message() {
    simulate(2, || {
        let cluster = Cluster::of(3, OPTIONS);
        cluster.split(&[3], Link::Drops);
        sleep(ms(5_000));
        for command in ["SUBSCRIBE c", "PUBLISH c m", "PUBSUB NUMSUB c"] {
            let reply = Resp::new(&connect(3)).call(command);
            assert!(reply.starts_with("-UNAVAILABLE"), "{reply}");
        }
    });
}

#[test]
fn only_the_subscribers_of_a_node_that_is_cut_off_or_hangs_lose_their_connections() {
    simulate_seeds(2, |seed| {
        let cluster = cluster_of(3, "");
        let streams = [1, 2, 3].map(connect);
        let (mut healthy, mut deaf) = (subscribe(&streams[1]), subscribe(&streams[2]));
        let (mut publisher, hangs) = (Resp::new(&streams[0]), seed % 2 == 0);
        if hangs {
            cluster.stop(3);
        } else {
            cluster.split(&[3], Link::Drops);
        }
        assert_eq!(publisher.call("PUBLISH other m"), ":0");
        assert_eq!(publisher.call("PUBLISH c 0"), ":1");
        if hangs {
            (&streams[2]).write_all(b"PING\n").unwrap();
            cluster.resume(3);
        }
        assert_closed(&mut deaf);
        assert_receives(&mut healthy, 1);
        cluster.heal();
        cluster.settle();
        assert_eq!(healthy.call("PING"), "[\"pong, \"]");
    });
}

#[test]
fn the_subscribers_of_a_node_that_is_out_of_service_lose_their_connections() {
    simulate(2, || {
        let trial = Trial::start(3, &format!("{OPTIONS} --data"));
        let stream = connect(trial.bad);
        let mut subscriber = subscribe(&stream);
        trial.take_out(SLOW_DISK);
        assert_closed(&mut subscriber);
    });
}

#[test]
fn a_count_waits_for_a_member_that_is_slow_to_answer() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let streams = [1, 2].map(connect);
        let _subscriber = subscribe(&streams[1]);
        cluster.spoil(&[1], &[2], Link::DelaysCalls("deliver", ms(1_500)));
        (&streams[0]).write_all(b"PUBSUB NUMSUB c\n").unwrap();
        sleep(ms(4_000));
        cluster.heal();
        assert_eq!(Resp::new(&streams[0]).receive().unwrap(), "[\"c, :1]");
    });
}

#[test]
fn a_message_that_a_member_does_not_take_in_time_fails_and_closes_its_subscribers() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let streams = [1, 2].map(connect);
        let (mut publisher, mut subscriber) = (Resp::new(&streams[0]), subscribe(&streams[1]));
        cluster.spoil(&[1], &[2], Link::DelaysCalls("deliver", ms(600_000)));
        assert!(publisher.call("PUBLISH c 0").starts_with("-OUTCOMEUNKNOWN"));
        assert!(
            publisher
                .call("PUBSUB NUMSUB c")
                .starts_with("-UNAVAILABLE")
        );
        cluster.heal();
        assert_closed(&mut subscriber);
    });
}

#[test]
fn a_message_that_a_cut_off_node_has_given_up_neither_arrives_late_nor_closes_subscribers() {
    simulate(1, || {
        let cluster = Cluster::of(3, OPTIONS);
        let streams = [1, 2].map(connect);
        let (mut publisher, mut subscriber) = (Resp::new(&streams[0]), subscribe(&streams[1]));
        cluster.split(&[1], Link::Rejects);
        assert!(publisher.call("PUBLISH c late").starts_with('-'));
        cluster.heal();
        cluster.settle();
        assert_eq!(publisher.call("PUBLISH c 0"), ":1");
        assert_receives(&mut subscriber, 1);
    });
}

#[test]
fn the_smaller_side_of_a_partition_closes_its_subscribers() {
    simulate(1, || {
        let (cluster, stream) = (Cluster::of(5, OPTIONS), connect(5));
        let mut subscriber = subscribe(&stream);
        cluster.split(&[4, 5], Link::Rejects);
        assert_closed(&mut subscriber);
    });
}

#[test]
fn a_publishing_node_that_leaves_and_joins_again_closes_no_other_subscriber() {
    simulate(2, || {
        let mut cluster = cluster_of(3, "");
        let streams = [1, 2].map(connect);
        let mut subscriber = subscribe(&streams[1]);
        cluster.spoil(&[1], &[2], Link::DelaysCalls("deliver", ms(100)));
        (&streams[0])
            .write_all(b"MULTI\nSET k v\nPUBLISH c 0\nEXEC\n")
            .unwrap();
        next_call("deliver");
        cluster.leave(1);
        cluster.start(1);
        cluster.settle();
        assert_eq!(Resp::new(&connect(1)).call("PUBLISH c 1"), ":1");
        assert_receives(&mut subscriber, 2);
    });
}

#[test]
fn a_subscriber_that_is_behind_gets_all_counted_messages_before_the_reply_to_quit_or_reset() {
    simulate_seeds(2, |seed| {
        let _cluster = cluster_of(2, "");
        let (command, reply) = [("QUIT", "+OK"), ("RESET", "+RESET")][seed as usize % 2];
        let streams = [1, 2].map(connect);
        let [mut subscriber, mut publisher] = streams.each_ref().map(Resp::new);
        subscriber.call("SUBSCRIBE news");
        // The messages are short, because a connection takes no request while its output overflows.
        let batch = vec![format!("PUBLISH news {}", "x".repeat(100)); 100];
        for _ in 0..30 {
            assert_eq!(publisher.pipeline(&batch), [":1"; 100]);
        }
        (&streams[0]).write_all(&encode(command)).unwrap();
        sleep(ms(100));
        let mut messages = 0;
        while subscriber.receive().unwrap() != reply {
            messages += 1;
        }
        assert_eq!(messages, 3_000);
    });
}
