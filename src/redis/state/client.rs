//! `Client`: the settings of one connection, and who its user is.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use super::clients::{Backlog, Entry, Traffic};
use super::logins::Attempt;
use super::service::Service;
use crate::auth::{Certificate, Guess, Login, Principal, Right};
use crate::base::budget::{Reservation, Use, Waker};
use crate::protocol::databases::Database;
use crate::redis::profile::{DEFAULT_USER, Profile};
use crate::redis::pubsub::subscriber::Subscriber;
use crate::redis::sentinel::Port;
use crate::redis::wire::excerpt;
use crate::redis::wire::reply::{OK, Outcome, Reply, Resp};
use crate::rpc::server_state::{Connection, Seat};
use crate::sys::unix_time;

/// How long a command waits for memory. By default, a client that stalls while it holds memory is disconnected sooner.
const MEMORY_WAIT: Duration = Duration::from_secs(30);

/// The settings of one connection.
pub(crate) struct Client {
    pub service: Arc<Service>,
    pub resp: Resp,
    /// None until the client has authenticated.
    pub principal: Option<Principal>,
    /// Set only if the node has users.
    certificate: Option<Certificate>,
    attempt: Option<Arc<Attempt>>,
    pub database: Database,
    /// None while the connection has no subscriptions.
    pub subscriber: Option<Box<Subscriber>>,
    /// Covers the commands in progress and the output. All other reservations of the connection are its siblings.
    pub memory: Reservation,
    waker: Option<Waker>,
    pub id: i64,
    login: Login,
    seat: Seat,
    pub profile: Arc<Profile>,
    pub traffic: Traffic,
    /// True if the connection must end after the reply to the present command.
    pub is_closing: bool,
    pub entry: Arc<Entry>,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.service.clients.remove(self.id);
    }
}

impl Client {
    pub fn new(service: &Arc<Service>, connection: &Connection) -> Client {
        let id = service.last_client_id.fetch_add(1, Relaxed) + 1;
        let profile = Arc::new(Profile::new(connection.peer));
        let entry = service.clients.add(id, &connection.closer, &profile);
        Client {
            service: service.clone(),
            resp: Resp::Two,
            principal: service.is_open().then_some(Principal::Unrestricted),
            certificate: None,
            attempt: None,
            id,
            database: Database::default(),
            subscriber: None,
            memory: service.requests.open(MEMORY_WAIT),
            waker: None,
            login: connection.login(),
            seat: connection.seat(),
            profile,
            traffic: Traffic::new(entry.opened),
            is_closing: false,
            entry,
        }
    }

    /// Updates what `CLIENT LIST` shows about this connection.
    pub fn report(&self, backlog: Backlog) {
        let mut activity = self.entry.activity.lock();
        if !Arc::ptr_eq(&activity.profile, &self.profile) {
            activity.profile = self.profile.clone();
        }
        activity.database = self.database;
        activity.resp = self.resp;
        activity.traffic = self.traffic;
        activity.subscriptions = self
            .subscriber
            .as_deref()
            .map(Subscriber::counts)
            .unwrap_or_default();
        activity.backlog = backlog;
        activity.inbox = self
            .subscriber
            .as_ref()
            .map(|subscriber| subscriber.inbox.clone());
    }

    /// Closes the connection without a reply to the present command.
    pub fn hang_up(&self) {
        self.entry.closer.close();
    }

    /// Sends a request of this client to the connections that have run `MONITOR`.
    pub fn show_to_monitors(&self, database: Database, words: &[&[u8]]) {
        let (now, database, peer) = (unix_time(), database.number(), self.profile.peer);
        let mut line = format!(
            "{}.{:06} [{database} {peer}]",
            now.as_secs(),
            now.subsec_micros()
        );
        excerpt::append_monitored(words, &mut line);
        self.service.hub.tell_monitors(&line);
    }

    /// Reserves memory for this many more bytes of a reply, and for their encoded copy. Blocks.
    pub fn cover_reply(&mut self, bytes: usize) -> Result<(), Reply> {
        Ok(self
            .memory
            .cover(self.memory.bytes() + 2 * bytes, Use::Buffer)?)
    }

    /// Sets what is called when a message or memory has arrived for the connection.
    pub fn wake_with(&mut self, waker: Waker) {
        self.memory.wake_with(waker.clone());
        self.waker = Some(waker);
    }

    pub fn reset(&mut self) {
        self.resp = Resp::Two;
        self.log_out();
        self.profile_mut().name.clear();
        self.database = Database::default();
        self.seat.set_pinned(false);
    }

    /// Returns true if the client could not tell the replies to ordinary commands from its messages.
    pub fn only_listens(&self) -> bool {
        self.is_subscribed() && self.resp == Resp::Two
    }

    /// Returns true if the client has subscribed to a channel or a pattern.
    pub fn is_subscribed(&self) -> bool {
        self.subscriber
            .as_ref()
            .is_some_and(|subscriber| !subscriber.only_monitors())
    }

    /// Protects the connection from eviction for as long as it has subscriptions. Must precede the first of them.
    pub fn pin(&self) -> Result<(), Reply> {
        if !self.seat.set_pinned(true) {
            return Err(Reply::error(
                "ERR max number of subscribers reached; see --max-connections",
            ));
        }
        Ok(())
    }

    /// Protects the connection from eviction while it waits, unless too many connections are protected already.
    pub fn pin_if_possible(&self) {
        self.seat.set_pinned(true);
    }

    pub fn unpin_unless_subscribed(&self) {
        if self.subscriber.is_none() {
            self.seat.set_pinned(false);
        }
    }

    pub fn with_subscriber<T>(&mut self, change: impl FnOnce(&mut Subscriber) -> T) -> T {
        let waker = self.waker();
        let new = || Box::new(Subscriber::new(&self.service.hub, self.id, waker));
        let result = change(self.subscriber.get_or_insert_with(new));
        // A subscriber that has lost messages stays, so that its connection is closed.
        self.subscriber.take_if(|subscriber| {
            subscriber.is_empty() && subscriber.inbox.waiting_bytes().is_ok()
        });
        self.unpin_unless_subscribed();
        result
    }

    pub fn waker(&self) -> Waker {
        self.waker
            .clone()
            .expect("the connection belongs to an event loop")
    }

    pub fn is_authenticated(&self) -> bool {
        self.principal.is_some()
    }

    /// Returns who the client is, or the error for a client that has yet to authenticate.
    pub fn principal(&self) -> Result<&Principal, Reply> {
        if let Some(principal) = &self.principal {
            return Ok(principal);
        }
        if let Some(holder) = self.holder() {
            holder.check("a command without AUTH", Right::User)?;
        }
        Err(Reply::error("NOAUTH Authentication required."))
    }

    /// Authenticates the client if its certificate belongs to a user or a node.
    pub fn present(&mut self, certificate: Certificate) {
        self.certificate = Some(certificate);
        self.log_out();
    }

    /// Returns the holder of the client's certificate, who need not be a user.
    fn holder(&self) -> Option<Principal> {
        Some(
            self.service
                .gate()
                .admit(self.certificate.as_ref()?, &self.login),
        )
    }

    /// Leaves the client with the rights that it has without a password.
    fn log_out(&mut self) {
        if !self.service.is_open() {
            self.set_principal(self.holder().filter(|holder| holder.has(Right::User)));
        }
    }

    fn set_principal(&mut self, principal: Option<Principal>) {
        self.profile_mut().user = principal.as_ref().and_then(Principal::user);
        self.principal = principal;
    }

    /// Is ready once [`log_in`](Client::log_in) may give the answer to this guess.
    pub fn poll_login(&mut self, guess: Guess<'_>) -> Poll<Result<(), Reply>> {
        if !self.service.has_users() {
            return Poll::Ready(Ok(()));
        }
        let waker = self.waker();
        self.service
            .logins
            .poll(&mut self.attempt, guess, &self.login, waker)
    }

    pub fn log_in(&mut self, guess: Guess<'_>) -> Outcome {
        let password = self.service.password();
        // Some clients cannot help sending the master's credentials to its Sentinels.
        if self.service.kind == Port::Sentinel && password.is_none() {
            return Ok(OK);
        }
        let principal = if self.service.has_users() {
            self.service.gate().log_in(guess, &self.login)
        } else if password.is_none_or(|password| password.matches(guess.password))
            && guess.user == DEFAULT_USER.as_bytes()
        {
            Some(Principal::Unrestricted)
        } else {
            self.service
                .gate()
                .audit
                .fail_login("wrong user or password".into(), &self.login);
            None
        };
        let wrong = Reply::error("WRONGPASS invalid username-password pair or user is disabled.");
        let principal = principal.ok_or(wrong)?;
        // The subscriptions would outlive a revocation of the user who made them.
        if self.subscriber.is_some() && principal.user() != self.principal()?.user() {
            return Err(Reply::error(
                "ERR a connection cannot change its user while it has subscriptions",
            ));
        }
        self.set_principal(Some(principal));
        Ok(OK)
    }

    pub fn profile_mut(&mut self) -> &mut Profile {
        Arc::make_mut(&mut self.profile)
    }

    /// Counts the reply to a command if it is an error, and reports it if it is a refusal.
    pub fn record_error(&self, command: &str, reply: &Reply) {
        if let Reply::Error(text, refusal) = reply
            && self.service.kind == Port::Data
        {
            self.service.errors().count(text);
            if let Some(refusal) = refusal {
                self.service
                    .errors()
                    .refuse(*refusal, command, &self.profile);
            }
        }
    }
}
