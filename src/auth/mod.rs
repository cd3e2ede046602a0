//! Decides who is at the other end of a connection, and what they may do. The guide's page on security has the rules.
//!
//! Each port asks the node's [`Gate`] for the [`Principal`] of a new connection, and asks that principal for a
//! [`Right`] before each request. Only the node that a client has called makes this check. Its calls to other nodes
//! carry its own certificate, so replication knows nothing about users.
//!
//! Some things outlast their check: a subscription, a queued transaction, a long poll. None of them is checked again.
//! Instead, a user who loses any right or password loses all open connections.
//!
//! | file | job |
//! |---|---|
//! | `gate` | Turns a certificate or a password into a principal. |
//! | `principal` | Checks the rights of one connection, and logs and counts the denials. |
//! | `users` | Follows the file, and keeps the accounts up to date. |
//! | `account` | Holds a user's current entry and open connections. |
//! | `entry` | Parses the file. |
//! | `right`, `password` | Define rights, and hash passwords. |

mod account;
mod entry;
mod gate;
mod password;
mod principal;
mod right;
mod users;

pub(crate) use account::Login;
pub(crate) use gate::{Certificate, Gate, Purpose};
pub(crate) use password::{Fingerprint, Guess, MAX_PASSWORD, Verdict, hash_password};
pub(crate) use principal::{Principal, Restricted};
pub(crate) use right::{Action, DATABASES, Databases, Names, Right};
pub(crate) use users::Users;
