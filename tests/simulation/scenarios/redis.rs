//! The Redis port while the cluster under it fails.

#[path = "../../redis/resp.rs"]
mod resp;

use thrifty_p2p::parallel::parallel_map;
use thrifty_p2p::sys::simulated::net::TcpStream;

use self::resp::Resp;
use crate::cluster::Cluster;
use crate::kernel::{Host, address_of, ms, sleep, up_to};
use crate::run::simulate;
use crate::scene::owners;

const OPTIONS: &str = "--redis 0.0.0.0:6379 --redis-unprotected";

fn connect(host: Host) -> TcpStream {
    TcpStream::connect_timeout(&(address_of(host), 6379).into(), ms(1_000)).unwrap()
}

#[test]
fn redis_commands_on_one_key_take_effect_once_although_its_primary_is_killed() {
    simulate(3, || {
        let cluster = Cluster::of(4, OPTIONS);
        let [primary, one, two, three] = owners("n");
        parallel_map(&[primary, one, two, three], 4, |host| {
            if *host == primary {
                sleep(up_to(30));
                return cluster.kill(primary);
            }
            let stream = connect(*host);
            let mut client = Resp::new(&stream);
            for _ in 0..5 {
                let commands = [
                    "INCR n",
                    "INCR n",
                    "MULTI",
                    "INCR n",
                    "EXPIRE n 600",
                    "EXEC",
                ];
                let replies = client.pipeline(&commands);
                assert!(!replies.concat().contains('-'), "{replies:?}");
            }
        });
        assert_eq!(Resp::new(&connect(one)).call("GET n"), "\"45");
    });
}

#[test]
fn a_redis_client_gets_back_the_exact_expiry_of_a_forwarded_write() {
    simulate(2, || {
        let _cluster = Cluster::of(2, OPTIONS);
        let [_, other] = owners("k");
        let stream = connect(other);
        let mut client = Resp::new(&stream);
        client.call("SET k v PXAT 9000000000123");
        for _ in 0..20 {
            client.call("APPEND k v");
        }
        assert_eq!(client.call("PEXPIRETIME k"), ":9000000000123");
    });
}
