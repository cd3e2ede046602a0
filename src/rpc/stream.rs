//! `Stream` carries the bytes of one connection over plain TCP or TLS.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::ACCESS_DENIED;
use crate::rpc::timed::{TimeLimit, Timed, name_timeout};
use crate::rpc::tls::errors::TlsFailure;
use crate::rpc::tls::stream::TlsStream;
use crate::rpc::watch::Watch;
use crate::sys::{TcpStream, is_own_address, send_now};

/// Both directions of a connection. Clones are the same connection.
#[derive(Clone)]
pub(crate) struct Stream {
    /// The TCP stream. Shutting it down ends the connection.
    pub tcp: Arc<TcpStream>,
    /// TLS over it, if the connection uses that.
    pub tls: Option<Arc<TlsStream>>,
    /// Ends a blocked read or write early, if the connection is watched.
    pub watch: Option<Arc<Watch>>,
    /// What the timeout of each message measures.
    pub limit: TimeLimit,
    /// True if a node has opened this TLS connection to another member.
    pub is_between_members: bool,
    /// True once a read has failed because of TLS. The stream must remember that, because the Thrift crate keeps
    /// only the text of the error.
    has_tls_failed: Arc<AtomicBool>,
}

impl Stream {
    /// Creates a stream that is not watched, and whose messages time out only if they stall.
    pub(crate) fn new(tcp: Arc<TcpStream>, tls: Option<Arc<TlsStream>>) -> Stream {
        Stream {
            tcp,
            tls,
            watch: None,
            limit: TimeLimit::Stall,
            is_between_members: false,
            has_tls_failed: Arc::default(),
        }
    }

    /// Records why a read has failed, for [`call_error`](Stream::call_error).
    pub(super) fn record_failure(&self, error: &io::Error) {
        if error
            .get_ref()
            .is_some_and(|cause| cause.is::<TlsFailure>())
        {
            self.has_tls_failed.store(true, Relaxed);
        }
    }

    /// Classifies the failure of a call that was made to `peer` on this stream.
    pub(crate) fn call_error(&self, peer: &Location, error: thrift::Error) -> Error {
        // If the peer rejects our certificate, its alert arrives in place of the first reply.
        if self.has_tls_failed.load(Relaxed) {
            return Error::Tls(peer.clone(), error);
        }
        // A member that denies this node will deny every call. If that counted as a reply, a pool would keep the
        // connection instead of taking a detour, and a client would get a denial that is not its own.
        let is_denied =
            matches!(&error, thrift::Error::Application(e) if e.message.starts_with(ACCESS_DENIED));
        if is_denied && self.is_between_members {
            return Error::Tls(peer.clone(), error);
        }
        Error::of_call(peer, error)
    }

    /// Returns how much longer than usual the reply to the last message may take.
    pub(super) fn reply_allowance(&self) -> Duration {
        self.watch
            .as_deref()
            .map_or(Duration::ZERO, Watch::allowance)
    }

    /// Returns true if the peer is on this host.
    pub(crate) fn is_local(&self) -> bool {
        let (Ok(own), Ok(peer)) = (self.tcp.local_addr(), self.tcp.peer_addr()) else {
            return false;
        };
        own.ip() == peer.ip() || is_own_address(peer.ip())
    }

    /// Writes all of `bytes` within `timeout` in total.
    pub(crate) fn write_all(&self, bytes: &[u8], timeout: Duration) -> io::Result<()> {
        if let Some(watch) = &self.watch {
            watch.record_request(bytes.len());
        }
        match &self.tls {
            None => match &bytes[send_now(&self.tcp, bytes)?..] {
                // The kernel accepts most messages at once, and this path avoids reading the clock.
                [] => Ok(()),
                rest => Timed::watched(&self.tcp, timeout, self.watch.as_deref())
                    .with_limit(self.limit)
                    .write_all(rest),
            },
            Some(tls) => tls.write_all(bytes, timeout, self.limit),
        }
    }
}

impl Read for Stream {
    /// Reads what is available. Blocks for the TCP stream's read timeout, or for the timeout of its watch.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match (&self.tls, self.watch.as_deref()) {
            (Some(tls), _) => tls.read(buffer),
            (None, None) => (&*self.tcp).read(buffer).map_err(name_timeout),
            (None, Some(watch)) => {
                Timed::watched(&self.tcp, watch.read_timeout(), Some(watch)).read(buffer)
            }
        }
    }
}
