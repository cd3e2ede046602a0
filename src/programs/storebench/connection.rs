//! `Connection`: a client of one server under test, used by one thread.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use super::keys::KeyBytes;
use crate::base::error::Error;
use crate::base::location::Location;

/// How long a plain connection waits for a reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a call: the number of keys that the server answered for.
pub type Answer = Result<usize, Box<dyn std::error::Error>>;

/// A client used by one thread. Each method makes one call and waits for the reply. After an error, the
/// connection may be unusable.
pub trait Connection: Send {
    /// Reads the keys. Each must have a value of `value_size` bytes. A server may answer
    /// for the first few keys only.
    fn read(&mut self, keys: &[KeyBytes], value_size: usize) -> Answer;

    /// Writes `value` for each of the keys.
    fn write(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer;

    /// Works like `write`, but in one transaction. The keys are distinct.
    fn transact(&mut self, _keys: &[KeyBytes], _value: &[u8]) -> Answer {
        Err("this server is not measured with transactions".into())
    }

    /// Adds 1 to the counter at `key`.
    fn increment(&mut self, _key: &KeyBytes) -> Answer {
        Err("this server is not measured with increments".into())
    }

    /// Waits until the server has processed all writes. `key` is the key of the last write. Only connections
    /// whose `write` does not wait for a reply need to implement this method.
    fn flush(&mut self, _key: &KeyBytes) -> Answer {
        Ok(0)
    }
}

/// The result of opening a connection.
pub type Opened = Result<Box<dyn Connection>, Error>;

/// A function that opens a connection. All threads share it.
pub type Connect<'a> = dyn Fn() -> Opened + Sync + 'a;

/// Connects to a server without TLS.
///
/// # Errors
/// The location does not resolve, or nothing listens there.
pub fn open(location: &Location) -> Result<TcpStream, Error> {
    let open = || {
        let stream = TcpStream::connect(&location.resolve()?[..])?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(stream)
    };
    open().map_err(|e: io::Error| match e.kind() {
        io::ErrorKind::ConnectionRefused => {
            Error::NoPeer(format!("nothing listens at {location}: {e}"))
        }
        _ => Error::Unreachable(location.clone(), e),
    })
}

/// Checks the size of a value that was read.
pub fn check_size(size: Option<usize>, expected: usize) -> Answer {
    if size == Some(expected) {
        return Ok(1);
    }
    Err(format!("expected a value of {expected} bytes, but its size was {size:?}").into())
}
