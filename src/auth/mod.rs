//! Decides who is at the other end of a connection, and what they may do. The guide's page on security has the rules.
//!
//! Each port asks the node's [`Gate`] for the [`Principal`] of a new connection, and asks that principal for a
//! [`Right`] before each request. Only the node that a client has called makes this check. Its calls to other nodes
//! carry its own certificate, so replication knows nothing about users.
//!
//! Some things outlast their check: a subscription, a queued transaction, a long poll. None of them is checked again.
//! Instead, a connection is closed when it loses any right, or the password with which it has logged in.
//!
//! | file | job |
//! |---|---|
//! | `gate` | Turns a certificate or a password into a principal. |
//! | `trust`, `trust_list` | Decide which hosts may connect without TLS. |
//! | `principal` | Checks the rights of one connection. |
//! | `audit` | Logs and counts the denials. |
//! | `users` | Follows the file, and keeps the accounts up to date. |
//! | `account` | Holds the current entry and the open connections of one certificate or password. |
//! | `policy` | Decides which entry a certificate or a password has, and who is a node. |
//! | `entry` | Parses the file. |
//! | `right`, `password` | Define rights, and hash passwords. |

mod account;
mod audit;
mod entry;
mod gate;
mod password;
mod policy;
mod principal;
mod right;
mod trust;
mod trust_list;
mod users;

pub(crate) use account::Login;
pub(crate) use gate::Gate;
pub(crate) use password::{Fingerprint, Guess, MAX_PASSWORD, Verdict, hash_password};
pub(crate) use policy::{Certificate, Purpose};
pub(crate) use principal::{Principal, Restricted};
pub(crate) use right::{Action, DATABASES, Databases, Names, Right};
pub(crate) use trust::Trust;
pub use trust_list::Cidr;
pub(crate) use trust_list::TrustList;
pub(crate) use users::Users;
