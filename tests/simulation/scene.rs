//! `Scene`: a cluster with one key, on which a scenario makes individual calls to force an order of events that
//! rarely occurs by chance. The seed chooses the key, and therefore the role of each node.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use log::info;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::protocol::placement::{Key, Placement, ProcessId};
use thrifty_p2p::rpc::dialer::Dialer;

use crate::cluster::{Cluster, client, location};
use crate::judge::{Judge, value_of};
use crate::kernel::{self, Host, Link, Trap, below, eventually, ms, wait_for_call};
use crate::seeds::ALL_ON_LOG;

/// The host of the calls that run in the background.
pub const CLIENT: Host = 100;

/// Replicated writes never arrive, and all other calls do.
pub const NO_REPLICATION: Link = Link::DelaysCalls("replicate", ms(1_000_000));
/// The same of the calls by which keys move.
pub const NO_PULLS: Link = Link::DelaysCalls("pull", ms(60_000));

/// A lost `replicate` call is repeated within this time, even if its timeout has grown to the maximum.
pub const RESEND_TIME: Duration = ms(10_000);

/// Keeps the last writes of a primary pending at the other replicas, as if its commit notices were lost.
pub fn hold_notices(primary: Host) -> Trap {
    Trap::set(primary, "commit notices", "")
}

/// Derefs to its cluster.
pub struct Scene {
    cluster: Cluster,
    /// Each call in the background has a clone.
    pub judge: Arc<Judge>,
    pub key: String,
    neighbor: String,
}

/// The first N hosts in the order in which they own a key, when each has a node.
pub fn owners<const N: usize>(key: &str) -> [Host; N] {
    let placement = Placement::new((1..=N as Host).map(|host| ProcessId::new(location(host), 1)));
    let mut owners = placement.owners(Key::new(key.as_bytes()), N);
    [(); N].map(|()| {
        let owner = &owners.next().unwrap().location;
        (1..).find(|host| location(*host) == *owner).unwrap()
    })
}

/// The hosts of the next call of that method, which must come.
pub fn next_call(method: &'static str) -> (Host, Host) {
    wait_for_call(method, ms(20_000)).unwrap_or_else(|| panic!("nobody calls {method}"))
}

impl Scene {
    /// A settled network of N nodes, and their hosts from the key's primary on.
    pub fn of<const N: usize>(options: &str) -> (Scene, [Host; N]) {
        // On the log, the first host leads, and so does a primary's job.
        let mut keys = (below(1_000)..).map(|number| format!("key{number}"));
        let key = keys
            .find(|key| !*ALL_ON_LOG || owners::<N>(key)[0] == 1)
            .unwrap();
        Scene::new(Cluster::of(N as Host, options), key)
    }

    /// The same, but the first of those hosts has no node yet.
    pub fn before_join<const N: usize>(options: &str) -> (Scene, [Host; N]) {
        let mut keys = (below(1_000)..).map(|number| format!("key{number}"));
        let key = keys.find(|key| owners::<N>(key)[0] == N as Host).unwrap();
        Scene::new(Cluster::of(N as Host - 1, options), key)
    }

    fn new<const N: usize>(cluster: Cluster, key: String) -> (Scene, [Host; N]) {
        let mut others = (0..).map(|number| format!("other{number}"));
        let wanted = owners::<N>(&key);
        let neighbor = others.find(|other| owners(other) == wanted).unwrap();
        let scene = Scene {
            cluster,
            judge: Arc::default(),
            key,
            neighbor,
        };
        assert!(scene.put(1));
        scene.write_neighbor(1);
        (scene, wanted)
    }

    /// Writes another key of the same replicas, which tells them at once that the key's last write is committed. They
    /// would replay a pending write to new replicas even if the rebalance were broken.
    pub fn write_neighbor(&self, host: Host) {
        client(host).put(self.neighbor.as_bytes(), b"").unwrap();
    }

    /// Writes a new value at a node. Returns whether the write was acknowledged.
    pub fn put(&self, host: Host) -> bool {
        let result = self.judge.put(&client(host), &self.key);
        info!("has written at .{host}: {result:?}");
        result.is_ok()
    }

    /// Deletes the key at a node, which must succeed.
    pub fn delete(&self, host: Host) {
        info!("deletes at .{host}");
        self.judge.delete(&client(host), &self.key).unwrap();
    }

    /// Reads at a node. None if that fails.
    pub fn read(&self, host: Host) -> Option<Option<u64>> {
        let result = self
            .judge
            .read(&client(host), &self.key)
            .map(|read| value_of(&read.value));
        info!("has read at .{host}: {result:?}");
        result.ok()
    }

    /// Starts a call in the background, by a client that tries these nodes in turn. Returns its process.
    pub fn begin<T>(
        &self,
        hosts: &[Host],
        call: impl FnOnce(&Judge, &StoreClient, &str) -> T + Send + 'static,
    ) -> kernel::ProcessId {
        info!("begins a call at {hosts:?}");
        let (judge, key) = (self.judge.clone(), self.key.clone());
        let nodes = hosts.iter().copied().map(location).collect();
        kernel::start(CLIENT, move || {
            let client = StoreClient::of(Dialer::default(), nodes);
            call(&judge, &client, &key);
        })
    }

    pub fn wait_for_calls(&self) {
        assert!(
            eventually(ms(60_000), || Arc::strong_count(&self.judge) == 1),
            "a call does not end"
        );
    }

    /// Heals the links, reads and writes in the settled network, and lets the judge check all.
    pub fn finish(self) {
        self.heal();
        self.wait_for_calls();
        self.settle();
        self.assert_replicated(&self.judge.keys());
        for host in self.running() {
            assert!(self.read(host).is_some(), "a settled network serves reads");
        }
        assert!(
            self.put(self.running()[0]),
            "a settled network serves writes"
        );
        self.judge.check();
    }
}

impl Deref for Scene {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Scene {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}
