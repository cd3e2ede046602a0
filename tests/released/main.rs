//! What was released keeps working.

// Never edited, not even formatted.
#[rustfmt::skip]
mod api;
