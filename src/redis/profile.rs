//! `Profile`: what tells an operator which program a client is.

use std::fmt;
use std::net::SocketAddr;

/// The names are empty until the client sets them, and have only visible ASCII characters.
#[derive(Clone)]
pub(crate) struct Profile {
    pub peer: SocketAddr,
    pub name: String,
    pub library: String,
    pub library_version: String,
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.peer)?;
        for (label, name) in [("name", &self.name), ("lib-name", &self.library)] {
            if !name.is_empty() {
                write!(f, " {label}={name:.64}")?;
            }
        }
        Ok(())
    }
}
