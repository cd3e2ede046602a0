//! What conditional writes are told, alone and in a batch.

use thrifty_p2p::client::Conditional::{Differs, Written};

use crate::attempts::{attempt, write};
use crate::cluster::{Cluster, client};
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{self, ms};
use crate::run::simulate;
use crate::scene::Scene;

#[test]
fn each_node_writes_if_the_version_is_the_one_that_stands() {
    simulate(1, || {
        for host in Cluster::of(3, "--replicas 2").running() {
            let (one, other, key) = (client(host), client(host % 3 + 1), b"key");
            let version = || one.read(key).unwrap().version;
            assert_eq!(one.put_if(key, b"1", 0).unwrap(), Written(version()));
            let first = version();
            assert_eq!(other.put_if(key, b"2", 0).unwrap(), Differs(first));
            assert_eq!(other.delete_if(key, first - 1).unwrap(), Differs(first));
            assert_eq!(other.put_if(key, b"2", first).unwrap(), Written(version()));
            let second = version();
            assert!(second > first && one.get(key).unwrap().unwrap() == b"2");
            assert!(matches!(one.delete_if(key, second), Ok(Written(_))));
            assert_eq!((one.get(key).unwrap(), version()), (None, 0));
            assert_eq!(one.put_if(key, b"3", second).unwrap(), Differs(0));
        }
    });
}

#[test]
fn each_write_of_a_batch_depends_on_those_before_it_and_is_told_the_same_again() {
    simulate(1, || {
        for host in Cluster::of(3, "").running() {
            let first = 10 * i64::from(host);
            let writes = [
                write(first, "key", Some(b"a"), Some(0)),
                write(first + 1, "key", Some(b"b"), Some(0)),
                write(first + 2, "key", Some(b"c"), None),
                write(first + 3, "key", None, Some(1)),
            ];
            let told = attempt(host, writes.clone());
            let differ = told.each_ref().map(|result| result.differs.unwrap());
            assert_eq!(differ, [false, true, false, true]);
            assert!(told[0].version == told[1].version && told[2].version == told[3].version);
            assert!(client(host).delete(b"key").unwrap());
            assert_eq!(attempt(host % 3 + 1, [writes[1].clone()]), told[1..2]);
            assert_eq!(client(host).get(b"key").unwrap(), None);
        }
    });
}

#[test]
fn a_read_shows_no_expired_value_that_took_the_place_of_another() {
    simulate(4, || {
        let (scene, [primary, other]) = Scene::of("--replicas 1");
        let put = || {
            client(primary)
                .put_expiring(scene.key.as_bytes(), b"", ms(1), None)
                .unwrap()
        };
        scene.spoil(&[other], &[primary], DelaysCalls("fetch_as_owner", ms(50)));
        put();
        scene.begin(&[other], |_, at, key| {
            assert_eq!(at.get(key.as_bytes()).unwrap(), None)
        });
        // Each of its looks finds another value that has expired.
        for _ in 0..3 {
            kernel::wait_for_call("fetch_as_owner", ms(500));
            put();
        }
        scene.wait_for_calls();
    });
}
