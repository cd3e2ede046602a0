//! `Profile`: what tells an operator which program a client is.

use std::fmt;
use std::net::SocketAddr;

/// The name of a client that sends only a password, or needs none.
pub(crate) const DEFAULT_USER: &str = "default";

/// The names are empty until the client sets them, and have only visible ASCII characters.
#[derive(Clone)]
pub(crate) struct Profile {
    pub peer: SocketAddr,
    /// None unless the client is one of the users in the file.
    pub user: Option<String>,
    pub name: String,
    pub library: String,
    pub library_version: String,
}

impl Profile {
    pub fn new(peer: SocketAddr) -> Profile {
        Profile {
            peer,
            user: None,
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
        }
    }

    pub fn user(&self) -> &str {
        self.user.as_deref().unwrap_or(DEFAULT_USER)
    }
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
