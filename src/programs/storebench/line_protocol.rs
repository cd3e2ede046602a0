//! `LineConnection`: a connection to Redis or memcached. One type serves both, because in both protocols a reply
//! consists of text lines with values of a known length between them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use super::connection::{Answer, Connection, Opened, check_size, open};
use super::keys::KeyBytes;
use crate::base::error::Error;
use crate::base::location::Location;

/// Milliseconds after which Redis gives up a `WAIT`.
const WAIT_TIMEOUT: usize = 1000;

/// The protocol of a server.
#[derive(Debug, Clone, Copy)]
pub enum Protocol {
    /// Redis. The commands for all keys of a call are pipelined. After its writes, a call waits for `wait`
    /// replicas.
    Redis { wait: usize },
    /// The classic text protocol of memcached. A call reads all its keys with one `get`, or writes them with
    /// pipelined `set` commands.
    Memcached,
}

/// A connection to a server.
pub struct LineConnection {
    protocol: Protocol,
    stream: BufReader<TcpStream>,
}

impl LineConnection {
    /// Connects to a server.
    ///
    /// # Errors
    /// As for [`open`]. Also fails if Redis has too few replicas, because every write would then time out.
    pub fn connect(server: &Location, protocol: Protocol) -> Opened {
        let stream = BufReader::new(open(server)?);
        let mut connection = LineConnection { protocol, stream };
        // Writing no keys sends only the `WAIT` command, which checks the number of replicas.
        if let Err(e) = connection.write(&[], b"") {
            return Err(Error::Usage(format!("{server}: {e}, see --redis-wait")));
        }
        Ok(Box::new(connection))
    }

    /// Reads a line that must begin with `start`. Returns the number at the end of the line, or 0 if there is none.
    fn line(&mut self, start: &str) -> Answer {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        if !line.starts_with(start) {
            return Err(format!(
                "expected a reply that starts with {start}, but received {line:?}"
            )
            .into());
        }
        let number = line.trim_end().rsplit([' ', '$', ':']).next();
        Ok(number.and_then(|number| number.parse().ok()).unwrap_or(0))
    }
}

impl Connection for LineConnection {
    fn read(&mut self, keys: &[KeyBytes], value_size: usize) -> Answer {
        let request = self.protocol.read_request(keys);
        self.stream.get_mut().write_all(&request)?;
        let (start, end) = match self.protocol {
            Protocol::Redis { .. } => ("$", None),
            Protocol::Memcached => ("VALUE ", Some("END")),
        };
        for _ in keys {
            check_size(Some(self.line(start)?), value_size)?;
            self.stream.read_exact(&mut vec![0; value_size + 2])?;
        }
        end.map_or(Ok(0), |end| self.line(end))?;
        Ok(keys.len())
    }

    fn write(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer {
        let request = self.protocol.write_request(keys, value);
        self.stream.get_mut().write_all(&request)?;
        let (done, wait) = match self.protocol {
            Protocol::Redis { wait } => ("+OK", wait),
            Protocol::Memcached => ("STORED", 0),
        };
        for _ in keys {
            self.line(done)?;
        }
        if wait > 0 && self.line(":")? < wait {
            return Err("too few replicas".into());
        }
        Ok(keys.len())
    }

    fn increment(&mut self, key: &KeyBytes) -> Answer {
        let Protocol::Redis { wait } = self.protocol else {
            return Err("memcached is not measured with increments".into());
        };
        // Writing no keys sends only the `WAIT` command.
        let then_wait = self.protocol.write_request(&[], b"");
        let request = [
            &b"*2\r\n$4\r\nINCR\r\n$12\r\n"[..],
            key,
            b"\r\n",
            &then_wait,
        ];
        self.stream.get_mut().write_all(&request.concat())?;
        self.line(":")?;
        if wait > 0 && self.line(":")? < wait {
            return Err("too few replicas".into());
        }
        Ok(1)
    }
}

impl Protocol {
    fn read_request(self, keys: &[KeyBytes]) -> Vec<u8> {
        let (start, between): (&[u8], &[u8]) = match self {
            Protocol::Redis { .. } => (
                b"*2\r\n$3\r\nGET\r\n$12\r\n",
                b"\r\n*2\r\n$3\r\nGET\r\n$12\r\n",
            ),
            Protocol::Memcached => (b"get ", b" "),
        };
        [start, &keys.join(between), b"\r\n"].concat()
    }

    fn write_request(self, keys: &[KeyBytes], value: &[u8]) -> Vec<u8> {
        let size = value.len();
        let (before, after, wait) = match self {
            Protocol::Redis { wait } => {
                let before = "*3\r\n$3\r\nSET\r\n$12\r\n";
                (before, format!("\r\n${size}\r\n"), wait)
            }
            Protocol::Memcached => ("set ", format!(" 0 0 {size}\r\n"), 0),
        };
        let mut request = Vec::new();
        for key in keys {
            let parts = [before.as_bytes(), key, after.as_bytes(), value, b"\r\n"];
            request.extend_from_slice(&parts.concat());
        }
        if wait > 0 {
            request.extend(format!("WAIT {wait} {WAIT_TIMEOUT}\r\n").bytes());
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [KeyBytes; 2] = [*b"sb/000000001", *b"sb/000000002"];

    fn write(protocol: Protocol) -> String {
        String::from_utf8(protocol.write_request(&KEYS, b"v")).unwrap()
    }

    #[test]
    fn redis_has_one_command_per_key_and_one_wait_per_call() {
        let get = |digit| format!("*2\r\n$3\r\nGET\r\n$12\r\nsb/00000000{digit}\r\n");
        let set = |digit| format!("*3\r\n$3\r\nSET\r\n$12\r\nsb/00000000{digit}\r\n$1\r\nv\r\n");
        let (redis, gets) = (|wait| Protocol::Redis { wait }, get(1) + &get(2));
        assert_eq!(redis(0).read_request(&KEYS), gets.as_bytes());
        assert_eq!(write(redis(0)), set(1) + &set(2));
        assert_eq!(write(redis(2)), set(1) + &set(2) + "WAIT 2 1000\r\n");
    }

    #[test]
    fn memcached_reads_all_keys_by_one_get() {
        let get = b"get sb/000000001 sb/000000002\r\n";
        assert_eq!(Protocol::Memcached.read_request(&KEYS), get);
        let set = |digit| format!("set sb/00000000{digit} 0 0 1\r\nv\r\n");
        assert_eq!(write(Protocol::Memcached), set(1) + &set(2));
    }
}
