//! `Client`: the settings of one connection, and the commands that read and change them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use super::logins::Attempt;
use super::service::Service;
use crate::auth::{Certificate, Guess, Login, Principal, Right};
use crate::base::budget::{Reservation, Waker};
use crate::protocol::databases::Database;
use crate::protocol::updates::parse_number;
use crate::redis::commands::syntax::{integer, is};
use crate::redis::pubsub::hub::Subscriber;
use crate::redis::wire::reply::{OK, Outcome, Reply, Resp, SYNTAX_ERROR, quoted};

/// The version of Redis that clients are told. Some refuse to work with a version before 7.
pub(crate) const REDIS_VERSION: &str = "7.2.4";

pub(crate) const SERVER_NAME: &str = env!("CARGO_PKG_NAME");

/// The longest name of a client or of its library, in bytes.
const MAX_NAME: usize = 1024;

/// How long a command waits for memory. By default, a client that stalls while it holds memory is disconnected sooner.
const MEMORY_WAIT: Duration = Duration::from_secs(30);

/// The name of a client that sends only a password, or needs none.
const DEFAULT_USER: &str = "default";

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
    id: i64,
    login: Login,
    name: String,
    library: String,
    library_version: String,
}

impl Client {
    pub fn new(service: &Arc<Service>, login: Login) -> Client {
        Client {
            service: service.clone(),
            resp: Resp::Two,
            principal: service.is_open().then_some(Principal::Unrestricted),
            certificate: None,
            attempt: None,
            id: service.last_client_id.fetch_add(1, Relaxed) + 1,
            database: Database::default(),
            subscriber: None,
            memory: service.store.work_memory().requests.open(MEMORY_WAIT),
            waker: None,
            login,
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
        }
    }

    /// Sets what is called when a message or memory has arrived for the connection.
    pub fn wake_with(&mut self, waker: Waker) {
        self.memory.wake_with(waker.clone());
        self.waker = Some(waker);
    }

    pub fn reset(&mut self) {
        self.resp = Resp::Two;
        self.log_out();
        self.name.clear();
        self.database = Database::default();
        self.subscriber = None;
    }

    /// Returns true if the client could not tell the replies to ordinary commands from its messages.
    pub fn only_listens(&self) -> bool {
        self.subscriber.is_some() && self.resp == Resp::Two
    }

    pub fn with_subscriber<T>(&mut self, change: impl FnOnce(&mut Subscriber) -> T) -> T {
        let waker = self.waker();
        let new = || Box::new(Subscriber::new(&self.service.hub, self.id, waker));
        let result = change(self.subscriber.get_or_insert_with(new));
        // A subscriber that has lost messages stays, so that its connection is closed.
        self.subscriber
            .take_if(|subscriber| subscriber.is_empty() && subscriber.waiting_bytes().is_some());
        result
    }

    fn waker(&self) -> Waker {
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
            self.principal = self.holder().filter(|holder| holder.has(Right::User));
        }
    }

    /// Is ready once the command may run. Only a command with a password ever waits.
    pub fn poll_login(&mut self, command: &str, arguments: &[&[u8]]) -> Poll<Result<(), Reply>> {
        let guess = match command {
            "auth" => guess_of(arguments).ok(),
            "hello" => Hello::parse(arguments).ok().and_then(|hello| hello.guess),
            _ => None,
        };
        let Some(guess) = guess else {
            return Poll::Ready(Ok(()));
        };
        let waker = self.waker();
        self.service
            .logins
            .poll(&mut self.attempt, guess, &self.login, waker)
    }

    fn log_in(&mut self, guess: Guess<'_>) -> Outcome {
        let password = self.service.settings.password.as_ref();
        let principal = if self.service.has_users() {
            self.service.gate().log_in(guess, &self.login)
        } else if password.is_none_or(|password| password.matches(guess.password))
            && guess.user == DEFAULT_USER.as_bytes()
        {
            Some(Principal::Unrestricted)
        } else {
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
        self.principal = Some(principal);
        Ok(OK)
    }

    fn describe(&self) -> String {
        let user = self.principal.as_ref().and_then(Principal::user);
        format!(
            "id={} addr={} name={} db={} user={} resp={} lib-name={} lib-ver={}\n",
            self.id,
            self.login.peer,
            self.name,
            self.database.number(),
            user.as_deref().unwrap_or(DEFAULT_USER),
            self.resp as u8,
            self.library,
            self.library_version
        )
    }
}

/// The arguments of `HELLO`.
struct Hello<'a> {
    resp: Option<Resp>,
    guess: Option<Guess<'a>>,
    name: Option<String>,
}

impl<'a> Hello<'a> {
    fn parse(arguments: &[&'a [u8]]) -> Result<Hello<'a>, Reply> {
        let resp = match arguments.first().map(|version| parse_number(version)) {
            None => None,
            Some(Some(2)) => Some(Resp::Two),
            Some(Some(3)) => Some(Resp::Three),
            Some(Some(_)) => return Err(Reply::error("NOPROTO unsupported protocol version")),
            Some(None) => {
                let text = "ERR Protocol version is not an integer or out of range";
                return Err(Reply::error(text));
            }
        };
        let (mut options, mut guess, mut name) =
            (arguments.get(1..).unwrap_or_default(), None, None);
        loop {
            options = match options {
                [] => break,
                [option, user, password, rest @ ..] if is(option, "auth") => {
                    guess = Some(Guess { user, password });
                    rest
                }
                [option, given, rest @ ..] if is(option, "setname") => {
                    name = Some(checked_name(given, "Client names")?);
                    rest
                }
                [option, ..] => {
                    let message = format!("Syntax error in HELLO option '{}'", quoted(option));
                    return Err(Reply::failure(message));
                }
            };
        }
        Ok(Hello { resp, guess, name })
    }
}

pub(crate) fn hello(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let Hello { resp, guess, name } = Hello::parse(arguments)?;
    if let Some(guess) = guess {
        client.log_in(guess)?;
    }
    if !client.is_authenticated() {
        return Err(Reply::error(
            "NOAUTH HELLO needs the password: send AUTH first, or use HELLO <proto> AUTH <user> <password>",
        ));
    }
    client.resp = resp.unwrap_or(client.resp);
    if let Some(name) = name {
        client.name = name;
    }
    Ok(Reply::fields(vec![
        ("server", Reply::string(SERVER_NAME)),
        ("version", Reply::string(REDIS_VERSION)),
        ("proto", Reply::Integer(client.resp as i64)),
        ("id", Reply::Integer(client.id)),
        ("mode", Reply::string("standalone")),
        ("role", Reply::string("master")),
        ("modules", Reply::Array(Vec::new())),
    ]))
}

pub(crate) fn auth(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    match arguments {
        // Clients recognize this error by its text.
        [_] if client.service.is_open() => Err(Reply::error(
            "ERR AUTH <password> called without any password configured for the default user.",
        )),
        _ => client.log_in(guess_of(arguments)?),
    }
}

/// Parses the arguments of `AUTH`.
fn guess_of<'a>(arguments: &[&'a [u8]]) -> Result<Guess<'a>, Reply> {
    match arguments {
        [password] => Ok(Guess {
            user: DEFAULT_USER.as_bytes(),
            password,
        }),
        [user, password] => Ok(Guess { user, password }),
        _ => Err(SYNTAX_ERROR),
    }
}

pub(crate) fn ping(_: &Service, arguments: &[&[u8]]) -> Outcome {
    match arguments {
        [] => Ok(Reply::status("PONG")),
        [message] => Ok(Reply::Bytes(message.to_vec())),
        _ => Err(Reply::wrong_arity("ping")),
    }
}

pub(crate) fn select(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    client.database = database_of(&client.service, arguments[0])?;
    Ok(OK)
}

/// Returns the database that the argument of `SELECT` names.
pub(crate) fn database_of(service: &Service, argument: &[u8]) -> Result<Database, Reply> {
    let database =
        Database::new(integer(argument)?).ok_or(Reply::error("ERR DB index is out of range"))?;
    if database != Database::default() {
        service.store.require_databases()?;
    }
    Ok(database)
}

pub(crate) fn client(client: &mut Client, arguments: &[&[u8]]) -> Outcome {
    let subcommand = quoted(arguments[0]).to_ascii_lowercase();
    match (subcommand.as_str(), &arguments[1..]) {
        ("id", []) => return Ok(Reply::Integer(client.id)),
        ("info", []) => return Ok(Reply::text(client.describe())),
        ("getname", []) if client.name.is_empty() => return Ok(Reply::Nil),
        ("getname", []) => return Ok(Reply::string(&client.name)),
        ("setname", [name]) => client.name = checked_name(name, "Client names")?,
        ("setinfo", [field, name]) if is(field, "lib-name") => {
            client.library = checked_name(name, "lib-name")?;
        }
        ("setinfo", [field, version]) if is(field, "lib-ver") => {
            client.library_version = checked_name(version, "lib-ver")?;
        }
        _ => {
            return Err(Reply::failure(format!(
                "Unrecognized option '{}'",
                quoted(arguments[1])
            )));
        }
    }
    Ok(OK)
}

fn checked_name(name: &[u8], what: &str) -> Result<String, Reply> {
    if name.len() > MAX_NAME {
        let message = format!("{what} cannot have more than {MAX_NAME} bytes.");
        return Err(Reply::failure(message));
    }
    if !name.iter().all(u8::is_ascii_graphic) {
        let message = format!("{what} cannot contain spaces, newlines or special characters.");
        return Err(Reply::failure(message));
    }
    Ok(String::from_utf8_lossy(name).into_owned())
}
