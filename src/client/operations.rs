//! The operations that both clients offer in the same way.
//!
//! The clients differ only in how a call reaches the store, which each defines in its `read`, `execute` and
//! `execute_update`. A macro adds the operations to both, because programs would have to import a trait. `put` and
//! `put_expiring` are not here: in a `StoreClient`, the first supports legacy nodes and the second takes a version.
//!
//! Build a new operation on `read`, `execute` or `update`, which route and retry the call. An operation on many keys
//! belongs in `ring.rs`. If the primary has to compute the new value, as for an increment, the operation also needs an
//! `Update`, `Terms`, a Thrift form (`wire/updates.rs`) and a `Feature` in the module `protocol`. Add the same
//! operation to the Python package, test both, and mention them in the guide.

use std::time::Duration;

use super::transaction::{Commit, Transaction, read_atomically, write_atomically};
use super::values::{Conditional, Versioned, check_size};
use super::{RingClient, StoreClient};
use crate::base::error::Error;
use crate::base::refusal::RefusalKind;
use crate::protocol::request::{Executed, Terms};
use crate::sys::{Instant, thread};

/// The pauses before an update that was rolled back is started again, in milliseconds.
const RESTART_PAUSES_MS: [u64; 4] = [10, 40, 160, 640];

/// An update is not started again once it has taken this long, which is enough for a failover.
const RESTART_TIMEOUT: Duration = Duration::from_secs(8);

macro_rules! impl_operations {
    ($client:ty) => {
        impl $client {
            /// Returns the value of `key`, or `None` if it has no value.
            ///
            /// # Errors
            /// Fails in the same cases as [`read`](Self::read).
            pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
                Ok(self.read(key)?.value)
            }

            /// Sets `key` to `value` only if the key currently has `version`. Pass 0 to require that the key has no
            /// value. If the client retries after a broken connection, the store returns the result of the first
            /// attempt instead of applying the write twice.
            ///
            /// # Errors
            /// Fails in the same cases as [`put`](Self::put), and if the cluster has legacy nodes. Check
            /// [`Error::may_have_taken_effect`] to learn whether the value may have been written. A version mismatch
            /// is not an error: it is returned as [`Conditional::Differs`].
            pub fn put_if(
                &self,
                key: &[u8],
                value: &[u8],
                version: i64,
            ) -> Result<Conditional, Error> {
                check_size(key, Some(value))?;
                let executed =
                    self.execute(key, Some(value.into()), Terms::write(Some(version)))?;
                Ok(executed.outcome.into())
            }

            /// Deletes `key`. Returns whether it had a value.
            ///
            /// # Errors
            /// Fails in the same cases as [`put`](Self::put), and at a legacy node, which cannot delete keys.
            /// Check [`Error::may_have_taken_effect`] to learn whether the key may have been deleted.
            pub fn delete(&self, key: &[u8]) -> Result<bool, Error> {
                Ok(self.execute(key, None, Terms::write(None))?.outcome.existed)
            }

            /// Deletes `key` only if it currently has `version`.
            ///
            /// # Errors
            /// Fails in the same cases as [`put_if`](Self::put_if). Check [`Error::may_have_taken_effect`] to
            /// learn whether the key may have been deleted.
            pub fn delete_if(&self, key: &[u8], version: i64) -> Result<Conditional, Error> {
                let executed = self.execute(key, None, Terms::write(Some(version)))?;
                Ok(executed.outcome.into())
            }

            /// Adds `by` to the counter at `key`, and returns the new number. The increment takes effect exactly once,
            /// however often the client has to resend it.
            ///
            /// A counter is a signed 64-bit number in decimal text, and a missing key counts as 0. The key keeps its
            /// expiry, and `ttl` applies only if this call creates the key.
            ///
            /// # Errors
            /// Fails in the same cases as [`put`](Self::put), and with the refusal kinds
            /// [`NotANumber`](RefusalKind::NotANumber), [`Overflow`](RefusalKind::Overflow), and
            /// [`Unsupported`](RefusalKind::Unsupported) if the cluster has older or legacy nodes. Check
            /// [`Error::may_have_taken_effect`] before you repeat the call.
            pub fn increment(
                &self,
                key: &[u8],
                by: i64,
                ttl: Option<Duration>,
            ) -> Result<i64, Error> {
                let executed = self.update(key, None, Terms::increment(by, ttl))?;
                executed
                    .sum()
                    .map_err(|e| Error::Remote(self.peer(), e.into()))
            }

            /// Makes the value of `key` expire after `ttl`, or never if `ttl` is `None`. Returns false if the key has
            /// no value. The value stays the same, but gets a new version.
            ///
            /// # Errors
            /// Fails in the same cases as [`put`](Self::put), and if the cluster has older or legacy nodes.
            pub fn touch(&self, key: &[u8], ttl: Option<Duration>) -> Result<bool, Error> {
                Ok(self
                    .update(key, None, Terms::touch(ttl, None))?
                    .outcome
                    .existed)
            }

            /// Like [`touch`](Self::touch), but only if the key has a value with `version`. The result has the
            /// new version, which the next renewal must name. It is `Differs(0)` if the value is gone or has expired.
            ///
            /// # Errors
            /// Fails in the same cases as [`touch`](Self::touch).
            pub fn touch_if(
                &self,
                key: &[u8],
                ttl: Option<Duration>,
                version: i64,
            ) -> Result<Conditional, Error> {
                self.update(key, None, Terms::touch(ttl, Some(version)))
                    .map(touched)
            }

            /// Like [`put`](Self::put), but the new value expires when the present value would have. If the key
            /// has no value, the new value does not expire.
            ///
            /// # Errors
            /// Fails in the same cases as [`touch`](Self::touch).
            pub fn put_keeping_ttl(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
                self.update(key, Some(value), Terms::keep_ttl(None))
                    .map(drop)
            }

            /// Like [`put_keeping_ttl`](Self::put_keeping_ttl), but with the condition of
            /// [`put_if`](Self::put_if).
            ///
            /// # Errors
            /// Fails in the same cases as [`touch`](Self::touch).
            pub fn put_keeping_ttl_if(
                &self,
                key: &[u8],
                value: &[u8],
                version: i64,
            ) -> Result<Conditional, Error> {
                let executed = self.update(key, Some(value), Terms::keep_ttl(Some(version)))?;
                Ok(executed.outcome.into())
            }

            /// Makes all writes of `transaction` at one instant if its conditions hold, and otherwise none. It takes
            /// effect once, however often the client has to resend it.
            ///
            /// # Errors
            /// Fails in the same cases as [`put`](Self::put), if a key is written twice, if the transaction exceeds a
            /// [limit](crate::guide::limits), and if the cluster has older or legacy nodes. Check
            /// [`Error::may_have_taken_effect`] to learn whether all writes may have been made.
            pub fn write_atomically(&self, transaction: &Transaction) -> Result<Commit, Error> {
                write_atomically(self, transaction)
            }

            /// Returns what [`read`](Self::read) would have returned for each of `keys` at one instant.
            ///
            /// # Errors
            /// Fails in the same cases as [`read`](Self::read), if the values do not fit into one message, and if the
            /// cluster has older or legacy nodes.
            pub fn read_atomically(
                &self,
                keys: &[impl AsRef<[u8]>],
            ) -> Result<Vec<Versioned>, Error> {
                read_atomically(self, keys.iter().map(|key| key.as_ref().to_vec()).collect())
            }

            fn update(
                &self,
                key: &[u8],
                value: Option<&[u8]>,
                terms: Terms,
            ) -> Result<Executed, Error> {
                restart_if_aborted(|| self.execute_update(key, value, terms))
            }
        }
    };
}

impl_operations!(RingClient);
impl_operations!(StoreClient);

/// Executes an update, and starts it again if it was rolled back, which can happen during a failover. Such an
/// update has had no effect, and unlike a conditional write it leaves nothing for the caller to reconsider.
fn restart_if_aborted(execute: impl Fn() -> Result<Executed, Error>) -> Result<Executed, Error> {
    let until = Instant::now() + RESTART_TIMEOUT;
    for pause in RESTART_PAUSES_MS {
        match execute() {
            Err(e) if e.refusal_kind() == Some(RefusalKind::Aborted) && Instant::now() < until => {
                thread::sleep(Duration::from_millis(pause));
            }
            result => return result,
        }
    }
    execute()
}

/// Returns the result of a conditional touch. An expired value still has its version, but cannot be renewed.
fn touched(executed: Executed) -> Conditional {
    if executed.outcome.existed {
        executed.outcome.into()
    } else {
        Conditional::Differs(0)
    }
}
