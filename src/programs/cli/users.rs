//! `UserOptions`: the option that gives a node its users, and the code behind `--hash-password`.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use clap::Args;
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};

use super::redis::read_password;
use crate::auth::{MAX_PASSWORD, Users, hash_password};
use crate::base::error::Error;

// This is not a doc comment, because clap would use it as the description of the command in `--help`.
#[derive(Debug, Args)]
pub(crate) struct UserOptions {
    /// Allow clients only what this file grants them, on all ports
    ///
    /// Each line has a name and its rights, as in `shop write=shop:* read=config:*`. A client is identified by the
    /// common name in its certificate, or on the Redis port by a password. The rights are read=KEYS and write=KEYS
    /// (read@3=KEYS for database 3, read@*=KEYS for all), subscribe=CHANNELS, publish=CHANNELS, monitor and admin.
    /// Changes take effect within two seconds. Give all nodes the same file.
    #[arg(long, value_name = "FILE", help_heading = "Users")]
    users: Option<PathBuf>,
}

impl UserOptions {
    /// Reads the file of users, if there is one.
    pub fn load(&self) -> Result<Option<Users>, Error> {
        self.users.as_deref().map(Users::load).transpose()
    }
}

/// Reads a password from stdin, and prints its hash.
pub(crate) fn print_password_hash() -> Result<(), Error> {
    let password = if io::stdin().is_terminal() {
        prompt_for_password()
    } else {
        read_password(io::stdin())
    };
    let password = password.map_err(Error::Io)?;
    if password.is_empty() || password.len() > MAX_PASSWORD || password.contains(&b'\n') {
        return Err(Error::Usage(format!(
            "the password on stdin must be one line of 1 to {MAX_PASSWORD} bytes"
        )));
    }
    super::print(&[hash_password(&password).as_bytes(), b"\n"])
}

/// Reads a line from the terminal without showing it. Even Ctrl-C turns the echo back on.
fn prompt_for_password() -> io::Result<Vec<u8>> {
    let before = tcgetattr(io::stdin())?;
    let mut silent = before.clone();
    silent.local_flags.remove(LocalFlags::ECHO);
    silent.local_flags.insert(LocalFlags::ECHONL);
    let _undo = super::undo_at_end(move || _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &before));
    tcsetattr(io::stdin(), SetArg::TCSANOW, &silent)?;
    io::stderr().write_all(b"Password: ")?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    read_password(line.as_bytes())
}
