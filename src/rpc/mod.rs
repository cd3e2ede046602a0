//! Thrift calls over sockets. This module has the server and four ways to call other nodes.
//!
//! Messages use Thrift's binary protocol on an unframed, buffered stream, as legacy nodes do. Outgoing
//! messages have strict headers, and both strict and old-style headers are accepted. The stream is
//! plain TCP, or TLS if an [identity](tls::identity) is configured.
//!
//! There are four ways to call other nodes:
//!
//! * [`dialer`] opens a new connection for each call.
//! * `pool` keeps connections open between calls.
//! * `fanout` calls several peers at the same time.
//! * `batcher` combines the calls of many threads to one peer.
//!
//! `strangers` turns away the hosts that a node does not trust. Any other call goes from `server` to `dispatch`, and
//! then to a `FastPath` or to the generated processor. `dispatch` closes idle connections, and `server_state/eviction`
//! chooses which connections to close when there are too many. At the lower levels, `message` limits
//! the size and duration of messages, `stream` hides the difference between TCP and TLS, and `timed`
//! adds deadlines to TCP. While the direct link to a peer is cut, pools reach the peer through another
//! member (`tunnel`). With `watch`, a client can give up a blocked call before its timeout. `polled` is a
//! stream that never blocks, for a port that serves many connections in one thread. On a host with few
//! threads, new connections may have to wait in the `lobby`.
//! `call_memory` makes large calls wait until the node has memory for them. `caller` tells a handler what its
//! caller may do, and whether the caller has left. With `binary`, a fast path reads and writes messages in memory.
//!
//! `discover` finds peers on this host and behind a host name, and checks what they offer.

pub(crate) mod batcher;
pub(crate) mod binary;
pub(crate) mod call_memory;
pub(crate) mod caller;
pub mod dialer;
pub(crate) mod discover;
pub(crate) mod dispatch;
pub(crate) mod fanout;
pub mod limits;
mod lobby;
pub(crate) mod message;
pub(crate) mod method_times;
pub(crate) mod polled;
pub(crate) mod pool;
pub(crate) mod responder;
pub(crate) mod server;
pub(crate) mod server_state;
pub(crate) mod stats;
mod strangers;
pub(crate) mod stream;
pub(crate) mod takeover;
mod timed;
pub mod tls;
pub(crate) mod tunnel;
mod watch;
