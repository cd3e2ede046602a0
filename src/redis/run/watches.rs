//! `Watches`: the keys that the clients of all members watch. The leader sees every change, so it can tell exactly
//! whether a key has changed since its `WATCH`.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::placement::KeyBytes;
use crate::redis::pubsub::directory::ClientId;

#[derive(Default)]
struct Watch {
    /// The origin limits their size.
    keys: Vec<KeyBytes>,
    is_broken: bool,
}

#[derive(Default)]
pub(super) struct Watches {
    by_client: BTreeMap<ClientId, Watch>,
    /// The clients that have not seen the key change yet.
    by_key: BTreeMap<KeyBytes, BTreeSet<ClientId>>,
}

impl Watches {
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Prepares for more keys. If an earlier leader has had the client's first ones, the watch is broken.
    pub fn resume(&mut self, client: ClientId) {
        let (keys, is_broken) = (Vec::new(), true);
        self.by_client
            .entry(client)
            .or_insert(Watch { keys, is_broken });
    }

    pub fn add(&mut self, client: ClientId, key: &[u8]) {
        let watch = self.by_client.entry(client).or_default();
        watch.keys.push(key.into());
        self.by_key.entry(key.into()).or_default().insert(client);
    }

    pub fn keys(&self) -> impl Iterator<Item = &KeyBytes> {
        self.by_key.keys()
    }

    pub fn keys_of(&self, client: ClientId) -> &[KeyBytes] {
        self.by_client.get(&client).map_or(&[], |it| &it.keys)
    }

    pub fn on_change(&mut self, key: &[u8]) {
        for client in self.by_key.remove(key).into_iter().flatten() {
            self.by_client.entry(client).or_default().is_broken = true;
        }
    }

    /// Returns true if the client has a watch, and none of its keys has changed.
    pub fn holds(&self, client: ClientId) -> bool {
        self.by_client.get(&client).is_some_and(|it| !it.is_broken)
    }

    pub fn end(&mut self, client: ClientId) {
        let Some(watch) = self.by_client.remove(&client) else {
            return;
        };
        for key in watch.keys {
            if let Some(clients) = self.by_key.get_mut(&key) {
                clients.remove(&client);
                if clients.is_empty() {
                    self.by_key.remove(&key);
                }
            }
        }
    }
}
