//! Reads and parses the request line and the headers of HTTP requests.

use std::io::{self, Read};
use std::time::Duration;

use httparse::{EMPTY_HEADER, Status};
use percent_encoding::percent_decode_str;

use crate::rpc::limits::{MAX_REQUEST, ServerLimits};
use crate::rpc::stream::Stream;
use crate::sys::Instant;

/// The maximum number of headers in a request.
const MAX_HEADERS: usize = 64;

/// A valid GET or HEAD request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Request {
    /// True for a HEAD request, and false for a GET request.
    pub is_head: bool,
    pub path: String,
    /// The query string (the part of the URL after the question mark), with percent escapes decoded.
    pub query: Vec<u8>,
    /// The value of the `Host` header without its port, in lower case. A browser always sends one.
    pub host: Option<String>,
    /// The values of all `Accept` headers, joined by commas and converted to lower case.
    pub accept: String,
    /// True if the client may send another request on the same connection.
    pub keeps_alive: bool,
}

/// The result of waiting for the next request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Request(Request),
    /// The client has closed the connection, or has been idle for too long.
    End,
    /// The request is invalid. The fields are the HTTP status and the reason. The connection must be closed.
    Rejected(&'static str, &'static str),
}

/// Reads requests from one connection.
pub(super) struct Requests<'a> {
    pub stream: Stream,
    pub limits: &'a ServerLimits,
    /// How long to wait for the first byte of the next request.
    pub idle_timeout: Duration,
    /// Bytes that have been received but are not yet part of a parsed request.
    pub buffer: Vec<u8>,
}

impl Requests<'_> {
    /// Waits for the next request.
    ///
    /// # Errors
    /// Fails if reading from the connection fails, or if a request that has started does not arrive in time.
    pub fn next(&mut self) -> io::Result<Next> {
        let mut began = Instant::now();
        loop {
            if let Some((next, length)) = parse(&self.buffer) {
                self.buffer.drain(..length);
                self.idle_timeout = self.limits.idle_timeout;
                return Ok(next);
            }
            let is_idle = self.buffer.is_empty();
            if is_idle && began.elapsed() >= self.idle_timeout {
                return Ok(Next::End);
            }
            if !is_idle && began.elapsed() >= self.limits.message_timeout {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let mut bytes = [0; 1024];
            let read = match self.stream.read(&mut bytes) {
                Ok(0) => return Ok(Next::End),
                Err(e) if is_transient(&e) => 0,
                read => read?,
            };
            self.buffer.extend_from_slice(&bytes[..read]);
            if is_idle && read > 0 {
                began = Instant::now();
            }
        }
    }
}

/// Returns true if the read can be retried after this error.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::Interrupted | io::ErrorKind::TimedOut
    )
}

/// Parses the request at the start of `bytes`, and returns it with its length in bytes. Returns `None` if the
/// request is still incomplete.
fn parse(bytes: &[u8]) -> Option<(Next, usize)> {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut parsed = httparse::Request::new(&mut headers);
    let status = parsed.parse(&bytes[..bytes.len().min(MAX_REQUEST)]);
    let rejected = |status, reason| Some((Next::Rejected(status, reason), bytes.len()));
    let length = match status {
        Ok(Status::Complete(length)) => length,
        Ok(Status::Partial) if bytes.len() < MAX_REQUEST => return None,
        Ok(Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            return rejected(
                "431 Request Header Fields Too Large",
                "the request headers are too large",
            );
        }
        Err(_) => return rejected("400 Bad Request", "the request is not valid HTTP"),
    };
    let is_head = match parsed.method {
        Some("GET") => false,
        Some("HEAD") => true,
        _ => {
            return rejected(
                "405 Method Not Allowed",
                "only GET and HEAD requests are supported",
            );
        }
    };
    let has = |name: &str, value: &str| {
        let mut headers = parsed.headers.iter();
        headers.any(|header| {
            let is_value = header.value.eq_ignore_ascii_case(value.as_bytes());
            header.name.eq_ignore_ascii_case(name) && (value.is_empty() || is_value)
        })
    };
    let is_empty = !has("content-length", "") || has("content-length", "0");
    if !is_empty || has("transfer-encoding", "") {
        return rejected("400 Bad Request", "the request must not have a body");
    }
    let target = parsed.path.unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let values = |name: &str| {
        let named = parsed.headers.iter();
        let named = named.filter(|header| header.name.eq_ignore_ascii_case(name));
        Vec::from_iter(
            named.map(|header| String::from_utf8_lossy(header.value).to_ascii_lowercase()),
        )
    };
    let request = Request {
        is_head,
        path: without_origin(path).to_owned(),
        host: values("host").first().map(|host| without_port(host).into()),
        accept: values("accept").join(","),
        query: percent_decode_str(query).collect(),
        keeps_alive: parsed.version == Some(1) && !has("connection", "close"),
    };
    Some((Next::Request(request), length))
}

/// Returns the name or the address in the value of a `Host` header.
fn without_port(host: &str) -> &str {
    let name = match host.strip_prefix('[') {
        Some(ipv6) => ipv6.split(']').next(),
        None => host.split(':').next(),
    };
    name.unwrap_or_default().trim_suffix('.')
}

/// Returns the path of a request target. If the target is an absolute URL such as `http://host/path`, the
/// scheme and the host are removed.
fn without_origin(target: &str) -> &str {
    match target.split_once("://") {
        Some((scheme, rest)) if matches!(&*scheme.to_ascii_lowercase(), "http" | "https") => {
            rest.find('/').map_or("/", |at| &rest[at..])
        }
        _ => target,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(text: &str) -> Option<Next> {
        parse(text.as_bytes()).map(|(next, _)| next)
    }

    fn rejection(text: &str) -> &'static str {
        match request(text) {
            Some(Next::Rejected(status, _)) => status,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_complete_request_is_read_and_a_part_of_it_is_none() {
        let text = "GET /key.json?a%20b%ff%zz HTTP/1.1\r\nHost: x\r\n\r\n";
        let twice = text.repeat(2);
        let Some((Next::Request(first), length)) = parse(twice.as_bytes()) else {
            panic!("not read");
        };
        assert_eq!(length, text.len());
        assert_eq!((first.path.as_str(), first.is_head), ("/key.json", false));
        assert_eq!(first.query, b"a b\xff%zz");
        assert!(first.keeps_alive);
        assert!((0..length).all(|end| request(&text[..end]).is_none()));
    }

    #[test]
    fn a_request_that_would_change_something_or_is_too_large_is_rejected() {
        for method in ["POST", "PUT", "DELETE", "PATCH", "OPTIONS", "CONNECT"] {
            let text = format!("{method} / HTTP/1.1\r\n\r\n");
            assert_eq!(rejection(&text), "405 Method Not Allowed");
        }
        let body = "GET / HTTP/1.1\r\nContent-Length: 1\r\n\r\nx";
        let chunks = "GET / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
        for text in [body, chunks, "\x16\x03\x01\x02", "fetch\r\n\r\n"] {
            assert_eq!(rejection(text), "400 Bad Request", "{text:?}");
        }
        let long = format!("GET /{} HTTP/1.1\r\n", "a".repeat(MAX_REQUEST));
        let many = format!("GET / HTTP/1.1\r\n{}", "a: b\r\n".repeat(MAX_HEADERS + 1));
        for text in [long, many] {
            assert_eq!(rejection(&text), "431 Request Header Fields Too Large");
        }
    }

    #[test]
    fn a_connection_is_kept_unless_the_peer_says_otherwise() {
        for (head, expected) in [
            ("HTTP/1.1\r\n", true),
            ("HTTP/1.1\r\nConnection: Close\r\n", false),
            ("HTTP/1.0\r\n", false),
        ] {
            match request(&format!("HEAD / {head}\r\n")) {
                Some(Next::Request(request)) => assert_eq!(request.keeps_alive, expected),
                other => panic!("{other:?}"),
            }
        }
    }
}
