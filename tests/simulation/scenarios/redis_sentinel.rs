//! Tests that the clients of Sentinel are led from a node that fails to a node that serves.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, Stream};
use thrifty_p2p::sys::simulated::net::TcpStream;

use super::denials::Site;
use super::redis::resp::Resp;
use super::redis::{OPTIONS, connect};
use super::redis_crowds::cluster_of;
use super::redis_pubsub::assert_closed;
use crate::cluster::Cluster;
use crate::kernel::{Host, Link, address_of, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};

const SENTINEL: &str = "--redis-sentinel shop";

fn ask(host: Host, question: &str) -> String {
    Resp::new(&connect(host)).call(&format!("SENTINEL {question}"))
}

#[track_caller]
fn assert_names_itself(host: Host) {
    assert_eq!(
        ask(host, "GET-MASTER-ADDR-BY-NAME shop"),
        format!("[\"{}, \"6379]", address_of(host))
    );
}

fn subscribe_to_switches(stream: &TcpStream) -> Resp<&TcpStream> {
    stream.set_read_timeout(Some(ms(20_000))).unwrap();
    let mut listener = Resp::new(stream);
    listener.call("SUBSCRIBE +switch-master");
    listener
}

#[test]
fn a_sentinel_invites_the_clients_of_a_failed_node_and_keeps_its_own() {
    simulate_seeds(8, |seed| {
        let cluster = cluster_of(3, seed, SENTINEL);
        sleep(ms(2_000));
        let (failed, asked) = [(1, 2), (2, 3), (3, 1)][seed as usize % 3];
        let (old, new) = (address_of(failed), address_of(asked));
        assert!(ask(asked, "SENTINELS shop").contains(&format!("\"ip, \"{old},")));
        let streams = [asked, asked].map(connect);
        let (mut listener, began) = (subscribe_to_switches(&streams[0]), now());
        match seed / 2 % 4 {
            0 => cluster.kill(failed),
            1 => cluster.stop(failed),
            2 => cluster.cut_power(failed),
            _ => cluster.interrupt(failed),
        }
        let event = format!("[\"message, \"+switch-master, \"shop {old} 6379 {new} 6379]");
        assert_eq!(listener.receive().unwrap(), event);
        let mut client = Resp::new(&streams[1]);
        assert_eq!(client.call("SET k v"), "+OK");
        assert!(now() - began < ms(5_000), "{:?}", now() - began);
        assert_names_itself(asked);
        sleep(ms(2_000));
        assert_eq!(client.call("GET k"), "\"v");
        assert!(ask(asked, "MASTERS").contains("\"num-other-sentinels, \"1"));
    });
}

#[test]
fn a_sentinel_without_a_quorum_sends_its_clients_away_until_it_serves_again() {
    simulate(2, || {
        let cluster = Cluster::of(3, &format!("{OPTIONS} {SENTINEL} --on-split stop"));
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
        assert_names_itself(2);

        cluster.heal();
        cluster.settle();
        assert_names_itself(1);
        let later = connect(1);
        sleep(ms(3_000));
        assert_eq!(Resp::new(&later).call("SET k v"), "+OK");
    });
}

#[test]
fn an_isolated_sentinel_closes_a_tls_connection_without_waiting_for_its_command() {
    simulate(2, || {
        let site = Site::with_options(&format!("{OPTIONS} {SENTINEL} --on-split stop"), &[], None);
        let certificate = |name| CertificateDer::from_pem_file(site.path(name)).unwrap();
        let key = PrivateKeyDer::from_pem_file(site.path("0")).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate("ca")).unwrap();
        let config = ClientConfig::builder().with_root_certificates(roots);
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
