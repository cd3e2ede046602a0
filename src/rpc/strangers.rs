//! `Doorkeeper`: turns away the hosts that a Thrift port without TLS does not [trust](crate::auth::Trust).
//!
//! A stranger's input is never parsed, and its connection never enters the server's table, where it could evict a
//! trusted one. The refusal therefore cannot name the stranger's call. It answers the call with which every command
//! begins, and the clients of this crate [recognize](check) it in the place of any reply.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use thrift::protocol::{
    TBinaryInputProtocol, TBinaryOutputProtocol, TMessageIdentifier, TMessageType,
};
use thrift::server::handle_process_result;

use crate::auth::Gate;
use crate::base::refusal::ACCESS_DENIED;
use crate::rpc::timed::linger;
use crate::sys::{TcpStream, send_now, thread};

/// The most unknown hosts that have a thread at a time. Any more are refused in the thread that accepts connections.
const MAX_THREADS: usize = 16;

/// How long a stranger has to read the refusal.
const LINGER: Duration = Duration::from_secs(1);

/// The most bytes in the reason of a refusal.
const MAX_REASON: usize = 1024;

/// The header of the refusal: an exception for `service_types`, with the sequence number 1.
const HEADER: &[u8] = b"\x80\x01\0\x03\0\0\0\x0dservice_types\0\0\0\x01";

/// Passes the connections of trusted hosts on to `start`. Each of its threads holds a clone of its `Arc`.
pub(super) struct Doorkeeper<F> {
    pub gate: Arc<Gate>,
    pub start: F,
}

impl<F: Fn(TcpStream, SocketAddr) + Send + Sync + 'static> Doorkeeper<F> {
    /// Starts or refuses a new connection. Does not wait for the network.
    pub fn receive(self: &Arc<Self>, tcp: TcpStream, peer: SocketAddr) {
        if self.gate.trust.knows(peer.ip()) {
            return (self.start)(tcp, peer);
        }
        if Arc::strong_count(self) > MAX_THREADS {
            return self.refuse(&tcp, peer);
        }
        let keeper = self.clone();
        let decide = move || {
            if keeper.gate.trust.accepts(peer.ip()) {
                return (keeper.start)(tcp, peer);
            }
            keeper.refuse(&tcp, peer);
            linger(&tcp, LINGER);
        };
        // Without a thread, the connection is just closed.
        let _ = thread::Builder::new().name("stranger".into()).spawn(decide);
    }

    fn refuse(&self, tcp: &TcpStream, peer: SocketAddr) {
        let first = &self.gate.trust.first_stranger;
        first.get_or_init(|| peer.ip().to_canonical());
        let denial = self.gate.deny_stranger(peer.ip(), "Thrift");
        let mut rest = &refusal(denial.reason())[..];
        // The connection is closed in any case.
        while !rest.is_empty()
            && let Ok(sent @ 1..) = send_now(tcp, rest)
        {
            rest = &rest[sent..];
        }
    }
}

fn refusal(reason: &str) -> Vec<u8> {
    let call = TMessageIdentifier::new("service_types", TMessageType::Call, 1);
    let mut message = Vec::new();
    let mut output = TBinaryOutputProtocol::new(&mut message, true);
    handle_process_result(&call, Err(reason.into()), &mut output)
        .expect("a vector takes any bytes");
    message
}

/// Checks the first bytes of a reply, and returns true if it takes more of them to tell.
///
/// # Errors
/// Fails with the node's reason if they are the refusal of a stranger.
pub(super) fn check(reply: &[u8]) -> io::Result<bool> {
    let Some(body) = reply.strip_prefix(HEADER) else {
        return Ok(!reply.is_empty() && HEADER.starts_with(reply));
    };
    let limits = thrift::TConfiguration::builder().max_string_size(Some(MAX_REASON));
    let limits = limits.build().expect("the limits are consistent");
    let mut input = TBinaryInputProtocol::with_config(body, true, limits);
    match thrift::Error::read_application_error_from_in_protocol(&mut input) {
        Ok(error) if error.message.starts_with(ACCESS_DENIED) => {
            Err(io::Error::other(error.message))
        }
        read => Ok(matches!(read, Err(thrift::Error::Transport(_)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_denial_is_taken_for_the_refusal_of_a_stranger() {
        let reason = "access denied: no";
        assert_eq!(check(&refusal(reason)).unwrap_err().to_string(), reason);
        assert!(!check(&refusal("another failure")).unwrap());
    }

    #[test]
    fn a_refusal_that_arrives_in_pieces_is_awaited() {
        let whole = refusal("access denied: no");
        assert!((1..whole.len()).all(|length| check(&whole[..length]).unwrap()));
    }
}
