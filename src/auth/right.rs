//! `Right`: something that a request needs, or that a user has.

use std::fmt;

use serde::{Deserialize, Serialize};

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

/// The number of databases.
pub const DATABASES: usize = 16;

/// The ASCII characters that cannot stand for themselves in a name.
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'%')
    .add(b'*')
    .add(b',')
    .add(b'"')
    .add(b'\'');

/// The most bytes of a name that a message repeats.
const MAX_SHOWN: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Right<'a> {
    /// Even a certificate that belongs to no user has it.
    Anyone,
    /// Every user has it. It covers what a client must know to route its calls.
    User,
    Monitor,
    Admin,
    /// It includes all other rights, and no user has it.
    Node,
    To(Action, #[serde(borrow)] Names<'a>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Read(Databases),
    Write(Databases),
    Subscribe,
    Publish,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Databases {
    One(u8),
    All,
}

/// A set of keys or channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Names<'a> {
    Exactly(#[serde(with = "serde_bytes")] &'a [u8]),
    Prefix(#[serde(with = "serde_bytes")] &'a [u8]),
}

impl Right<'_> {
    /// Returns true if a user with this right also has `other`.
    #[inline]
    pub(super) fn includes(self, other: Right<'_>) -> bool {
        match (self, other) {
            (Right::To(action, names), Right::To(other_action, other_names)) => {
                action.includes(other_action) && names.include(other_names)
            }
            (Right::Node, _) | (_, Right::Anyone) | (Right::Admin, Right::Monitor) => true,
            _ => self == other,
        }
    }
}

impl Action {
    #[inline]
    fn includes(self, other: Action) -> bool {
        match (self, other) {
            // A right to write blindly would be an illusion, because increments and conditions reveal values.
            (Action::Write(own), Action::Write(wanted) | Action::Read(wanted))
            | (Action::Read(own), Action::Read(wanted)) => own == wanted || own == Databases::All,
            _ => self == other,
        }
    }
}

impl Names<'_> {
    pub(crate) const ALL: Names<'static> = Names::Prefix(b"");

    #[inline]
    fn include(self, other: Names<'_>) -> bool {
        match (self, other) {
            (Names::Prefix(own), Names::Prefix(start) | Names::Exactly(start)) => {
                // Most prefixes differ in their first byte, which is far cheaper to compare than the whole.
                own.is_empty() || (own.first() == start.first() && start.starts_with(own))
            }
            (Names::Exactly(_), _) => self == other,
        }
    }
}

/// Completes the words "the user lacks". A right that a user can have is written as in the file.
impl fmt::Display for Right<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Right::Anyone | Right::User => f.write_str("access to this cluster"),
            Right::Monitor => f.write_str("the right monitor"),
            Right::Admin => f.write_str("the right admin"),
            Right::Node => f.write_str("a node's certificate"),
            Right::To(action, Names::Exactly(name)) => {
                write!(f, "the right {action}={}", shown(name))
            }
            Right::To(action, Names::Prefix(start)) => {
                write!(f, "the right {action}={}*", shown(start))
            }
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (verb, databases) = match self {
            Action::Read(databases) => ("read", databases),
            Action::Write(databases) => ("write", databases),
            Action::Subscribe => return f.write_str("subscribe"),
            Action::Publish => return f.write_str("publish"),
        };
        match databases {
            Databases::One(0) => f.write_str(verb),
            Databases::One(number) => write!(f, "{verb}@{number}"),
            Databases::All => write!(f, "{verb}@*"),
        }
    }
}

/// Returns the beginning of a name as it is written in the file, which is also safe in a log line.
pub(super) fn shown(name: &[u8]) -> String {
    let ellipsis = if name.len() > MAX_SHOWN { "…" } else { "" };
    let start = &name[..name.len().min(MAX_SHOWN)];
    format!("{}{ellipsis}", percent_encode(start, ESCAPED))
}
