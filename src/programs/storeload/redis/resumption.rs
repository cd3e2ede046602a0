//! `Resumption`: connects again after a connection has dropped, and makes sure that the same server answers.
//!
//! A cursor of `SCAN` is valid only in the process that has issued it, and a server that has restarted may have lost
//! its keys. The copy would then end normally without being whole.

use std::time::Duration;

use super::connection::{Connection, Reply};
use super::login::Login;
use super::url::Url;
use crate::base::error::Error;
use crate::sys::{Instant, thread};

/// How long, and how often, a server that cannot be reached is tried again.
const PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Resumption<'a> {
    login: &'a Login,
    url: &'a Url,
    run_id: Option<String>,
    /// If the server hides its run id, these first keys of a database stand for it. Each process has another order.
    first_keys: Option<(u32, Vec<Vec<u8>>)>,
}

impl<'a> Resumption<'a> {
    pub fn new(
        login: &'a Login,
        url: &'a Url,
        server: &mut Connection,
    ) -> Result<Resumption<'a>, Error> {
        Ok(Resumption {
            login,
            url,
            run_id: run_id(server)?,
            first_keys: None,
        })
    }

    /// Must be called before the keys of the selected database are read.
    pub fn remember_database(&mut self, server: &mut Connection) -> Result<(), Error> {
        let is_known = self
            .first_keys
            .as_ref()
            .is_some_and(|(database, _)| *database == server.database);
        if self.run_id.is_none() && !is_known {
            self.first_keys = Some((server.database, first_keys(server)?));
        }
        Ok(())
    }

    /// Returns true if the server could be told from another.
    pub fn is_possible(&self) -> bool {
        self.run_id.is_some()
            || self
                .first_keys
                .as_ref()
                .is_some_and(|(_, keys)| !keys.is_empty())
    }

    /// Returns a new connection on which `database` is selected.
    pub fn connect(&self, database: u32) -> Result<Connection, Error> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            thread::sleep(PAUSE);
            match self.try_connect(database) {
                Ok(Some(server)) => return Ok(server),
                Ok(None) => {
                    return Err(Error::Data(format!(
                        "the Redis server at {} seems to have restarted or failed over; check that it has all its \
                         keys, and copy it again",
                        self.url.location
                    )));
                }
                Err(e) if Instant::now() >= deadline => return Err(Error::Data(e.to_string())),
                Err(_) => (),
            }
        }
    }

    /// Returns None if another process answers.
    fn try_connect(&self, database: u32) -> Result<Option<Connection>, Error> {
        let mut server = self.login.connect(self.url)?;
        if run_id(&mut server)? != self.run_id {
            return Ok(None);
        }
        if let Some((database, before)) = &self.first_keys {
            server
                .select(*database)?
                .map_err(|why| server.refusal(&why))?;
            let now = first_keys(&mut server)?;
            // Some of the keys may have expired.
            if 2 * before.iter().filter(|key| now.contains(key)).count() < before.len() {
                return Ok(None);
            }
        }
        server
            .select(database)?
            .map_err(|why| server.refusal(&why))?;
        Ok(Some(server))
    }
}

fn run_id(server: &mut Connection) -> Result<Option<String>, Error> {
    let info = server.info()?;
    Ok(info
        .lines()
        .find_map(|line| line.strip_prefix("run_id:"))
        .map(String::from))
}

fn first_keys(server: &mut Connection) -> Result<Vec<Vec<u8>>, Error> {
    match server.call(&[b"SCAN", b"0", b"COUNT", b"32"])? {
        Reply::Words(page) => Ok(page.iter().skip(1).map(Vec::from).collect()),
        Reply::Refused(why) => Err(server.refusal(&why)),
        Reply::TooLarge => Ok(Vec::new()),
    }
}
