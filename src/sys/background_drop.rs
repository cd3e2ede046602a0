//! Frees large structures without making their last owner wait.

use std::thread;

/// Drops `value` on a new thread, or on this one if none can be started. Dropping it must do nothing but free memory,
/// because the simulator does not know of that thread.
pub(crate) fn drop_in_background(value: impl Send + 'static) {
    let _ = thread::Builder::new()
        .name("free".into())
        .spawn(move || drop(value));
}
