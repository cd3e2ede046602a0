//! `Workload`: clients of both kinds that make every kind of call on a few keys, while a `Judge` checks the replies.
//!
//! Calls cost real time and quiet seconds hardly any. So the clients are slow, except when the scenario is
//! about to do something and while nodes tell each other of a rebalance.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use log::info;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::error::Error;
use thrifty_p2p::membership::Rng;
use thrifty_p2p::protocol::placement::Key;
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::testing::parallel_map;
use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use crate::cluster::{Cluster, client, location};
use crate::counters::Counters;
use crate::inventory::Inventory;
use crate::judge::{Judge, bytes_of, value_of};
use crate::kernel::{
    self, Host, address_of, any, below, eventually, ms, now, one_in, sleep, up_to,
};
use crate::linearizable::Kind;
use crate::lockers::Lockers;
use crate::scenarios::redis::resp::Resp;
use crate::scenarios::redis::transaction_workload::Ledger;
use crate::watcher::{Watched, Watcher};

/// The hosts of the clients.
pub const CLIENTS: [Host; 4] = [101, 102, 103, 104];

/// Keys that get most calls, and keys that get so few that a lost write is not overwritten.
const HOT_KEYS: usize = 3;
const COLD_KEYS: usize = 24;
/// The key whose values expire.
const LEASE: &str = "lease";
const MAX_TTL: usize = 2_000;

/// A cheap handle.
#[derive(Clone)]
pub struct Workload(Arc<Shared>);

#[derive(Default)]
struct Shared {
    judge: Judge,
    counters: Counters,
    watchers: Mutex<Vec<Watcher>>,
    lockers: Lockers,
    /// The transactions on several keys, if the nodes have a Redis port.
    ledger: Option<Ledger>,
    /// The changes of large values, in the same case.
    inventory: Option<Inventory>,
    /// The nodes that new clients know.
    nodes: Mutex<Vec<Host>>,
    /// Client processes that have not ended.
    clients: AtomicUsize,
    is_over: AtomicBool,
    /// By how much the clocks of nodes may differ.
    skew: Duration,
}

fn any_key() -> String {
    match one_in(3) {
        true => format!("cold{}", below(COLD_KEYS)),
        false => format!("hot{}", below(HOT_KEYS)),
    }
}

/// Makes up to `count` transactions with `client` or at the Redis port of `host`, as long as `pause` returns true.
pub fn transact(
    ledger: &Ledger,
    client: &StoreClient,
    host: Host,
    count: usize,
    pause: impl Fn() -> bool,
) {
    let mut random = Rng::new(below(1 << 30) as u64);
    let stream = TcpStream::connect_timeout(&(address_of(host), 6379).into(), ms(1_000)).ok();
    let mut redis = stream.as_ref().map(|stream| {
        stream.set_read_timeout(Some(ms(40_000))).unwrap();
        Resp::new(stream)
    });
    for _ in 0..count {
        match &mut redis {
            Some(connection) if !one_in(4) => {
                if ledger.step(connection, &mut random).is_err() {
                    redis = None;
                }
            }
            _ => ledger.step_natively(client, &mut random),
        }
        if !pause() {
            return;
        }
    }
}

impl Workload {
    /// Writes some keys and starts the clients. `skew` is by how much clocks will differ.
    pub fn start(cluster: &Cluster, skew: Duration) -> Workload {
        let first = cluster.running()[0];
        let ledger = cluster.has_redis().then(|| Ledger::open(&client(first)));
        // A time to live is rounded to milliseconds at each hop.
        let workload = Workload(Arc::new(Shared {
            skew: skew.saturating_add(ms(5)),
            ledger,
            inventory: cluster.has_redis().then(|| Inventory::open(first)),
            ..Shared::default()
        }));
        workload.learn_nodes(cluster);
        let first = workload.any_client();
        for key in 0..COLD_KEYS {
            workload.judge().put(&first, &format!("cold{key}")).unwrap();
        }
        for host in CLIENTS {
            workload.spawn(host, |workload| {
                while !workload.0.is_over.load(Relaxed) {
                    workload.run_client(10, || {
                        sleep(up_to(200));
                        kernel::wait_for_call("rebalance_status", up_to(4_000));
                    });
                }
            });
        }
        for host in &CLIENTS[1..3] {
            workload.start_locker(*host, Duration::ZERO);
        }
        workload
    }

    /// Starts a process that contends for the lock after `pause`. It starts its successor before it exits,
    /// because only the end of its process stops the renewals of a holder that crashes.
    fn start_locker(&self, host: Host, pause: Duration) {
        self.spawn(host, move |workload| {
            sleep(pause);
            if workload.0.is_over.load(Relaxed) {
                return;
            }
            if let Ok(store) = RingClient::connect(&location(workload.any_node())) {
                workload.0.lockers.contend(&store);
            }
            workload.start_locker(host, up_to(4_000));
        });
    }

    pub fn judge(&self) -> &Judge {
        &self.0.judge
    }

    /// Starts watchers of a key and of a prefix, which run until the end.
    pub fn start_watchers(&self) {
        let key = Watched::Key(any(&["hot0", "hot1", LEASE]).into());
        let prefix = Watched::Prefix(any(&["hot", "cold", "cold", LEASE]).into());
        let watchers = [key, prefix].map(|watched| Watcher::start(self.any_node(), watched));
        self.0.watchers.lock().unwrap().extend(watchers);
    }

    /// New clients call the nodes that run now.
    pub fn learn_nodes(&self, cluster: &Cluster) {
        self.use_nodes(&cluster.running());
    }

    /// New clients call only these nodes.
    pub fn use_nodes(&self, nodes: &[Host]) {
        *self.0.nodes.lock().unwrap() = nodes.to_vec();
    }

    /// Starts further clients, which make some calls in quick succession.
    pub fn rush(&self) {
        for host in CLIENTS {
            self.spawn(host, |workload| workload.run_client(6, || sleep(up_to(4))));
        }
    }

    /// Starts to read each hot key at one node.
    pub fn probe(&self, node: Host) {
        for key in 0..HOT_KEYS {
            self.spawn(any(&CLIENTS), move |workload| {
                _ = workload.judge().read(&client(node), &format!("hot{key}"))
            });
        }
    }

    /// Keeps one key written at any node and read at this one, for as long as a failover takes.
    pub fn watch(&self, node: Host) {
        let (key, until) = (format!("hot{}", below(HOT_KEYS)), now() + ms(4_500));
        for is_writer in [true, false] {
            let key = key.clone();
            self.spawn(any(&CLIENTS), move |workload| {
                let (judge, reader, writer) =
                    (workload.judge(), client(node), workload.any_client());
                while now() < until {
                    let _ = match is_writer {
                        true => judge.put(&writer, &key),
                        false => judge.read(&reader, &key).map(drop),
                    };
                    sleep(up_to(200));
                }
            });
        }
    }

    /// Ends the clients, reads and writes in the settled network, and lets the judge check all.
    pub fn finish(self, cluster: &Cluster) {
        self.0.is_over.store(true, Relaxed);
        assert!(
            eventually(ms(120_000), || self.0.clients.load(Relaxed) == 0),
            "a call does not end"
        );
        cluster.settle();
        sleep(ms(MAX_TTL as u64) + self.0.skew.min(ms(1_000)));
        let watchers = std::mem::take(&mut *self.0.watchers.lock().unwrap());
        for watcher in watchers {
            watcher.finish(self.judge(), cluster.running()[0]);
        }
        info!("reads all keys");
        let (judge, clients) = (
            self.judge(),
            cluster
                .running()
                .into_iter()
                .map(client)
                .collect::<Vec<_>>(),
        );
        for (key, client) in judge.keys().iter().zip(clients.iter().cycle()) {
            let read = judge
                .read(client, key)
                .expect("a settled network serves reads");
            let may_live = key != LEASE || self.0.skew > ms(1_000);
            assert!(
                may_live || read.value.is_none(),
                "a value outlives its time"
            );
        }
        judge
            .list(&clients[0])
            .expect("a settled network lists its keys");
        for client in &clients {
            judge
                .put(client, &any_key())
                .expect("a settled network serves writes");
        }
        judge.check();
        self.0.counters.check(&clients[0]);
        self.0.lockers.check();
        if let Some(ledger) = &self.0.ledger {
            ledger.finish(&clients[0]);
        }
        if let Some(inventory) = &self.0.inventory {
            inventory.finish(cluster.running()[0]);
        }
        cluster.assert_replicated(&judge.keys());
    }

    /// Starts a client process, for which [`Workload::finish`] waits.
    pub fn spawn(&self, host: Host, main: impl FnOnce(&Workload) + Send + 'static) {
        let workload = self.clone();
        self.0.clients.fetch_add(1, Relaxed);
        kernel::start(host, move || {
            main(&workload);
            workload.0.clients.fetch_sub(1, Relaxed);
        });
    }

    pub fn any_node(&self) -> Host {
        any(&self.0.nodes.lock().unwrap())
    }

    fn any_client(&self) -> StoreClient {
        let nodes = (0..=below(3)).map(|_| location(self.any_node()));
        StoreClient::of(Dialer::default(), nodes.collect())
    }

    /// One client of either kind makes so many calls.
    fn run_client(&self, calls: usize, pause: impl Fn() + Sync) {
        let repeat = |calls: usize, call: &dyn Fn()| {
            for _ in (0..calls).take_while(|_| !self.0.is_over.load(Relaxed)) {
                call();
                pause();
            }
        };
        let goes_on = || {
            pause();
            !self.0.is_over.load(Relaxed)
        };
        if let Some(inventory) = &self.0.inventory
            && one_in(3)
        {
            return inventory.work(self.any_node(), calls, goes_on);
        }
        if let Some(ledger) = &self.0.ledger
            && !one_in(4)
        {
            return transact(ledger, &self.any_client(), self.any_node(), calls, goes_on);
        }
        match one_in(3).then(|| RingClient::connect(&location(self.any_node()))) {
            Some(Ok(ring)) => {
                _ = parallel_map(&[(); 2], 2, |()| {
                    repeat(calls / 2, &|| self.call_ring(&ring))
                })
            }
            _ => {
                let client = self.any_client();
                repeat(calls, &|| self.call_node(&client));
            }
        }
    }

    fn call_node(&self, client: &StoreClient) {
        let (judge, counters, key) = (self.judge(), &self.0.counters, any_key());
        // A failure is for the judge.
        let _ = match below(54) {
            0..10 => judge.read(client, &key).map(drop),
            10..12 => self.read_everywhere(&key),
            12..22 => judge.put(client, &key),
            22..26 => judge.delete(client, &key).map(drop),
            26..29 => judge.swap(client, &key, None).map(drop),
            29..36 => judge
                .read(client, &key)
                .and_then(|read| judge.swap(client, &key, Some(&read)))
                .map(drop),
            36 => self.lease(client),
            37 if one_in(4) => judge.list(client),
            38 => return self.delete_twice(client),
            40..46 => return counters.increment(|key, by| client.increment(key, by, None)),
            46 => return self.increment_together(),
            47..49 => counters.read(client),
            49 => counters.touch(client),
            50 => judge.put_keeping_ttl(client, &key),
            51..53 => judge
                .read(client, &key)
                .and_then(|read| judge.touch(client, &key, &read)),
            53 => judge.put_and_renew(client, ms(1) + up_to(60), up_to(40)),
            _ => judge.read(client, LEASE).map(drop),
        };
    }

    /// Reads a key at one node after another, which shows whether its replicas agree.
    fn read_everywhere(&self, key: &str) -> Result<(), Error> {
        let mut nodes = self.0.nodes.lock().unwrap().clone();
        let first = below(nodes.len());
        nodes.rotate_left(first);
        nodes
            .into_iter()
            .try_for_each(|node| self.judge().read(&client(node), key).map(drop))
    }

    /// Writes a value that expires, and looks for it if that is soon.
    fn lease(&self, client: &StoreClient) -> Result<(), Error> {
        let (ttl, skew) = (ms(1) + up_to(any(&[20, MAX_TTL - 1])), self.0.skew);
        self.judge().put_expiring(client, LEASE, ttl, skew)?;
        sleep(ttl.saturating_add(skew).min(ms(30)));
        self.judge().read(client, LEASE).map(drop)
    }

    /// Makes several increments at once, so that some of them share a round of replication.
    fn increment_together(&self) {
        parallel_map(&[(); 4], 4, |()| {
            let client = self.any_client();
            self.0
                .counters
                .increment(|key, by| client.increment(key, by, None));
        });
    }

    /// Of two deletions of one value at the same time, one finds it.
    fn delete_twice(&self, client: &StoreClient) {
        let key = format!("once{}", self.judge().new_value());
        if self.judge().put(client, &key).is_ok() {
            let found = parallel_map(&[(); 2], 2, |()| {
                self.judge().delete(&self.any_client(), &key).ok()
            });
            assert!(
                found != [Some(true); 2],
                "two deletions have found the value of {key}"
            );
        }
    }

    fn call_ring(&self, ring: &RingClient) {
        if one_in(5) {
            return self
                .0
                .counters
                .increment(|key, by| ring.increment(key, by, None));
        }
        let (judge, start) = (self.judge(), now());
        let mut keys: Vec<String> = (0..any(&[1, 1, 4])).map(|_| any_key()).collect();
        keys.sort();
        keys.dedup();
        if one_in(2) {
            let read = match &keys[..] {
                [key] => ring.get(key.as_bytes()).map(|value| vec![value]),
                _ => ring.get_many(&keys),
            };
            for (index, key) in keys.iter().enumerate() {
                judge.found(
                    key,
                    start,
                    read.as_ref().map(|values| value_of(&values[index])),
                );
            }
            return;
        }
        let writes: Vec<_> = keys
            .iter()
            .map(|key| (key, (!one_in(6)).then(|| judge.new_value())))
            .collect();
        let sent = writes.iter().map(|(key, value)| {
            (
                Key::new(key.as_bytes()),
                value.map(|value| bytes_of(value).into()),
            )
        });
        let result = ring.write_many(&sent.collect::<Vec<_>>());
        for (key, value) in writes {
            // After an error any of the writes may have taken effect.
            let kind = value.map_or(Kind::Delete, Kind::Write);
            judge.tell(key, start, kind, result.as_ref());
            judge.record(key, start, kind, result.is_ok());
        }
    }
}
