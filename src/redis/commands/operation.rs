//! `Operation`: what a command does to one key, as a function from the key's state to a new state and a reply.
//!
//! Most commands are a closure, which they pass to [`Operation::read`], [`Operation::update`] or
//! [`Operation::deletion`]. The other variants are what the store can do by itself, so a new command adds no variant.

use std::sync::Arc;

use super::key_state::{Expiry, KeyState};
use crate::protocol::updates::parse_number;
use crate::redis::wire::reply::{NOT_AN_INTEGER, OVERFLOW, Outcome, Reply, flag};
use crate::store::Value;

#[derive(Clone)]
pub(crate) enum Operation {
    Get,
    /// Reports the version of the entry, which may be a tombstone.
    Version,
    Put(Put),
    Delete,
    Increment(i64),
    Touch(Expiry),
    Read(Arc<dyn Fn(&KeyState) -> Reply + Send + Sync>),
    Update(Growth, OnExpiry, Arc<dyn Change>),
    Deletion(Arc<dyn Change>),
}

/// An operation, or the error reply for invalid arguments.
pub(crate) type Parsed = Result<Operation, Reply>;

/// Changes a key, and returns the reply. If it fails, it must have changed nothing.
pub(crate) trait Change: Fn(&mut KeyState) -> Outcome + Send + Sync + 'static {}

impl<F: Fn(&mut KeyState) -> Outcome + Send + Sync + 'static> Change for F {}

/// Replaces the whole value.
#[derive(Clone)]
pub(crate) struct Put {
    pub value: Value,
    pub expiry: Expiry,
    pub only_if_absent: bool,
    /// Returns the reply, given whether the value was written.
    pub reply: fn(bool) -> Reply,
}

/// How much longer an update can make the value, in bytes. The memory is reserved before the update runs.
#[derive(Clone, Copy)]
pub(crate) enum Growth {
    None,
    By(usize),
    To(usize),
}

/// What an operation does to the expiry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnExpiry {
    SetsNone,
    /// It may give the value an expiry.
    Sets,
    /// It leaves no value without an expiry.
    Ensures,
    /// It keeps the expiry of a value, but creates a lasting value in an empty key.
    Inherits,
}

impl OnExpiry {
    pub fn of_put(expiry: Expiry) -> OnExpiry {
        match expiry {
            Expiry::Keep => OnExpiry::Inherits,
            Expiry::Never => OnExpiry::SetsNone,
            Expiry::At(_) | Expiry::After(_) => OnExpiry::Sets,
        }
    }

    pub fn may_set(self) -> bool {
        matches!(self, OnExpiry::Sets | OnExpiry::Ensures)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    Write,
    Deletion,
}

impl Operation {
    pub fn read(read: impl Fn(&KeyState) -> Reply + Send + Sync + 'static) -> Parsed {
        Ok(Operation::Read(Arc::new(read)))
    }

    pub fn update(growth: Growth, on_expiry: OnExpiry, change: impl Change) -> Parsed {
        Ok(Operation::Update(growth, on_expiry, Arc::new(change)))
    }

    pub fn deletion(change: impl Change) -> Parsed {
        Ok(Operation::Deletion(Arc::new(change)))
    }

    pub fn effect(&self) -> Effect {
        match self {
            Self::Get | Self::Version | Self::Read(_) => Effect::Read,
            Self::Delete | Self::Deletion(_) => Effect::Deletion,
            Self::Put(_) | Self::Increment(_) | Self::Touch(_) | Self::Update(..) => Effect::Write,
        }
    }

    pub fn only_reads(&self) -> bool {
        self.effect() == Effect::Read
    }

    pub fn on_expiry(&self) -> OnExpiry {
        match self {
            Self::Get | Self::Version | Self::Read(_) | Self::Delete | Self::Deletion(_) => {
                OnExpiry::SetsNone
            }
            Self::Put(put) => OnExpiry::of_put(put.expiry),
            Self::Increment(_) => OnExpiry::Inherits,
            Self::Touch(_) => OnExpiry::Ensures,
            Self::Update(_, on_expiry, _) => *on_expiry,
        }
    }

    /// Returns about the length of the value that must be written after the operation, or 0 if there is none.
    pub fn written_length(&self, state: &KeyState) -> usize {
        let length = match self {
            Self::Get | Self::Version | Self::Read(_) | Self::Delete | Self::Deletion(_) => 0,
            Self::Put(put) => put.value.len(),
            Self::Increment(_) | Self::Touch(_) | Self::Update(Growth::None, ..) => state.len(),
            Self::Update(Growth::By(more), ..) => state.len() + more,
            Self::Update(Growth::To(end), ..) => state.len().max(*end),
        };
        // A value that would be too long is refused before it is built.
        if length > state.max_value { 0 } else { length }
    }

    /// Applies the operation and returns its reply. An operation that fails changes nothing.
    pub fn apply(&self, state: &mut KeyState) -> Reply {
        state.has_writer |= !self.only_reads();
        self.try_apply(state).unwrap_or_else(|error| error)
    }

    fn try_apply(&self, state: &mut KeyState) -> Outcome {
        Ok(match self {
            Self::Get => state.get(),
            Self::Version => Reply::Integer(state.version),
            Self::Put(put) => {
                state.check_length(put.value.len())?;
                let is_met = !(put.only_if_absent && state.exists());
                if is_met {
                    state.replace(&put.value);
                    state.set_expiry(put.expiry);
                }
                (put.reply)(is_met)
            }
            Self::Delete => flag(state.delete()),
            Self::Increment(amount) => {
                let number = parse_number(state.bytes().unwrap_or(b"0")).ok_or(NOT_AN_INTEGER)?;
                let sum = number.checked_add(*amount).ok_or(OVERFLOW)?;
                state.replace(sum.to_string().as_bytes());
                Reply::Integer(sum)
            }
            Self::Touch(expiry) => {
                let existed = state.exists();
                state.set_expiry(*expiry);
                flag(existed)
            }
            Self::Read(read) => {
                state.count_lookup();
                read(state)
            }
            Self::Update(.., change) | Self::Deletion(change) => change(state)?,
        })
    }
}
