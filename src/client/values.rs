//! What both clients take and return.

use crate::diststore::ReadResult;
use crate::error::Error;
use crate::store::limits::StoreLimits;
use crate::store::placement::Key;
use crate::store::request::WriteOutcome;
use crate::store::versions::Value;

/// What to write: a key with its value, or without a value to delete it.
pub type Mutation<'a> = (Key<'a>, Option<Value>);

/// What a key has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versioned {
    /// The value, if there is one.
    pub value: Option<Vec<u8>>,
    /// Names this value among all that the key ever has. 0 without a value, and at a legacy node.
    pub version: i64,
    /// When the value expires, if it does, in milliseconds since 1970.
    pub expires_at: Option<i64>,
}

/// The result of a conditional write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conditional {
    /// It was made and has this version.
    Written(i64),
    /// Nothing was written: the key has this version. 0: it has no value.
    Differs(i64),
}

impl From<ReadResult> for Versioned {
    fn from(read: ReadResult) -> Versioned {
        Versioned {
            version: read.value.as_ref().and(read.version).unwrap_or(0),
            value: read.value,
            expires_at: read.expires_at,
        }
    }
}

impl From<WriteOutcome> for Conditional {
    fn from(outcome: WriteOutcome) -> Conditional {
        match outcome.is_unmet {
            true => Conditional::Differs(outcome.version),
            false => Conditional::Written(outcome.version),
        }
    }
}

/// Checks the sizes before a call: a node closes the connection of a message that is too large,
/// which looks as if the node had failed.
pub(super) fn check_size(key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
    let value_size = value.map_or(0, <[u8]>::len);
    let checked = StoreLimits::default().check(key.len(), value_size, 0, 0);
    checked.map_err(Error::Usage)
}
