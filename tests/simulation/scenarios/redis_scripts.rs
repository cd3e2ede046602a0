//! Tests scripts, and other commands that read a key before they write it, on busy keys and during failures.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::redis::connect;
use super::redis::resp::{Resp, eval};
use super::redis_crowds::{cluster_of, together};
use crate::kernel::{Host, Link, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::owners;

fn call(host: Host, command: &str) -> String {
    Resp::new(&connect(host)).call(command)
}

#[test]
fn a_script_takes_effect_and_publishes_once_although_its_primary_is_killed() {
    simulate(4, || {
        let cluster = cluster_of(4, "");
        let [primary, others @ ..] = owners::<4>("n");
        let stream = connect(others[0]);
        let mut subscriber = Resp::new(&stream);
        subscriber.call("SUBSCRIBE c");
        let script = eval(
            "local n = redis.call('incr', KEYS[1]) redis.call('publish', 'c', n) return n",
            "1 n",
        );
        let replies = together(7, |number| {
            if number == 6 {
                sleep(up_to(100));
                cluster.kill(primary);
                return Vec::new();
            }
            Resp::new(&connect(others[number % 3])).pipeline(&[&script; 5])
        });
        let numbers = |texts: Vec<String>| {
            let mut numbers = Vec::from_iter(texts.iter().map(|text| {
                text.trim_matches(|c: char| !c.is_ascii_digit())
                    .parse::<u32>()
                    .expect(text)
            }));
            numbers.sort_unstable();
            numbers
        };
        assert_eq!(numbers(replies.concat()), Vec::from_iter(1..=30));
        assert_eq!(
            numbers(Vec::from_iter(
                (0..30).map(|_| subscriber.receive().unwrap())
            )),
            Vec::from_iter(1..=30)
        );
        assert_eq!(subscriber.call("PING"), "[\"pong, \"]");
    });
}

#[test]
fn a_distant_node_gets_its_turn_at_a_key_that_the_primary_writes_without_a_pause() {
    simulate_seeds(2, |seed| {
        let cluster = cluster_of(3, "--replicas 2");
        let [primary, _, distant] = owners("n");
        cluster.spoil(&[distant], &[primary], Link::Delays(ms(40)));
        let script = eval("return redis.call('incr', KEYS[1])", "1 n");
        let (flood, is_over) = (
            ["INCR n", &script][seed as usize % 2],
            AtomicBool::new(false),
        );
        let counts = together(3, |number| {
            let (host, command) = if number == 0 {
                (distant, &*script)
            } else {
                (primary, flood)
            };
            let (stream, mut count) = (connect(host), 0);
            while !is_over.load(Relaxed) {
                let (began, reply) = (now(), Resp::new(&stream).call(command));
                assert!(
                    reply.starts_with(':') && now() - began < ms(2_000),
                    "{reply} after {:?}",
                    now() - began
                );
                count += 1;
                is_over.fetch_or(number == 0 && count == 5, Relaxed);
            }
            count
        });
        assert_eq!(
            call(primary, "GET n"),
            format!("\"{}", counts.iter().sum::<u32>())
        );
    });
}

#[test]
fn the_commands_that_wait_for_one_key_share_their_rounds() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let [primary, _, asked] = owners("k");
        cluster.spoil(&[asked], &[primary], Link::Delays(ms(50)));
        let began = now();
        let script = eval(
            "redis.call('append', KEYS[1], 'x') redis.call('publish', 'c', 'm')",
            "1 k",
        );
        together(40, |number| {
            call(asked, ["APPEND k x", &script][number % 2])
        });
        // A read and a write for each command would take four seconds.
        assert!(now() - began < ms(1_500), "{:?}", now() - began);
        assert_eq!(call(asked, "STRLEN k"), ":40");
    });
}

#[test]
fn only_one_of_the_watching_transactions_in_a_round_succeeds() {
    simulate(2, || {
        let cluster = cluster_of(3, "");
        let [primary, _, asked] = owners("k");
        let streams = [(); 8].map(|()| connect(asked));
        for stream in &streams {
            Resp::new(stream).pipeline(&["WATCH k", "MULTI", "INCR k"]);
        }
        cluster.spoil(&[asked], &[primary], Link::Delays(ms(100)));
        together(8, |number| Resp::new(&streams[number]).call("EXEC"));
        assert_eq!(call(asked, "GET k"), "\"1");
    });
}

#[test]
fn a_script_that_joins_a_round_late_sees_no_stale_value() {
    simulate(4, || {
        let cluster = cluster_of(3, "--replicas 2");
        let [primary, _, asked] = owners("k");
        let streams = [(); 2].map(|()| connect(asked));
        let read = eval("return redis.call('get', KEYS[1])", "1 k");
        Resp::new(&streams[0]).call("SET k old");
        Resp::new(&streams[0]).call(&read);
        cluster.spoil(&[primary], &[asked], Link::Delays(ms(300)));
        together(2, |number| {
            if number == 0 {
                return drop(Resp::new(&streams[0]).call(&read));
            }
            // The answer to the other script's read is still under way.
            sleep(ms(100));
            assert_eq!(call(primary, "SET k new"), "+OK");
            assert_eq!(Resp::new(&streams[1]).call(&read), "\"new");
        });
    });
}

#[test]
fn scripts_and_databases_survive_a_rolling_restart() {
    long_test!();
    simulate(2, || {
        let mut cluster = cluster_of(4, "");
        let sha = call(1, "SCRIPT LOAD return(redis.call('incr',KEYS[1]))");
        let scripts = (0..20).map(|key| format!("EVALSHA {} 1 {key}", &sha[1..]));
        let commands = Vec::from_iter(
            ["SELECT 3".into()]
                .into_iter()
                .chain(scripts)
                .chain(["DBSIZE".into()]),
        );
        for host in 1..=4 {
            cluster.leave(host);
            cluster.start(host);
            cluster.settle();
            let replies = Resp::new(&connect(host)).pipeline(&commands);
            assert_eq!(
                replies.concat(),
                format!("+OK{}:20", format!(":{host}").repeat(20))
            );
        }
        assert_eq!([call(1, "DBSIZE"), call(1, "SCRIPT FLUSH")], [":0", "+OK"]);
        assert!(call(2, &commands[1]).starts_with("-NOSCRIPT"));
    });
}
