//! Tests that all Sentinels name one master, and lead their clients from a node that fails to a node that serves.

use std::io::Write;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, Stream};
use thrifty_p2p::testing::sys::simulated::net::TcpStream;
use thrifty_p2p::testing::tls_provider;

use super::denials::Site;
use super::redis::resp::Resp;
use super::redis::{OPTIONS, connect};
use super::redis_crowds::cluster_of;
use super::redis_pubsub::assert_closed;
use crate::cluster::{Cluster, ONE_LOG};
use crate::kernel::{Host, Link, address_of, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};

const SENTINEL: &str = "--redis-sentinel shop";

fn ask(host: Host, question: &str) -> String {
    Resp::new(&connect(host)).call(&format!("SENTINEL {question}"))
}

fn sentinel_port(host: Host) -> TcpStream {
    TcpStream::connect_timeout(&(address_of(host), 26379).into(), ms(1_000)).unwrap()
}

/// Returns the host that a Sentinel names as the master.
fn master_at(host: Host) -> Option<Host> {
    let reply = Resp::new(&connect(host)).try_call("SENTINEL GET-MASTER-ADDR-BY-NAME shop");
    let reply = reply.ok()?;
    (1..20).find(|named| reply == format!("[\"{}, \"6379]", address_of(*named)))
}

fn role(host: Host) -> String {
    let info = Resp::new(&connect(host)).call("INFO replication");
    let role = info.lines().find_map(|line| line.strip_prefix("role:"));
    role.unwrap().into()
}

/// Checks that the hosts agree on one master and act their roles. Returns the master and its replicas.
#[track_caller]
fn roles(hosts: &[Host]) -> (Host, Vec<Host>) {
    sleep(ms(1_500));
    let master = master_at(hosts[0]).expect("there is a master");
    let replicas = Vec::from_iter(hosts.iter().copied().filter(|host| *host != master));
    assert_eq!(role(master), "master");
    for host in hosts {
        assert_eq!(master_at(*host), Some(master), "at {host}");
        let listed = ask(*host, "REPLICAS shop");
        assert_eq!(
            listed.matches("\"flags, \"slave,").count(),
            replicas.len(),
            "{listed}"
        );
        assert_eq!(Resp::new(&connect(*host)).call("SET k v"), "+OK");
    }
    assert!(replicas.iter().all(|host| role(*host) == "slave"));
    (master, replicas)
}

fn fail(cluster: &Cluster, host: Host, seed: u64) {
    match seed / 2 % 4 {
        0 => cluster.kill(host),
        1 => cluster.stop(host),
        2 => cluster.cut_power(host),
        _ => cluster.interrupt(host),
    }
}

fn bring_back(cluster: &mut Cluster, host: Host) {
    match cluster.end(host) {
        Some(_) => cluster.start(host),
        None => cluster.resume(host),
    }
}

/// Runs a check again and again for ten seconds.
fn throughout(check: impl Fn()) {
    let began = now();
    while now() - began < ms(10_000) {
        check();
        sleep(ms(70));
    }
}

fn subscribe_to_switches(stream: &TcpStream) -> Resp<&TcpStream> {
    stream.set_read_timeout(Some(ms(20_000))).unwrap();
    let mut listener = Resp::new(stream);
    listener.call("SUBSCRIBE +switch-master");
    listener
}

#[test]
fn all_sentinels_announce_one_successor_and_keep_it_when_the_old_master_returns() {
    simulate_seeds(8, |seed| {
        let mut cluster = cluster_of(3, SENTINEL);
        let (failed, others) = roles(&[1, 2, 3]);
        let streams = [others[0], others[1], others[0]].map(connect);
        let (listeners, began) = ([&streams[0], &streams[1]].map(subscribe_to_switches), now());
        fail(&cluster, failed, seed);
        let events = listeners.map(|mut listener| listener.receive().unwrap());
        let mut client = Resp::new(&streams[2]);
        assert_eq!(client.call("SET k v"), "+OK");
        assert!(now() - began < ms(5_000), "{:?}", now() - began);
        let (master, _) = roles(&others);
        let (old, new) = (address_of(failed), address_of(master));
        let event = format!("[\"message, \"+switch-master, \"shop {old} 6379 {new} 6379]");
        assert_eq!(events, [event.as_str(); 2]);
        assert!(ask(master, "MASTERS").contains("\"num-other-sentinels, \"2"));

        bring_back(&mut cluster, failed);
        sleep(ms(50));
        throughout(|| assert!(master_at(failed).is_none_or(|named| named == master)));
        assert_eq!(roles(&[1, 2, 3]).0, master);
        assert_eq!(client.call("GET k"), "\"v");
    });
}

#[test]
fn the_sentinels_keep_their_master_while_replicas_fail_and_return() {
    simulate_seeds(8, |seed| {
        let mut cluster = cluster_of(3, SENTINEL);
        let (master, replicas) = roles(&[1, 2, 3]);
        let stream = connect(master);
        for replica in replicas {
            fail(&cluster, replica, seed);
            throughout(|| assert_eq!(master_at(master), Some(master)));
            assert!(ask(master, "REPLICAS shop").contains("s_down"));
            bring_back(&mut cluster, replica);
            cluster.settle();
            assert_eq!(roles(&[1, 2, 3]).0, master);
        }
        assert_eq!(Resp::new(&stream).call("PING"), "+PONG");
    });
}

#[test]
fn the_sentinels_of_a_minority_attract_no_client() {
    simulate_seeds(8, |seed| {
        let hosts = Vec::from_iter(1..=[3, 5][seed as usize % 2]);
        let cluster = cluster_of(hosts.len() as Host, SENTINEL);
        let (first, mut order) = roles(&hosts);
        order.insert([0, order.len()][seed as usize / 2 % 2], first);
        let (minority, majority) = order.split_at(hosts.len() / 2);
        let stream = connect(minority[0]);
        cluster.split(
            minority,
            [Link::Drops, Link::Rejects][seed as usize / 4 % 2],
        );
        for _ in 0..2 {
            throughout(|| assert!(master_at(minority[0]).is_none_or(|named| named == first)));
        }
        assert_closed(&mut Resp::new(&stream));
        for host in minority {
            assert_eq!((master_at(*host), &*role(*host)), (None, "unavailable"));
        }
        let (master, _) = roles(majority);
        assert!(master == first || minority.contains(&first));

        cluster.heal();
        throughout(|| assert!(master_at(minority[0]).is_none_or(|named| named == master)));
        cluster.settle();
        assert_eq!(roles(&hosts).0, master);
    });
}

/// Celery's worker reconnects after a closed connection, but exits after an error.
#[test]
fn a_master_that_is_cut_off_gives_no_error_while_the_others_still_name_it() {
    simulate(4, || {
        let cluster = cluster_of(3, &format!("{SENTINEL} {ONE_LOG}"));
        let (master, others) = roles(&[1, 2, 3]);
        cluster.split(&[master], Link::Drops);
        let began = now();
        // The last client has asked its Sentinel just before the switch.
        while now() - began < ms(1_600) {
            let reply = Resp::new(&connect(master)).try_call("SET k v");
            assert!(reply.is_err(), "{reply:?}");
            sleep(ms(20));
        }
        assert_ne!(master_at(others[0]).unwrap(), master);
        sleep(ms(1_000));
        let reply = Resp::new(&connect(master)).call("SET k v");
        assert!(reply.contains("cannot reach a majority"), "{reply}");
    });
}

#[test]
fn a_sentinel_that_restarts_in_a_minority_names_no_master() {
    simulate(2, || {
        let mut cluster = Cluster::of(3, &format!("{OPTIONS} {SENTINEL} --data"));
        let (master, replicas) = roles(&[1, 2, 3]);
        cluster.split(&replicas[..1], Link::Drops);
        sleep(ms(6_000));
        cluster.kill(replicas[0]);
        cluster.start(replicas[0]);
        sleep(ms(1_000));
        throughout(|| assert_eq!(master_at(replicas[0]), None));
        cluster.heal();
        cluster.settle();
        assert_eq!(roles(&[1, 2, 3]).0, master);
    });
}

#[test]
fn a_sentinel_that_thaws_drops_the_commands_that_their_clients_have_given_up_on() {
    simulate(2, || {
        let cluster = cluster_of(3, SENTINEL);
        let (frozen, others) = roles(&[1, 2, 3]);
        let earlier = connect(frozen);
        Resp::new(&earlier).call("PING");
        cluster.stop(frozen);
        for mut stream in [&earlier, &connect(frozen)] {
            stream.write_all(b"SET order old\r\n").unwrap();
        }
        sleep(ms(8_000));
        let call = |command| Resp::new(&connect(others[0])).call(command);
        assert_eq!(call("SET order new"), "+OK");
        cluster.resume(frozen);
        throughout(|| assert_eq!(call("GET order"), "\"new"));
        roles(&[1, 2, 3]);
    });
}

#[test]
fn the_last_sentinel_carries_on_once_the_others_are_declared_gone() {
    simulate(2, || {
        let cluster = Cluster::of(3, &format!("{OPTIONS} {SENTINEL}"));
        roles(&[1, 2, 3]);
        (1..=2).for_each(|host| cluster.cut_power(host));
        sleep(ms(9_000));
        assert_eq!(master_at(3), None);
        (1..=2).for_each(|host| cluster.declare_gone(host));
        cluster.settle();
        assert_eq!(roles(&[3]).0, 3);
    });
}

#[test]
fn the_sentinels_of_two_halves_name_no_master_until_they_meet_again() {
    simulate(2, || {
        let cluster = Cluster::of(2, &format!("{OPTIONS} {SENTINEL}"));
        let (master, _) = roles(&[1, 2]);
        cluster.split(&[1], Link::Drops);
        sleep(ms(9_000));
        assert_eq!([1, 2].map(master_at), [None, None]);
        cluster.heal();
        cluster.settle();
        assert_eq!(roles(&[1, 2]).0, master);
    });
}

#[test]
fn the_sentinel_port_reveals_addresses_and_nothing_else() {
    simulate(2, || {
        let cluster = cluster_of(3, &format!("{SENTINEL} --redis-sentinel-port 26379"));
        let (master, replicas) = roles(&[1, 2, 3]);
        let (data, stream) = (connect(replicas[0]), sentinel_port(replicas[0]));
        let (mut data, mut client) = (Resp::new(&data), Resp::new(&stream));
        assert_eq!(
            client
                .call("SENTINEL SENTINELS shop")
                .matches("\"port, \"26379")
                .count(),
            2
        );
        for command in [
            "GET k",
            "EVAL return 0",
            "MONITOR",
            "CLIENT LIST",
            "PUBLISH a b",
            "PUBSUB CHANNELS",
            "MULTI",
        ] {
            assert!(
                client.call(command).starts_with("-ERR unknown command"),
                "{command}"
            );
        }
        let info = client.call("INFO everything keyspace");
        assert!(
            info.contains("redis_mode:sentinel") && !info.contains("keys"),
            "{info}"
        );
        client.call("PSUBSCRIBE *");
        assert_eq!(data.call("PUBLISH orders secret"), ":0");
        cluster.kill(master);
        stream.set_read_timeout(Some(ms(20_000))).unwrap();
        let event = format!(
            "[\"pmessage, \"*, \"+sdown, \"master shop {} 6379]",
            address_of(master)
        );
        assert_eq!(client.receive().unwrap(), event);
    });
}

#[test]
fn a_node_that_is_no_sentinel_is_a_master_only_while_it_serves() {
    simulate(1, || {
        let cluster = Cluster::of(3, OPTIONS);
        assert_eq!([1, 2, 3].map(role), ["master"; 3]);
        cluster.split(&[1], Link::Drops);
        cluster.settle_among(&[2, 3]);
        assert_eq!([1, 2, 3].map(role), ["unavailable", "master", "master"]);
        assert!(!Resp::new(&connect(1)).call("ROLE").contains("master"));
    });
}

#[test]
fn a_sentinel_without_a_quorum_sends_its_clients_away_until_it_serves_again() {
    simulate(2, || {
        let cluster = Cluster::of(3, &format!("{OPTIONS} {SENTINEL}"));
        let is_sent_away = |stream: TcpStream| {
            stream.set_read_timeout(Some(ms(5_000))).unwrap();
            assert_closed(&mut Resp::new(&stream));
        };
        let earlier = connect(1);
        cluster.spoil(&[1], &[2, 3], Link::Drops);
        cluster.spoil(&[2, 3], &[1], Link::Drops);
        is_sent_away(earlier);
        is_sent_away(connect(1));
        let reply = Resp::new(&connect(1)).try_call("SENTINEL GET-MASTER-ADDR-BY-NAME shop");
        assert!(reply.is_err(), "{reply:?}");
        assert_eq!(ask(1, "MASTERS"), "[]");
        assert_eq!(ask(1, "MASTER shop"), "-ERR No such master with that name");
        let (master, _) = roles(&[2, 3]);

        cluster.heal();
        cluster.settle();
        assert_eq!(roles(&[1, 2, 3]).0, master);
        let later = connect(1);
        sleep(ms(3_000));
        assert_eq!(Resp::new(&later).call("SET k v"), "+OK");
    });
}

#[test]
fn an_isolated_sentinel_closes_a_tls_connection_without_waiting_for_its_command() {
    simulate(2, || {
        let site = Site::with_options(&format!("{OPTIONS} {SENTINEL}"), &[], None);
        let certificate = |name| CertificateDer::from_pem_file(site.path(name)).unwrap();
        let key = PrivateKeyDer::from_pem_file(site.path("0")).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca")).unwrap();
        let config = ClientConfig::builder_with_provider(tls_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = config.with_client_auth_cert(vec![certificate("0")], key);
        let tls = ClientConnection::new(config.unwrap().into(), "n1".try_into().unwrap());
        let (mut tls, mut tcp) = (tls.unwrap(), &connect(1));
        let mut client = Resp::new(Stream::new(&mut tls, &mut tcp));
        assert_eq!(client.call("SET k v"), "+OK");

        site.cluster.spoil(&[1], &[2, 3], Link::Drops);
        site.cluster.spoil(&[2, 3], &[1], Link::Drops);
        let cut = now();
        assert!(client.try_call("SET k w").is_err());
        assert!(now() - cut < ms(5_000), "{:?}", now() - cut);
    });
}

#[test]
fn a_sentinel_knows_only_its_own_name_and_passes_on_no_forged_event() {
    simulate(1, || {
        let _cluster = Cluster::of(
            1,
            &format!("{OPTIONS} {SENTINEL} --redis-advertise one.example:7000"),
        );
        assert_eq!(
            ask(1, "GET-MASTER-ADDR-BY-NAME shop"),
            "[\"one.example, \"7000]"
        );
        assert_eq!(ask(1, "GET-MASTER-ADDR-BY-NAME blog"), "*-1");
        let stream = connect(1);
        let mut listener = subscribe_to_switches(&stream);
        assert_eq!(
            Resp::new(&connect(1)).call("PUBLISH +switch-master forged"),
            ":0"
        );
        assert_eq!(listener.call("PING"), "[\"pong, \"]");
    });
}
