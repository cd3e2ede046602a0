//! Recognizes clients that use the wrong protocol, and builds the log message and the reply for them.

use std::io;

use thrift::protocol::{
    TBinaryInputProtocol, TBinaryOutputProtocol, TCompactInputProtocol, TCompactOutputProtocol,
    TInputProtocol, TMessageType, TOutputProtocol,
};
use thrift::server::handle_process_result;
use thrift::{ApplicationError, ApplicationErrorKind, TConfiguration};

use crate::rpc::tls::errors::{TlsFailure, UNEXPECTED as UNEXPECTED_TLS};

/// The longest method name, in bytes. A longer one shows that the peer speaks another protocol.
pub const MAX_METHOD_NAME: usize = 128;

/// The first bytes of a message of Thrift's strict binary protocol, and of the compact one.
const BINARY: &[u8] = &[0x80, 1];
const COMPACT: &[u8] = &[0x82];

const HTTP: &str = "expected Thrift, but got HTTP";
const REDIS: &str =
    "expected Thrift, but got the Redis protocol; connect to the port of `storeserver --redis`";
const FRAMED: &str = "expected Thrift's buffered transport, but got the framed transport";
const COMPACT_FRAMED: &str = "expected Thrift's binary protocol and buffered transport, but got the compact protocol and \
 framed transport";
const COMPACT_BUFFERED: &str = "expected Thrift's binary protocol, but got the compact protocol";
const JSON: &str = "expected Thrift's binary protocol, but got the JSON protocol";

/// Checks that the first bytes can start a message of Thrift's binary protocol.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`]. It names the other protocol if that is a known one.
pub fn check(bytes: &[u8]) -> io::Result<()> {
    match name(bytes) {
        Some(other) if is_tls(bytes) => Err(TlsFailure(other.into()).into()),
        Some(other) => Err(io::Error::new(io::ErrorKind::InvalidData, other)),
        None => Ok(()),
    }
}

/// Returns true if these bytes start a TLS alert or handshake.
fn is_tls(bytes: &[u8]) -> bool {
    matches!(bytes, [0x15 | 0x16, 0x03, ..])
}

/// Returns the error message for the protocol that these bytes start. Returns `None` for Thrift's
/// binary protocol, and if there are too few bytes to tell.
fn name(bytes: &[u8]) -> Option<&'static str> {
    let head = bytes.first_chunk::<4>()?;
    let number = u32::from_be_bytes(*head);
    let rest = &bytes[4..];
    match head {
        _ if is_tls(bytes) => Some(UNEXPECTED_TLS),
        b"GET " | b"POST" | b"HEAD" | b"PUT " | b"OPTI" => Some(HTTP),
        [b'*', b'1'..=b'9', b'\r', b'\n'] => Some(REDIS),
        b"HTTP" => {
            Some("this is an HTTP port; use the node's Thrift port, which is 9900 by default")
        }
        b"-ERR" => {
            Some("this is a Redis port; use the node's Thrift port, which is 9900 by default")
        }
        [0x82, ..] => Some(COMPACT_BUFFERED),
        b"[1,\"" => Some(JSON),
        // The first four bytes are a strict header, the length of a frame, or the length of the method
        // name in an old-style header.
        _ if number >> 16 == 0x8001 => None,
        _ if rest.starts_with(BINARY) => Some(FRAMED),
        _ if rest.starts_with(COMPACT) => Some(COMPACT_FRAMED),
        _ if number as usize <= MAX_METHOD_NAME => None,
        _ => Some("expected Thrift's binary protocol, but got unrecognized data"),
    }
}

/// Builds an error reply in the client's own protocol from the first bytes that it sent. Returns `None`
/// if no reply is possible in that protocol, or if the call's header is incomplete.
pub fn answer(bytes: &[u8]) -> Option<Vec<u8>> {
    let name = name(bytes)?;
    let mut reply = Vec::new();
    match name {
        HTTP => {
            let length = name.len() + 1;
            let head = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close";
            let answer = format!("{head}\r\nContent-Length: {length}\r\n\r\n{name}\n");
            return Some(answer.into_bytes());
        }
        REDIS => return Some(format!("-ERR {name}\r\n").into_bytes()),
        FRAMED => put_exception(
            &mut TBinaryInputProtocol::with_config(&bytes[4..], true, header_limits()),
            name,
            &mut TBinaryOutputProtocol::new(&mut reply, true),
        ),
        COMPACT_FRAMED | COMPACT_BUFFERED => put_exception(
            &mut TCompactInputProtocol::with_config(
                &bytes[if name == COMPACT_FRAMED { 4 } else { 0 }..],
                header_limits(),
            ),
            name,
            &mut TCompactOutputProtocol::new(&mut reply),
        ),
        _ => return None,
    }
    .ok()?;
    if name != COMPACT_BUFFERED {
        reply.splice(..0, (reply.len() as u32).to_be_bytes());
    }
    Some(reply)
}

/// Limits the name of the method, because the Thrift crate allocates a string's declared length before it reads any.
fn header_limits() -> TConfiguration {
    TConfiguration::builder()
        .max_string_size(Some(MAX_METHOD_NAME))
        .build()
        .expect("the limits are consistent")
}

/// Reads the header of a call and writes the exception that answers it.
fn put_exception(
    input: &mut dyn TInputProtocol,
    text: &str,
    output: &mut dyn TOutputProtocol,
) -> thrift::Result<()> {
    let call = input.read_message_begin()?;
    if call.message_type == TMessageType::OneWay {
        return Err("this call cannot be answered".into());
    }
    let error = ApplicationError::new(ApplicationErrorKind::InvalidProtocol, text);
    handle_process_result(&call, Err(error.into()), output)
}

#[cfg(test)]
mod tests {
    use super::*;
    use thrift::protocol::TMessageIdentifier;

    #[test]
    fn other_protocols_are_named_by_their_first_bytes() {
        let cases: [(&[u8], Option<&str>); 13] = [
            (b"GET / HTTP/1.1", Some(HTTP)),
            (&[0x16, 3, 1, 2], Some(UNEXPECTED_TLS)),
            (&[0x15, 3, 3, 0, 2], Some(UNEXPECTED_TLS)),
            (&[0, 0, 0, 17, 0x80, 1, 0, 1], Some(FRAMED)),
            (&[0, 1, 0, 0, 0x80, 1, 0, 1], Some(FRAMED)),
            (&[0, 0, 0, 9, 0x82, 0x21], Some(COMPACT_FRAMED)),
            (&[0x82, 0x21, 1, 4], Some(COMPACT_BUFFERED)),
            (b"[1,\"ping\"", Some(JSON)),
            (
                &[0x7f, 0xff, 0xff, 0xff],
                Some("expected Thrift's binary protocol, but got unrecognized data"),
            ),
            (&[0x80, 1, 0, 1, 0x80, 1], None),
            (&[0, 0, 0, 4, b'p'], None),
            (&[0x80], None),
            (&[], None),
        ];
        for (bytes, expected) in cases {
            assert_eq!(name(bytes), expected, "{bytes:?}");
        }
    }

    #[test]
    fn a_call_whose_name_is_too_long_gets_no_answer() {
        for (length, is_answered) in [(MAX_METHOD_NAME, true), (MAX_METHOD_NAME + 1, false)] {
            let call = TMessageIdentifier::new("n".repeat(length), TMessageType::Call, 7);
            let (mut binary, mut compact) = (vec![0, 0, 1, 0], Vec::new());
            let mut output = TBinaryOutputProtocol::new(&mut binary, true);
            output.write_message_begin(&call).unwrap();
            let mut output = TCompactOutputProtocol::new(&mut compact);
            output.write_message_begin(&call).unwrap();
            assert_eq!(answer(&binary).is_some(), is_answered);
            assert_eq!(answer(&compact).is_some(), is_answered);
        }
    }

    #[test]
    fn a_call_is_answered_in_its_own_protocol_with_its_number() {
        let call = TMessageIdentifier::new("ping", TMessageType::Call, 7);
        let (mut binary, mut compact) = (vec![0, 0, 0, 17], Vec::new());
        let mut output = TBinaryOutputProtocol::new(&mut binary, true);
        output.write_message_begin(&call).unwrap();
        let mut output = TCompactOutputProtocol::new(&mut compact);
        output.write_message_begin(&call).unwrap();
        let framed = answer(&binary).unwrap();
        assert_eq!(framed[..4], (framed.len() as u32 - 4).to_be_bytes());
        let compact = answer(&compact).unwrap();
        let check = |input: &mut dyn TInputProtocol, text: &str| {
            let header = input.read_message_begin().unwrap();
            assert_eq!(header.message_type, TMessageType::Exception);
            assert_eq!((header.name.as_str(), header.sequence_number), ("ping", 7));
            let error = thrift::Error::read_application_error_from_in_protocol(input).unwrap();
            assert_eq!(error.message, text);
        };
        check(&mut TBinaryInputProtocol::new(&framed[4..], true), FRAMED);
        check(
            &mut TCompactInputProtocol::new(&compact[..]),
            COMPACT_BUFFERED,
        );
        assert!(answer(b"GET / HTTP/1.1").unwrap().ends_with(b"got HTTP\n"));
        for length in 0..binary.len() {
            assert_eq!(answer(&binary[..length]), None, "cut at {length}");
        }
    }
}
