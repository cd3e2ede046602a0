//! `BlockedClients`: the clients of this node whose commands wait at the leader of the log.

use std::collections::BTreeMap;
use std::mem;

use crate::base::budget::Waker;
use crate::redis::wire::reply::Reply;
use crate::sys::Mutex;

/// What has arrived for a blocked client.
#[derive(Default)]
pub(crate) struct News {
    /// The leader's message with the result of the command.
    pub result: Option<Vec<u8>>,
    /// The reply with which another client wants the command to end.
    pub unblock: Option<Reply>,
}

struct Blocked {
    news: News,
    waker: Waker,
    /// The leader's last word that the command is waiting, for as long as it does.
    registration: Option<Vec<u8>>,
}

/// The clients by their ids. The lock is held only to add or take news.
#[derive(Default)]
pub(crate) struct BlockedClients(Mutex<BTreeMap<i64, Blocked>>);

impl BlockedClients {
    /// Counts the commands that the leader keeps. A write that follows is sure to reach them.
    pub fn count(&self) -> usize {
        self.0
            .lock()
            .values()
            .filter(|it| it.registration.is_some())
            .count()
    }

    pub fn add(&self, client: i64, waker: Waker) {
        let (news, registration) = Default::default();
        self.0.lock().insert(
            client,
            Blocked {
                news,
                waker,
                registration,
            },
        );
    }

    /// Records that the leader has begun or ceased to keep a client's command.
    pub fn register(&self, client: i64, registration: Option<&[u8]>) {
        if let Some(blocked) = self.0.lock().get_mut(&client) {
            blocked.registration = registration.map(Vec::from);
        }
    }

    /// Returns true if the leader keeps a command of this client. The next leader will not be told about it.
    pub fn abandon(&self, client: i64) -> bool {
        self.0
            .lock()
            .get_mut(&client)
            .is_some_and(|it| it.registration.take().is_some())
    }

    pub fn registrations(&self) -> Vec<Vec<u8>> {
        self.0
            .lock()
            .values()
            .filter_map(|it| it.registration.clone())
            .collect()
    }

    /// Returns the news that the client has not taken.
    pub fn remove(&self, client: i64) -> News {
        let removed = self.0.lock().remove(&client);
        removed.map(|it| it.news).unwrap_or_default()
    }

    pub fn take(&self, client: i64) -> News {
        let mut clients = self.0.lock();
        let news = clients.get_mut(&client).map(|it| &mut it.news);
        news.map(mem::take).unwrap_or_default()
    }

    /// Passes on the result of a command. Returns false if its client has left.
    pub fn deliver(&self, client: i64, message: &[u8]) -> bool {
        self.register(client, None);
        self.tell(client, |news| news.result = Some(message.to_vec()))
    }

    /// Asks a client to end its command with this reply. Returns false if the client does not wait.
    pub fn unblock(&self, client: i64, reply: Reply) -> bool {
        self.tell(client, |news| news.unblock = Some(reply))
    }

    fn tell(&self, client: i64, add: impl FnOnce(&mut News)) -> bool {
        let mut clients = self.0.lock();
        let Some(Blocked { news, waker, .. }) = clients.get_mut(&client) else {
            return false;
        };
        add(news);
        let waker = waker.clone();
        drop(clients);
        waker();
        true
    }
}
