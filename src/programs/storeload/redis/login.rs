//! The options that say who logs in to a Redis server, and the login itself.

use std::env;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use clap::Args;

use super::connection::{Connection, Reply};
use super::tls::SourceTls;
use super::url::Url;
use crate::base::error::Error;
use crate::base::watched_file::WatchedFile;
use crate::programs::cli::decode_password;

const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

#[derive(Args)]
pub(in crate::programs::storeload) struct Login {
    /// Redis user, unless the URL names one
    #[arg(long, value_name = "NAME", env = "THRIFTY_SOURCE_USER")]
    source_user: Option<String>,

    /// File with the Redis password [default: $REDISCLI_AUTH]
    ///
    /// A password in the URL takes precedence.
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,

    #[command(flatten)]
    tls: SourceTls,
}

impl Login {
    pub(super) fn connect(&self, url: &Url) -> Result<Connection, Error> {
        let credentials = self.credentials(url)?;
        let mut connection = Connection::open(&url.location, self.tls.session(url)?)?;
        let Some(password) = credentials.last() else {
            return Ok(connection);
        };
        let mut command = vec![&b"AUTH"[..]];
        command.extend(credentials.iter().map(Vec::as_slice));
        let Reply::Refused(why) = connection.call(&command)? else {
            return Ok(connection);
        };
        // A server that does not know a command repeats its arguments.
        if why.contains("unknown command") || why.contains(&*String::from_utf8_lossy(password)) {
            return Err(connection.denial("the login was refused"));
        }
        Err(connection.denial(&why))
    }

    /// Returns the arguments of `AUTH`, which are empty if there is no need to log in.
    fn credentials(&self, url: &Url) -> Result<Vec<Vec<u8>>, Error> {
        let (mut user, password) = match (&url.login[..], self.password()?) {
            ([user, password], _) if !password.is_empty() => (user.clone(), Some(password.clone())),
            // For redis-cli, a single word is the password.
            ([password], None) => (Vec::new(), Some(password.clone())),
            (words, password) => (words.first().cloned().unwrap_or_default(), password),
        };
        if user.is_empty() {
            user = self.source_user.clone().unwrap_or_default().into();
        }
        if user.is_empty() {
            return Ok(Vec::from_iter(password));
        }
        Ok(vec![user, password.unwrap_or_default()])
    }

    fn password(&self) -> Result<Option<Vec<u8>>, Error> {
        if let Some(path) = &self.source_password_file {
            let file = WatchedFile::read(path)?;
            return decode_password(&file.contents, &format!("the password in {file}")).map(Some);
        }
        let password = env::var_os(PASSWORD_VARIABLE).filter(|password| !password.is_empty());
        Ok(password.map(OsStringExt::into_vec))
    }
}
