//! `GrpcConnection`: a blocking client of a gRPC server, over HTTP/2 without TLS.
//!
//! The client makes one call at a time, each with one request, so it needs only a small part of HTTP/2
//! (RFC 9113). Request headers are written without compression. Reply headers are skipped, because a
//! failed call can be recognized by the absence of a reply message.

use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;

/// The bytes that a client sends at the start of a connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

/// Frame flags. The meaning of the lowest bit depends on the frame type.
const END_STREAM: u8 = 1;
const ACKNOWLEDGED: u8 = 1;
const END_HEADERS: u8 = 4;

/// The id of the setting for the flow-control window: the bytes that a stream may send before it is granted more.
const INITIAL_WINDOW: [u8; 2] = [0, 4];

/// The initial window of each stream and of the connection, until one side changes it.
const DEFAULT_WINDOW: u32 = 65_535;

/// The window that we grant the server. It is far larger than any single reply.
const REPLY_WINDOW: u32 = 64 << 20;

/// The longest frame that every server accepts.
const MAX_FRAME: i64 = 16_384;

/// A connection to a gRPC server. It is unusable after an error.
pub struct GrpcConnection {
    stream: BufReader<TcpStream>,
    /// Frames to send. Acknowledgements wait for the next request, which saves system calls.
    frames: Vec<u8>,
    /// The stream id of the last call. Streams that a client opens have odd ids.
    id: u32,
    /// The number of bytes that the server still accepts on the connection, on the current stream and on a new
    /// stream, respectively.
    window: i64,
    stream_window: i64,
    initial_window: i64,
    /// The number of bytes received since we last extended the server's window.
    received: u32,
}

impl GrpcConnection {
    /// Starts the client side of a new connection.
    pub fn new(stream: TcpStream) -> GrpcConnection {
        let mut connection = GrpcConnection {
            stream: BufReader::new(stream),
            frames: PREFACE.to_vec(),
            id: 1,
            window: DEFAULT_WINDOW.into(),
            stream_window: 0,
            initial_window: DEFAULT_WINDOW.into(),
            received: 0,
        };
        let setting = [&INITIAL_WINDOW[..], &REPLY_WINDOW.to_be_bytes()].concat();
        connection.add_frame(SETTINGS, 0, 0, &setting);
        connection.grant(REPLY_WINDOW - DEFAULT_WINDOW);
        connection
    }

    /// Calls the method with this path and blocks for its reply.
    ///
    /// # Errors
    /// The server refuses the call, does not speak gRPC, or does not answer in time.
    pub fn call(&mut self, path: &str, message: &[u8]) -> io::Result<Vec<u8>> {
        if self.received > REPLY_WINDOW / 2 {
            self.grant(self.received);
            self.received = 0;
        }
        let request = self.begin(path, message);
        let mut unsent = &request[..];
        let mut reply = Vec::new();
        let mut is_answered = false;
        while !is_answered {
            if !unsent.is_empty() {
                unsent = self.send(unsent)?;
            }
            is_answered = self.receive(&mut reply)?;
        }
        if reply.len() < 5 {
            return Err(io::Error::other("the server refused the call"));
        }
        Ok(reply.split_off(5))
    }

    /// Calls a method that replies with a stream of messages, and passes each to `on_reply` until that returns
    /// false. The request must fit into the initial window.
    ///
    /// # Errors
    /// As for [`call`](GrpcConnection::call). Also fails if the server ends the stream.
    pub fn follow(
        mut self,
        path: &str,
        message: &[u8],
        on_reply: impl Fn(&[u8]) -> bool,
    ) -> io::Result<()> {
        let request = self.begin(path, message);
        self.send(&request)?;
        let mut replies = Vec::new();
        while !self.receive(&mut replies)? {
            while let Some(length) = replies.get(1..5).map(number)
                && let Some(reply) = replies.get(5..5 + length as usize)
            {
                if !on_reply(reply) {
                    return Ok(());
                }
                replies.drain(..5 + length as usize);
            }
            if self.received > REPLY_WINDOW / 2 {
                self.add_frame(WINDOW_UPDATE, 0, self.id, &self.received.to_be_bytes());
                self.grant(self.received);
                self.received = 0;
            }
            // No further request follows that could carry the acknowledgements.
            self.send(&[])?;
        }
        Err(io::Error::other("the server ended the call"))
    }

    /// Opens a stream for a call, and returns the bytes of its request.
    fn begin(&mut self, path: &str, message: &[u8]) -> Vec<u8> {
        self.id += 2;
        self.stream_window = self.initial_window;
        self.add_frame(HEADERS, END_HEADERS, self.id, &headers(path));
        // A message is preceded by a compression flag, which is 0 here, and by its length.
        let length = (message.len() as u32).to_be_bytes();
        [&[0][..], &length, message].concat()
    }

    /// Sends as much of a request as the server accepts now. Returns the rest.
    fn send<'a>(&mut self, mut request: &'a [u8]) -> io::Result<&'a [u8]> {
        loop {
            let accepted = MAX_FRAME.min(self.window).min(self.stream_window).max(0);
            let length = request.len().min(accepted as usize);
            if length == 0 {
                break;
            }
            let (part, rest) = request.split_at(length);
            let flags = if rest.is_empty() { END_STREAM } else { 0 };
            self.add_frame(DATA, flags, self.id, part);
            self.window -= length as i64;
            self.stream_window -= length as i64;
            request = rest;
        }
        self.stream.get_mut().write_all(&self.frames)?;
        self.frames.clear();
        Ok(request)
    }

    /// Reads one frame and appends its data to `reply`. Returns true if it was the last frame of the reply.
    fn receive(&mut self, reply: &mut Vec<u8>) -> io::Result<bool> {
        let mut head = [0; 9];
        self.stream.read_exact(&mut head)?;
        let [a, b, c, kind, flags, id @ ..] = head;
        let (length, id) = (u32::from_be_bytes([0, a, b, c]), u32::from_be_bytes(id));
        let mut payload = vec![0; length as usize];
        self.stream.read_exact(&mut payload)?;
        match kind {
            DATA => {
                self.received += length;
                reply.append(&mut payload);
            }
            SETTINGS if flags & ACKNOWLEDGED == 0 => {
                for setting in payload.as_chunks::<6>().0 {
                    if setting.starts_with(&INITIAL_WINDOW) {
                        let window = number(&setting[2..]);
                        self.stream_window += window - self.initial_window;
                        self.initial_window = window;
                    }
                }
                self.add_frame(SETTINGS, ACKNOWLEDGED, 0, &[]);
            }
            PING if flags & ACKNOWLEDGED == 0 => self.add_frame(PING, ACKNOWLEDGED, 0, &payload),
            WINDOW_UPDATE if id == 0 => self.window += number(&payload),
            WINDOW_UPDATE if id == self.id => self.stream_window += number(&payload),
            // A server may also reset a stream after its complete reply. That must not fail the next call.
            RESET if id == self.id => return Err(io::Error::other("the server aborted the call")),
            GO_AWAY => return Err(io::Error::other("the server closed the connection")),
            _ => {}
        }
        Ok(id == self.id && flags & END_STREAM != 0)
    }

    /// Extends the server's flow-control window by `bytes`.
    fn grant(&mut self, bytes: u32) {
        self.add_frame(WINDOW_UPDATE, 0, 0, &bytes.to_be_bytes());
    }

    fn add_frame(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) {
        let length = payload.len() as u32;
        self.frames.extend_from_slice(&length.to_be_bytes()[1..]);
        self.frames.extend_from_slice(&[kind, flags]);
        self.frames.extend_from_slice(&id.to_be_bytes());
        self.frames.extend_from_slice(payload);
    }
}

/// Encodes the headers of a request with HPACK (RFC 7541).
fn headers(path: &str) -> Vec<u8> {
    // `:method: POST` and `:scheme: http` are entries of HPACK's static table, as are the next three names.
    let mut block = vec![0x83, 0x86];
    let [path_name, authority, content_type] = [&[4][..], &[1], &[15, 16]];
    for (name, value) in [
        (path_name, path),
        (authority, "localhost"),
        (content_type, "application/grpc"),
        (b"\x00\x02te", "trailers"),
    ] {
        block.extend_from_slice(name);
        block.push(value.len() as u8);
        block.extend_from_slice(value.as_bytes());
    }
    block
}

/// Decodes the first four bytes as a big-endian number. Returns 0 if there are fewer than four.
fn number(bytes: &[u8]) -> i64 {
    let bytes = bytes.first_chunk().copied().unwrap_or_default();
    u32::from_be_bytes(bytes).into()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_reset_fails_only_the_call_of_its_own_stream() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut client = GrpcConnection::new(stream);
        let mut server = GrpcConnection::new(listener.accept().unwrap().0);
        server.frames.clear();
        server.add_frame(DATA, END_STREAM, 3, b"\0\0\0\0\x01a");
        server.add_frame(RESET, 0, 3, &[0; 4]);
        server.add_frame(DATA, END_STREAM, 5, b"\0\0\0\0\x01b");
        server.add_frame(RESET, 0, 7, &[0; 4]);
        server.send(&[]).unwrap();

        assert_eq!(client.call("/", b"").unwrap(), b"a");
        assert_eq!(client.call("/", b"").unwrap(), b"b");
        assert!(client.call("/", b"").is_err());
    }
}
