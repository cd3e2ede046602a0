//! `UserOptions`: the option that gives a node its users.

use std::path::PathBuf;

use clap::Args;

use crate::auth::Users;
use crate::base::error::Error;

// This is not a doc comment, because clap would use it as the description of the command in `--help`.
#[derive(Debug, Args)]
pub(crate) struct UserOptions {
    /// Allow clients only what this file grants, on all ports
    ///
    /// Each line has a name and its rights, as in `shop write=shop:* read=config:*`. A client is identified by the
    /// name in its certificate, or on the Redis port by a password. The rights are read=KEYS and write=KEYS
    /// (read@3=KEYS for database 3, read@*=KEYS for all), subscribe=CHANNELS, publish=CHANNELS, monitor and admin.
    /// Name the certificates of the nodes too, as in `store1 node`. Changes take effect within two seconds. Give all
    /// nodes the same file.
    #[arg(long, value_name = "FILE", help_heading = "Users")]
    users: Option<PathBuf>,
}

impl UserOptions {
    /// Reads the file of users, if there is one.
    pub fn load(&self) -> Result<Option<Users>, Error> {
        self.users.as_deref().map(Users::load).transpose()
    }
}
