//! `Operation`: what a command does to one key, as a function from the key's state to a new state and a reply.
//!
//! Most commands are a closure, which they pass to one of the constructors. The other variants are what the store can
//! do by itself, so a new command adds no variant.

pub(crate) mod procedure;
pub(crate) mod wait;

use core::fmt::NumBuffer;
use std::sync::Arc;

use self::procedure::Procedure;
use super::key_state::{Expiry, KeyState};
use super::meter::Meter;
use crate::protocol::collections::{Collection, Kind, MAX_ITEM_OVERHEAD};
use crate::protocol::large::Attachment;
use crate::protocol::updates::parse_number;
use crate::redis::wire::reply::{NOT_AN_INTEGER, OVERFLOW, Outcome, Reply, flag};
use crate::store::Value;

/// Changing a collection takes at least about as long as computing this many bytes.
const EDIT_BYTES: usize = 256;

#[derive(Clone)]
pub(crate) enum Operation {
    Get,
    /// Works like `Get`, but replies with nil instead of `WRONGTYPE`.
    GetOrNil,
    /// Reports the version of the entry, which may be a tombstone.
    Version,
    Put(Put),
    Delete,
    Increment(i64),
    Touch(Expiry),
    Read(Arc<dyn Read>),
    Query(Kind, Arc<dyn Query>),
    Update(Growth, OnExpiry, Arc<dyn Change>),
    Deletion(Arc<dyn Change>),
    /// May create a collection, or add about this many bytes to it.
    Addition(Kind, usize, Arc<dyn Edit>),
    /// Takes items out of a collection, or delivers the entries of a stream.
    Removal(Kind, Arc<dyn Edit>),
    /// Uses other keys too, so only a `Workspace` can apply it.
    Across(Arc<Procedure>),
}

/// An operation, or the error reply for invalid arguments.
pub(crate) type Parsed = Result<Operation, Reply>;

/// Changes a key, and returns the reply. If it fails, it must have changed nothing.
pub(crate) trait Change: Fn(&mut KeyState) -> Outcome + Send + Sync + 'static {}

impl<F: Fn(&mut KeyState) -> Outcome + Send + Sync + 'static> Change for F {}

pub(crate) trait Read:
    Fn(&KeyState, &mut Meter<'_>) -> Outcome + Send + Sync + 'static
{
}

impl<F: Fn(&KeyState, &mut Meter<'_>) -> Outcome + Send + Sync + 'static> Read for F {}

/// Reads a collection, and returns the reply.
pub(crate) trait Query:
    Fn(&Collection<'_>, &mut Meter<'_>) -> Outcome + Send + Sync + 'static
{
}

impl<F: Fn(&Collection<'_>, &mut Meter<'_>) -> Outcome + Send + Sync + 'static> Query for F {}

/// Changes a collection, and returns the reply. A failure must change nothing, so all spending precedes the change.
/// Only a `Removal` from a stream is undone if it fails.
pub(crate) trait Edit:
    Fn(&mut Collection<'_>, &mut Meter<'_>) -> Outcome + Send + Sync + 'static
{
}

impl<F: Fn(&mut Collection<'_>, &mut Meter<'_>) -> Outcome + Send + Sync + 'static> Edit for F {}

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

impl Operation {
    pub fn read(read: impl Fn(&KeyState) -> Outcome + Send + Sync + 'static) -> Parsed {
        Operation::metered_read(move |state, _| read(state))
    }

    pub fn metered_read(read: impl Read) -> Parsed {
        Ok(Operation::Read(Arc::new(read)))
    }

    pub fn query(kind: Kind, query: impl Query) -> Parsed {
        Ok(Operation::Query(kind, Arc::new(query)))
    }

    /// `words` must include all names and values that `edit` may add, apart from the result of an increment.
    pub fn addition(kind: Kind, words: &[&[u8]], edit: impl Edit) -> Parsed {
        let growth = words
            .iter()
            .map(|word| word.len() + MAX_ITEM_OVERHEAD)
            .sum();
        Ok(Operation::Addition(kind, growth, Arc::new(edit)))
    }

    pub fn removal(kind: Kind, edit: impl Edit) -> Parsed {
        Ok(Operation::Removal(kind, Arc::new(edit)))
    }

    pub fn update(growth: Growth, on_expiry: OnExpiry, change: impl Change) -> Parsed {
        Ok(Operation::Update(growth, on_expiry, Arc::new(change)))
    }

    pub fn deletion(change: impl Change) -> Parsed {
        Ok(Operation::Deletion(Arc::new(change)))
    }

    pub fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::Get | Self::GetOrNil | Self::Version | Self::Read(_) | Self::Query(..)
        )
    }

    pub fn edits_collection(&self) -> bool {
        matches!(self, Self::Addition(..) | Self::Removal(..))
    }

    pub fn on_expiry(&self) -> OnExpiry {
        match self {
            Self::Get | Self::GetOrNil | Self::Version | Self::Read(_) | Self::Query(..) => {
                OnExpiry::SetsNone
            }
            Self::Delete | Self::Deletion(_) | Self::Removal(..) => OnExpiry::SetsNone,
            Self::Put(put) => OnExpiry::of_put(put.expiry),
            Self::Increment(_) | Self::Addition(..) | Self::Across(_) => OnExpiry::Inherits,
            Self::Touch(_) => OnExpiry::Ensures,
            Self::Update(_, on_expiry, _) => *on_expiry,
        }
    }

    /// Returns about the [footprint](KeyState::footprint) of the value that must be written after the operation, or 0
    /// if there is none.
    pub fn written_length(&self, state: &KeyState) -> usize {
        let length = match self {
            Self::Get | Self::GetOrNil | Self::Version | Self::Read(_) | Self::Query(..) => {
                return 0;
            }
            Self::Delete | Self::Deletion(_) | Self::Across(_) => return 0,
            Self::Addition(_, more, _) => {
                return state.max_collection.min(state.footprint() + more);
            }
            Self::Removal(..)
            | Self::Increment(_)
            | Self::Touch(_)
            | Self::Update(Growth::None, ..) => return state.footprint(),
            Self::Put(put) if put.value.len() <= state.max_value => return put.value.len(),
            Self::Put(put) => put.value.len(),
            Self::Update(Growth::By(more), ..) => state.len() + more,
            Self::Update(Growth::To(end), ..) => state.len().max(*end),
        };
        // A string that would be too long is refused before it is built.
        if length > state.max_value {
            0
        } else {
            state.footprint() + length - state.len()
        }
    }

    /// Applies the operation and returns its reply. An operation that fails changes nothing.
    ///
    /// `pay` gets the bytes that a large reply or a long search needs in total. If it fails, so does this function.
    pub fn apply<E>(
        &self,
        state: &mut KeyState,
        mut pay: impl FnMut(usize) -> Result<(), E>,
    ) -> Result<Reply, E> {
        let (mut paid, lookups) = (Ok(()), (state.hits, state.misses));
        let mut allow = |bytes| {
            paid = pay(bytes);
            paid.is_ok()
        };
        let mut meter = Meter::new(&mut allow);
        let (Ok(reply) | Err(reply)) = self.try_apply(state, &mut meter);
        state.computed_bytes += meter.spent;
        paid.inspect_err(|_| (state.hits, state.misses) = lookups)?;
        Ok(reply)
    }

    /// Answers a query from the bytes of a stored value, if it succeeds with little work.
    pub fn query_stored(&self, value: Option<(&[u8], Option<&Attachment>)>) -> Option<Reply> {
        let Self::Query(kind, query) = self else {
            return None;
        };
        let collection = match value {
            Some((value, attachment)) => Collection::stored(value, attachment)
                .filter(|collection| collection.kind() == *kind)?,
            None => Collection::empty(*kind),
        };
        let reply = query(&collection, &mut Meter::new(&mut |_| false)).ok()?;
        collection.check().ok()?;
        Some(reply)
    }

    fn try_apply(&self, state: &mut KeyState, meter: &mut Meter<'_>) -> Outcome {
        if matches!(self, Self::Get | Self::GetOrNil) {
            meter.spend(state.copied_for(state.len()))?;
        }
        Ok(match self {
            Self::Get => state.get()?,
            Self::GetOrNil => state.get().unwrap_or(Reply::Nil),
            Self::Version => Reply::Integer(state.version),
            Self::Put(put) => {
                state.check_length(put.value.len())?;
                let is_met = !(put.only_if_absent && state.exists());
                if is_met {
                    state.replace_by(put.value.clone());
                    state.set_expiry(put.expiry);
                }
                (put.reply)(is_met)
            }
            Self::Delete => flag(state.delete()),
            Self::Increment(amount) => {
                let number = parse_number(state.string()?.unwrap_or(b"0")).ok_or(NOT_AN_INTEGER)?;
                let sum = number.checked_add(*amount).ok_or(OVERFLOW)?;
                state.replace(sum.format_into(&mut NumBuffer::new()).as_bytes());
                Reply::Integer(sum)
            }
            Self::Touch(expiry) => {
                let existed = state.exists();
                state.set_expiry(*expiry);
                flag(existed)
            }
            Self::Read(read) => {
                state.count_lookup();
                read(state, meter)?
            }
            Self::Query(kind, query) => {
                state.count_lookup();
                state.query(*kind, |collection| query(collection, meter))?
            }
            Self::Update(.., change) | Self::Deletion(change) => change(state)?,
            Self::Addition(kind, growth, edit) => {
                state.computed_bytes += EDIT_BYTES + growth;
                state.edit(*kind, *growth, |collection| edit(collection, meter))?
            }
            Self::Removal(kind, edit) => {
                state.computed_bytes += EDIT_BYTES;
                state.edit(*kind, 0, |collection| edit(collection, meter))?
            }
            Self::Across(_) => unreachable!("a procedure needs all its keys"),
        })
    }
}
