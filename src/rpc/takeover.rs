//! Lets a handler take over its connection, which then speaks the handler's own protocol instead of Thrift.

use std::cell::Cell;
use std::io;

use crate::rpc::stream::Stream;

/// Serves a connection on its thread, until it ends.
type Serve = Box<dyn FnOnce(Stream) -> io::Result<()>>;

thread_local! {
    static REQUESTED: Cell<Option<Serve>> = const { Cell::new(None) };
}

/// Passes the connection that the current thread is serving to `serve`, once the reply has been sent. The peer must
/// send nothing more until it has that reply.
pub(crate) fn request(serve: impl FnOnce(Stream) -> io::Result<()> + 'static) {
    REQUESTED.set(Some(Box::new(serve)));
}

/// Returns what a handler on this thread has requested, if anything.
pub(super) fn take() -> Option<Serve> {
    REQUESTED.take()
}
