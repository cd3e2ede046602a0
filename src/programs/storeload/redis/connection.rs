//! `Connection`: sends pipelines of commands to a Redis server, and reads the replies in bounded memory.
//!
//! A general client library would hold each reply whole, and one value in Redis can have gigabytes.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustls::{ClientConnection, StreamOwned};

use super::tls;
use super::words::{Words, number};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::RefusalKind;
use crate::client::bulk::redis_commands::{BEGIN, complete};
use crate::protocol::limits::DEFAULT_COLLECTION;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the server may be silent.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The largest [`Words::size`]. Any value that fits into the store is smaller, even with its scores as text.
pub(super) const MAX_REPLY: usize = 3 * DEFAULT_COLLECTION;

/// The longest line of a reply. An error message can quote a key.
const MAX_LINE: u64 = 128 * 1024;

pub(super) enum Reply {
    Words(Words),
    /// The server has answered with this error message.
    Refused(String),
    /// The reply has been read and thrown away.
    TooLarge,
}

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

pub(super) struct Connection {
    pub location: Location,
    /// The selected database.
    pub database: u32,
    /// True if the connection has broken, so that a new one may do better.
    pub is_lost: bool,
    stream: BufReader<Box<dyn Stream>>,
    unsent: Vec<u8>,
    has_answered: bool,
}

impl Connection {
    pub fn open(location: &Location, tls: Option<ClientConnection>) -> Result<Connection, Error> {
        let tcp = connect(location).map_err(|e| {
            Error::NoPeer(format!(
                "cannot connect to the Redis server at {location}: {e}"
            ))
        })?;
        let stream: Box<dyn Stream> = match tls {
            Some(session) => Box::new(StreamOwned::new(session, tcp)),
            None => Box::new(tcp),
        };
        Ok(Connection {
            location: location.clone(),
            stream: BufReader::new(stream),
            database: 0,
            is_lost: false,
            unsent: Vec::new(),
            has_answered: false,
        })
    }

    /// Adds a command to the pipeline, which is sent when a reply is needed.
    pub fn send(&mut self, command: &[&[u8]]) {
        self.unsent.extend(BEGIN.bytes());
        complete(command, &mut self.unsent);
    }

    pub fn receive(&mut self) -> Result<Reply, Error> {
        self.receive_within(MAX_REPLY)
    }

    /// Reads the next reply, and keeps it if its size is at most `limit`.
    pub fn receive_within(&mut self, limit: usize) -> Result<Reply, Error> {
        let reply = self
            .flush()
            .and_then(|()| read_reply(&mut self.stream, limit));
        self.is_lost = reply
            .as_ref()
            .is_err_and(|e| e.kind() != ErrorKind::InvalidData);
        let reply = reply.map_err(|e| self.failure(&e))?;
        self.has_answered = true;
        match &reply {
            Reply::Refused(why) if why.starts_with("NOAUTH") => Err(self.denial(
                "a password is required: set REDISCLI_AUTH, or give --source-password-file",
            )),
            _ => Ok(reply),
        }
    }

    pub fn call(&mut self, command: &[&[u8]]) -> Result<Reply, Error> {
        self.send(command);
        self.receive()
    }

    /// Returns the text of `INFO`, which is empty if the server refuses the command.
    pub fn info(&mut self) -> Result<String, Error> {
        Ok(match self.call(&[b"INFO"])? {
            Reply::Words(words) => {
                String::from_utf8_lossy(words.first().unwrap_or_default()).into()
            }
            _ => String::new(),
        })
    }

    /// Sends `SELECT` only if that changes the database, because some servers forbid the command. The inner error is
    /// the server's refusal.
    pub fn select(&mut self, database: u32) -> Result<Result<(), String>, Error> {
        if database != self.database
            && let Reply::Refused(why) = self.call(&[b"SELECT", database.to_string().as_bytes()])?
        {
            return Ok(Err(why));
        }
        self.database = database;
        Ok(Ok(()))
    }

    /// Returns the error for a refusal that ends the copy.
    pub fn refusal(&self, why: &str) -> Error {
        if why.starts_with("NOPERM") {
            return self.denial(why);
        }
        Error::Data(format!("{} replied: {why}", self.location))
    }

    pub fn denial(&self, why: &str) -> Error {
        let refusal = RefusalKind::Denied.because(why.to_owned());
        Error::Remote(self.location.clone(), refusal.into())
    }

    /// Returns the error for a reply that does not fit its command.
    pub fn nonsense(&self) -> Error {
        self.failure(&ErrorKind::InvalidData.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        self.stream.get_mut().write_all(&self.unsent)?;
        self.unsent.clear();
        self.stream.get_mut().flush()
    }

    fn failure(&self, error: &io::Error) -> Error {
        let server = format!("the Redis server at {}", self.location);
        if let Some(why) = tls::explain(error) {
            return Error::NoPeer(format!("TLS to {server} failed: {why}"));
        }
        let what = match error.kind() {
            ErrorKind::TimedOut | ErrorKind::WouldBlock => {
                format!("was silent for {REPLY_TIMEOUT:?}")
            }
            ErrorKind::UnexpectedEof => "closed the connection".into(),
            ErrorKind::InvalidData => "sent an invalid reply".into(),
            _ => format!("was lost: {error}"),
        };
        if self.has_answered {
            return Error::Data(format!("{server} {what}"));
        }
        Error::NoPeer(format!(
            "{server} {what}; check the port, and whether it needs redis://, rediss:// or --source-cert"
        ))
    }
}

fn connect(location: &Location) -> io::Result<TcpStream> {
    let mut connected = Err(ErrorKind::AddrNotAvailable.into());
    for address in location.resolve()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
    }
    let tcp = connected?;
    tcp.set_nodelay(true)?;
    tcp.set_read_timeout(Some(REPLY_TIMEOUT))?;
    tcp.set_write_timeout(Some(REPLY_TIMEOUT))?;
    Ok(tcp)
}

/// Reads one reply in RESP2.
fn read_reply(input: &mut impl BufRead, limit: usize) -> io::Result<Reply> {
    let (mut reply, mut line, mut missing) = (Reply::Words(Words::default()), Vec::new(), 1_usize);
    while missing > 0 {
        missing -= 1;
        let length = |text| number::<usize>(text).ok_or(ErrorKind::InvalidData);
        match read_line(input, &mut line)? {
            b"$-1" | b"*-1" => begin_array(0, &mut reply, limit),
            [b'*', count @ ..] => {
                let count = number(count).ok_or(ErrorKind::InvalidData)?;
                begin_array(count, &mut reply, limit);
                missing = missing.saturating_add(count as usize);
            }
            [b'+' | b':', word @ ..] => read_word(word, word.len(), &mut reply, limit)?,
            [b'$', bytes @ ..] => {
                read_word(&mut *input, length(bytes)?, &mut reply, limit)?;
                if !read_line(input, &mut line)?.is_empty() {
                    return Err(ErrorKind::InvalidData.into());
                }
            }
            [b'-', why @ ..] => {
                let why = String::from_utf8_lossy(why).replace(char::is_control, " ");
                reply = Reply::Refused(why.trim_end_matches('.').into());
            }
            _ => return Err(ErrorKind::InvalidData.into()),
        }
    }
    Ok(reply)
}

fn read_line<'a>(input: &mut impl BufRead, line: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
    line.clear();
    let length = input.take(MAX_LINE).read_until(b'\n', line)?;
    if !line.ends_with(b"\n") && (length as u64) < MAX_LINE {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(line.strip_suffix(b"\r\n").ok_or(ErrorKind::InvalidData)?)
}

fn begin_array(length: u32, reply: &mut Reply, limit: usize) {
    if let Reply::Words(words) = reply {
        words.begin_array(length);
        if words.size() > limit {
            *reply = Reply::TooLarge;
        }
    }
}

/// Adds a word to the reply if there is room for it, and skips the word otherwise.
fn read_word(input: impl Read, length: usize, reply: &mut Reply, limit: usize) -> io::Result<()> {
    if let Reply::Words(words) = reply {
        if length.saturating_add(words.size() + size_of::<u32>()) <= limit {
            return words.read_word(input, length);
        }
        *reply = Reply::TooLarge;
    }
    io::copy(&mut input.take(length as u64), &mut io::sink()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NESTED: &[u8] = b"*3\r\n:17\r\n$-1\r\n*2\r\n$3\r\na\r\n\r\n$0\r\n\r\n";

    #[test]
    fn a_reply_over_the_limit_is_skipped_and_the_next_is_read() {
        let mut input = NESTED.chain(NESTED);
        assert!(matches!(read_reply(&mut input, 40), Ok(Reply::TooLarge)));
        let Ok(Reply::Words(words)) = read_reply(&mut input, 41) else {
            panic!("the reply fits");
        };
        assert!(words.iter().eq(["17", "a\r\n", ""].map(str::as_bytes)));
    }

    #[test]
    fn a_truncated_or_foreign_reply_is_an_error() {
        let foreign = [
            "HTTP/1.1 400\r\n",
            "$1\r\nab\r\n",
            "*-2\r\n",
            "$18446744073709551615\r\n",
        ];
        let truncated = (0..NESTED.len()).map(|length| &NESTED[..length]);
        for mut input in truncated.chain(foreign.map(str::as_bytes)) {
            assert!(read_reply(&mut input, MAX_REPLY).is_err());
        }
        assert!(read_reply(&mut BufReader::new(io::repeat(b'+')), 0).is_err());
    }
}
