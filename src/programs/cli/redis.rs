//! `RedisOptions`: the options of a store node's Redis port.

use std::net::SocketAddr;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{env, fs::File};

use ::log::warn;
use clap::Args;

use super::limits::{LimitOptions, fit_ports};
use super::options::listen_address;
use super::password;
use crate::auth::Users;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::node::endpoint::BindOptions;
use crate::redis::{Password, RedisServer, Settings, port_limits};
use crate::rpc::tls::identity::ClientCertificates;

/// The variables that hold passwords. They are not options, because every user can see a command line.
const PASSWORD_VARIABLE: &str = "THRIFTY_REDIS_PASSWORD";
const SENTINEL_PASSWORD_VARIABLE: &str = "THRIFTY_REDIS_SENTINEL_PASSWORD";

/// The options that open and protect the Redis port.
#[derive(Debug, Args)]
pub(crate) struct RedisOptions {
    /// Serve Redis clients at this address
    ///
    /// If you give only a port, the address is 127.0.0.1. Every node answers for every key, so clients need no
    /// cluster mode. Strings, hashes, sets, sorted sets, lists, streams, blocking commands, transactions, scripts and
    /// pub/sub are supported. If the node uses TLS, this port uses it too.
    #[arg(long, value_name = "[ADDRESS:]PORT", value_parser = listen_address)]
    redis: Option<SocketAddr>,

    /// Be a Sentinel for this master name
    ///
    /// Give a client all nodes as its Sentinels. It then fails over without a load balancer. The nodes name one of
    /// them as the master until it stops serving, and the others as replicas, which take writes too. A node that cannot
    /// serve, or cannot reach most members, names no master. Use the same name on all nodes.
    #[arg(long, value_name = "NAME", value_parser = master_name, requires = "redis")]
    redis_sentinel: Option<String>,

    /// Open a port that is only a Sentinel
    ///
    /// It has the address and the TLS settings of --redis, and reveals the addresses of the nodes, but no keys,
    /// messages or clients. Without this port, clients use the Redis port as their Sentinel and must log in there,
    /// which not all of them can.
    #[arg(long, value_name = "PORT", requires = "redis_sentinel")]
    redis_sentinel_port: Option<u16>,

    /// Password of the Sentinel port
    ///
    /// Without this option, the password is taken from the environment variable THRIFTY_REDIS_SENTINEL_PASSWORD. If
    /// that is not set either, the Sentinel port needs no login, even with --users.
    #[arg(long, value_name = "FILE", requires = "redis_sentinel_port")]
    redis_sentinel_password_file: Option<PathBuf>,

    /// Where Sentinel clients are sent
    ///
    /// The default is the address of --redis, with the node's own address in place of 0.0.0.0. Set this if the port is
    /// mapped, or if the node's certificate names a host. The Sentinel port is advertised with this host and its own
    /// number.
    #[arg(long, value_name = "HOST:PORT", requires = "redis_sentinel")]
    redis_advertise: Option<Location>,

    /// Require the password in this file
    ///
    /// Without this option, the password is taken from the environment variable THRIFTY_REDIS_PASSWORD, if that
    /// is set. The password protects only the Redis port. Use TLS and --users to protect all ports.
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_password_file: Option<PathBuf>,

    /// Mutual TLS
    ///
    /// With `optional`, a client needs no certificate, just a password, as in rediss://user:password@host. That needs
    /// --users or --redis-password-file.
    #[arg(
        long,
        value_name = "MODE",
        default_value = "required",
        requires = "redis"
    )]
    redis_client_certs: ClientCertificates,

    /// Allow exposure without a password
    ///
    /// Without this option, the node refuses to open a Redis port that other hosts can reach and that has neither a
    /// password nor TLS.
    #[arg(long, requires = "redis")]
    redis_unprotected: bool,

    /// Has no effect
    ///
    /// Transactions are always atomic. The option is accepted so that existing command lines keep working.
    #[arg(
        long = "redis-transactions",
        value_name = "MODE",
        value_parser = ["atomic", "per-key", "single-key"],
        requires = "redis",
        hide_short_help = true
    )]
    _redis_transactions: Option<String>,

    /// Has no effect
    ///
    /// Pipelines always keep their order. The option is accepted so that existing command lines keep working.
    #[arg(
        long = "redis-pipelines",
        value_name = "MODE",
        value_parser = ["ordered", "by-kind"],
        requires = "redis",
        hide_short_help = true
    )]
    _redis_pipelines: Option<String>,
}

fn master_name(text: &str) -> Result<String, &'static str> {
    if !(1..=128).contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(
            "expected a name such as mymaster, with up to 128 ASCII characters and no spaces",
        );
    }
    Ok(text.into())
}

impl RedisOptions {
    /// Binds the Redis port, if there is one, with the limits and the TLS identity in `node`. Lowers the
    /// connection limit in `node` if the process cannot have that many connections on all ports.
    ///
    /// # Errors
    /// [`Error::Usage`] if the password cannot be read or the port would be unprotected, and [`Error::Bind`] if
    /// the port is in use.
    pub fn bind(
        &self,
        node: &mut BindOptions,
        options: &LimitOptions,
        users: Option<&Users>,
    ) -> Result<Option<RedisServer>, Error> {
        let Some(address) = self.redis else {
            return Ok(None);
        };
        let password = read_password(self.redis_password_file.as_deref(), PASSWORD_VARIABLE)?;
        self.check_protection(address, node, password.as_ref(), users)?;
        fit_ports(
            2 + usize::from(self.redis_sentinel_port.is_some()),
            &mut node.limits,
        );
        let (limits, identity) = (
            port_limits(&node.limits, options.idle_timeout()),
            node.identity.clone(),
        );
        let settings = Settings {
            password,
            sentinel_name: self.redis_sentinel.clone(),
            sentinel_port: self.redis_sentinel_port,
            sentinel_password: read_password(
                self.redis_sentinel_password_file.as_deref(),
                SENTINEL_PASSWORD_VARIABLE,
            )?,
            advertised: self.redis_advertise.clone(),
            client_certificates: self.redis_client_certs,
        };
        RedisServer::bind(address, limits, identity, settings).map(Some)
    }

    /// Refuses the options that would leave the port open by mistake, and warns about a password that protects little.
    fn check_protection(
        &self,
        address: SocketAddr,
        node: &BindOptions,
        password: Option<&Password>,
        users: Option<&Users>,
    ) -> Result<(), Error> {
        let (has_tls, has_logins) = (
            node.identity.is_some(),
            password.is_some() || users.is_some(),
        );
        if password.is_some() && users.is_some() {
            return Err(Error::Usage(format!(
                "--users cannot be combined with --redis-password-file or {PASSWORD_VARIABLE}; give that password \
                 to a user named default instead"
            )));
        }
        if self.redis_client_certs == ClientCertificates::Optional && !(has_tls && has_logins) {
            let message = "--redis-client-certs optional needs TLS, and either --users or --redis-password-file";
            return Err(Error::Usage(message.into()));
        }
        if !has_tls
            && !has_logins
            && !address.ip().to_canonical().is_loopback()
            && !self.redis_unprotected
        {
            return Err(Error::Usage(format!(
                "anyone who can connect to the Redis port at {address} could read, write and delete \
                 everything; set a password with --redis-password-file or {PASSWORD_VARIABLE}, enable TLS, \
                 or pass --redis-unprotected if this is intended"
            )));
        }
        if password.is_some() {
            let who = if has_tls {
                "with a certificate"
            } else {
                "on a host that the node trusts"
            };
            warn!(
                "the Redis password does not protect the Thrift port, which is open to anyone {who} and serves the \
                 same keys; use TLS with --users to protect all ports"
            );
        }
        Ok(())
    }
}

/// Returns the password. A client may take it from the same file or variable without decoding it, so that spelling
/// is accepted too.
fn read_password(file: Option<&Path>, variable: &str) -> Result<Option<Password>, Error> {
    if let Some(path) = file {
        let name = path.display();
        let failed = |e| Error::Usage(format!("cannot read the Redis password from {name}: {e}"));
        let input = File::open(path).and_then(password::read).map_err(failed)?;
        let decoded = password::decode(&input, &format!("the Redis password in {name}"))?;
        return Ok(Some(Password::new(&[
            &decoded,
            password::without_line_ending(&input),
        ])));
    }
    // As with the other variables, an empty one counts as unset.
    let input = env::var_os(variable).unwrap_or_default().into_vec();
    if input.is_empty() {
        return Ok(None);
    }
    let decoded = password::decode(&input, &format!("the Redis password in {variable}"))?;
    Ok(Some(Password::new(&[&decoded, &input])))
}
