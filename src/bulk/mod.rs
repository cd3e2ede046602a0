//! Copies key-value files into a store and out of it.
//!
//! [`tsv`] is the file format, [`load`] and [`dump`] copy, [`progress`] counts.

pub mod dump;
pub(crate) mod json;
pub mod keys;
mod lines;
pub mod load;
pub mod progress;
mod text;
pub mod tsv;
