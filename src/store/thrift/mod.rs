//! The encodings of the Thrift port.

pub(super) mod codec;
