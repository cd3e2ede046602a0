//! Tests pub/sub while links and nodes fail.

use thrifty_p2p::sys::simulated::net::TcpStream;

use super::redis::resp::Resp;
use super::redis::{OPTIONS, connect};
use super::redis_crowds::{cluster_of, together};
use crate::cluster::Cluster;
use crate::kernel::{Link, address_of, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};

fn subscribe(stream: &TcpStream) -> Resp<&TcpStream> {
    stream.set_read_timeout(Some(ms(20_000))).unwrap();
    let mut subscriber = Resp::new(stream);
    assert_eq!(subscriber.call("SUBSCRIBE c"), "[\"subscribe, \"c, :1]");
    subscriber
}

fn assert_receives(subscriber: &mut Resp<&TcpStream>, count: usize) {
    for number in 0..count {
        assert_eq!(
            subscriber.receive().unwrap(),
            format!("[\"message, \"c, \"{number}]")
        );
    }
}

#[test]
fn messages_arrive_once_and_in_order_although_the_calls_that_carry_them_are_repeated() {
    simulate_seeds(4, |seed| {
        let cluster = cluster_of(3, seed, "");
        let streams = [1, 2].map(connect);
        let (mut publisher, mut subscriber) = (Resp::new(&streams[0]), subscribe(&streams[1]));
        cluster.spoil(&[1], &[2], Link::DelaysCalls("deliver", ms(1_500)));
        for number in 0..40 {
            publisher.call(&format!("PUBLISH c {number}"));
            sleep(ms(100));
            if number == 15 {
                cluster.heal();
                cluster.spoil(&[2], &[1], Link::Breaks(8));
            }
        }
        assert_receives(&mut subscriber, 40);
    });
}

#[test]
fn a_node_that_hangs_delays_a_publisher_only_once() {
    simulate_seeds(4, |seed| {
        let cluster = cluster_of(3, seed, "");
        let streams = [1, 2].map(connect);
        let (mut publisher, mut subscriber) = (Resp::new(&streams[0]), subscribe(&streams[1]));
        cluster.stop(3);
        let began = now();
        for number in 0..10 {
            assert_eq!(publisher.call(&format!("PUBLISH c {number}")), ":1");
        }
        assert!(now() - began < ms(2_000), "{:?}", now() - began);
        assert_receives(&mut subscriber, 10);
    });
}

#[test]
fn a_subscription_at_a_joining_node_is_confirmed_only_when_every_member_reaches_it() {
    simulate_seeds(8, |seed| {
        let mut cluster = cluster_of(4, seed, "");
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
        let cluster = cluster_of(3, seed, "");
        let streams = [1, 3].map(connect);
        let (mut publisher, mut subscriber) = (Resp::new(&streams[0]), subscribe(&streams[1]));
        cluster.stop(3);
        sleep(ms([5_000, 15_000][seed as usize / 2 % 2]));
        cluster.split(&[3], Link::Delays(ms(50)));
        cluster.resume(3);
        let newcomer = connect(3);
        subscribe(&newcomer);
        assert_eq!(publisher.call("PUBLISH c 0"), ":2");
        assert_receives(&mut subscriber, 1);
    });
}

#[test]
fn a_node_without_a_quorum_confirms_no_subscription() {
    simulate(2, || {
        let cluster = Cluster::of(3, &format!("{OPTIONS} --on-split stop"));
        cluster.split(&[3], Link::Drops);
        sleep(ms(5_000));
        let reply = Resp::new(&connect(3)).call("SUBSCRIBE c");
        assert!(reply.starts_with("-TRYAGAIN"), "{reply}");
    });
}
