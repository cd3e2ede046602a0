//! Lets a handler find out who its caller is, and whether that caller still waits for the reply.
//!
//! Generated code passes nothing but the arguments to a handler, so the connection is kept with its thread.

use std::cell::RefCell;
use std::iter;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::auth::{Principal, Right};
use crate::base::refusal::StoreError;
use crate::sys::{TcpStream, wait_readable};

thread_local! {
    static CONNECTION: RefCell<Weak<TcpStream>> = const { RefCell::new(Weak::new()) };
    /// A thread without a connection works for the process itself.
    static PRINCIPAL: RefCell<Principal> = const { RefCell::new(Principal::Unrestricted) };
}

/// Records the connection that this thread serves.
pub(super) fn set_connection(connection: &Arc<TcpStream>, principal: Principal) {
    CONNECTION.set(Arc::downgrade(connection));
    PRINCIPAL.set(principal);
}

pub(crate) fn has(right: Right<'_>) -> bool {
    PRINCIPAL.with_borrow(|principal| principal.has(right))
}

/// Checks that the caller has a right that `operation` needs. Logs and counts a denial.
pub(crate) fn check(operation: &str, right: Right<'_>) -> Result<(), StoreError> {
    PRINCIPAL.with_borrow(|principal| principal.check(operation, right))
}

pub(crate) fn address() -> Option<IpAddr> {
    Some(
        CONNECTION
            .with_borrow(Weak::upgrade)?
            .peer_addr()
            .ok()?
            .ip(),
    )
}

/// Returns true if the caller has closed its connection or sent more bytes, which with TLS may announce the close.
pub(crate) fn may_have_left() -> bool {
    CONNECTION
        .with_borrow(Weak::upgrade)
        .is_some_and(|connection| {
            wait_readable(iter::once(&*connection), Duration::ZERO)
                .is_ok_and(|readable| readable[0])
        })
}
