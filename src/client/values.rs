//! The argument and result types that both clients share.

use crate::base::error::Error;
use crate::diststore::ReadResult;
use crate::protocol::limits::StoreLimits;
use crate::protocol::placement::Key;
use crate::protocol::request::WriteOutcome;
use crate::protocol::versions::Value;

/// One write: a key and its new value, or `None` to delete the key.
pub type Mutation<'a> = (Key<'a>, Option<Value>);

/// The result of a read: a key's value, with its version and expiry time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versioned {
    /// The value, or `None` if the key has no value.
    pub value: Option<Vec<u8>>,
    /// Identifies this value among all values that the key ever has. It is 0 if the key has no value, or if
    /// the value was read through a legacy node.
    pub version: i64,
    /// The expiry time in milliseconds since 1970, or `None` if the value does not expire.
    pub expires_at: Option<i64>,
}

/// The result of a conditional write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conditional {
    /// The write was applied, and was assigned this version.
    Written(i64),
    /// Nothing was written, because the key has this other version. It is 0 if the key has no value.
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

/// Checks the sizes of a key and a value before they are sent. A node closes the connection when it receives
/// an oversized message, and the client would mistake that for a node failure.
pub(super) fn check_size(key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
    let value_size = value.map_or(0, <[u8]>::len);
    let checked = StoreLimits::default().check(key.len(), value_size, 0, 0);
    checked.map_err(Error::Usage)
}
