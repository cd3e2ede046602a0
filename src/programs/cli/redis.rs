//! `RedisOptions`: the options of a store node's Redis port.

use std::net::SocketAddr;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{env, fs::File, io::Read};

use clap::Args;

use super::limits::{LimitOptions, fit_two_ports};
use super::options::listen_address;
use crate::base::error::Error;
use crate::node::endpoint::BindOptions;
use crate::redis::{Password, RedisServer, Settings, Transactions, port_limits};

/// The variable that holds the password. It is not an option, because every user can see a command line.
const PASSWORD_VARIABLE: &str = "THRIFTY_REDIS_PASSWORD";

/// The longest password, in bytes. A client that has not authenticated may only send small requests.
const MAX_PASSWORD: usize = 4096;

/// The options that open and protect the Redis port.
#[derive(Debug, Args)]
pub(crate) struct RedisOptions {
    /// Also serve Redis clients at this address
    ///
    /// If you give only a port, the address is 127.0.0.1. Every node answers for every key, so clients need no
    /// cluster mode. Strings, counters, expiry, scripts on one key and pub/sub are supported. If the node uses
    /// TLS, this port uses it too.
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = listen_address)]
    redis: Option<SocketAddr>,

    /// Require Redis clients to send the password in this file
    ///
    /// Without this option, the password is taken from the environment variable THRIFTY_REDIS_PASSWORD, if that
    /// is set. The password protects only the Redis port. Use TLS to protect the Thrift port.
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_password_file: Option<PathBuf>,

    /// Allow a Redis port that other hosts can reach, although it has neither a password nor TLS
    #[arg(long, requires = "redis")]
    redis_unprotected: bool,

    /// What to do with a Redis transaction (MULTI) on several keys
    ///
    /// The store cannot write several keys atomically. Many caches use MULTI only to send their writes together,
    /// and work with per-key. Use the same value on all nodes.
    #[arg(
        long,
        value_name = "MODE",
        default_value = "single-key",
        requires = "redis"
    )]
    redis_transactions: Transactions,
}

impl RedisOptions {
    /// Binds the Redis port, if there is one, with the limits and the TLS identity in `node`. Lowers the
    /// connection limit in `node` if the process cannot have that many connections on both ports.
    ///
    /// # Errors
    /// [`Error::Usage`] if the password cannot be read or the port would be unprotected, and [`Error::Bind`] if
    /// the port is in use.
    pub fn bind(
        &self,
        node: &mut BindOptions,
        options: &LimitOptions,
    ) -> Result<Option<RedisServer>, Error> {
        let Some(address) = self.redis else {
            return Ok(None);
        };
        let password = self.password()?;
        let is_protected = password.is_some() || node.identity.is_some();
        if !is_protected && !address.ip().to_canonical().is_loopback() && !self.redis_unprotected {
            return Err(Error::Usage(format!(
                "anyone who can connect to the Redis port at {address} could read, write and delete \
                 everything; set a password with --redis-password-file or {PASSWORD_VARIABLE}, enable TLS, \
                 or pass --redis-unprotected if this is intended"
            )));
        }
        fit_two_ports(&mut node.limits);
        let (limits, identity) = (
            port_limits(&node.limits, options.idle_timeout()),
            node.identity.clone(),
        );
        let settings = Settings {
            password,
            transactions: self.redis_transactions,
        };
        RedisServer::bind(address, limits, identity, settings).map(Some)
    }

    fn password(&self) -> Result<Option<Password>, Error> {
        let (bytes, source) = match (&self.redis_password_file, env::var_os(PASSWORD_VARIABLE)) {
            (Some(path), _) => (read_password(path)?, path.display().to_string()),
            // As with the other variables, an empty one counts as unset.
            (None, Some(text)) if !text.is_empty() => (text.into_vec(), PASSWORD_VARIABLE.into()),
            (None, _) => return Ok(None),
        };
        if bytes.is_empty() || bytes.len() > MAX_PASSWORD {
            return Err(Error::Usage(format!(
                "the Redis password in {source} must have 1 to {MAX_PASSWORD} bytes"
            )));
        }
        Ok(Some(Password::new(bytes)))
    }
}

/// Reads a password from a file, without the line ending that editors add.
fn read_password(path: &Path) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let limit = 2 * MAX_PASSWORD as u64;
    let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    if let Err(e) = read {
        let path = path.display();
        return Err(Error::Usage(format!(
            "cannot read the Redis password from {path}: {e}"
        )));
    }
    while matches!(bytes.last(), Some(b'\r' | b'\n')) {
        bytes.pop();
    }
    Ok(bytes)
}
