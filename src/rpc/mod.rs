//! Thrift calls over sockets: the server, and the four ways to call other nodes.
//!
//! Messages use Thrift's binary protocol on an unframed, buffered stream, as the original
//! does: strict headers are written, strict and old ones are read. The stream is plain TCP
//! or, with an [identity](tls::identity), TLS.
//!
//! Calls between nodes have four forms: [`dialer`] (one connection for each call), [`pool`]
//! (kept connections), [`fanout`] (one call to each of several peers at once) and
//! [`batcher`] (calls of many threads to one peer, sent together).
//!
//! An incoming call passes `server` → [`dispatch`] → a [`FastPath`](dispatch::FastPath) or the
//! generated processor. `dispatch` closes a connection that is idle, and `server_state/eviction` chooses
//! those to close when there are too many. Below, `message` limits the size and time of messages,
//! `stream` is TCP or TLS, and `timed` is TCP with a deadline. While the link to a peer is cut, pools
//! reach it by way of another one (`tunnel`).

#[doc(hidden)]
pub mod batcher;
pub mod dialer;
pub mod dispatch;
#[doc(hidden)]
pub mod fanout;
pub mod limits;
mod message;
pub mod method_times;
pub mod pool;
pub mod responder;
pub mod server;
pub(crate) mod server_state;
pub(crate) mod stats;
pub(crate) mod stream;
mod timed;
pub mod tls;
pub(crate) mod tunnel;
