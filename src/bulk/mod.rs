//! Copies files of pairs into a store and out of it, and reads lists of keys.
//!
//! A file is read in layers, each as a stream: `text` removes gzip and the encoding, `lines` splits it, `table`
//! or `json` reads a pair, and `pairs` puts these together. [`load`] writes the pairs into a store, and [`keys`]
//! reads a list from the same lines.
//!
//! [`dump`] writes a file, by default in the format of [`tsv`]. [`progress`] counts.

pub mod dump;
pub(crate) mod format;
pub(crate) mod json;
pub mod keys;
mod lines;
pub mod load;
mod marks;
pub(crate) mod pairs;
pub mod progress;
mod table;
mod text;
pub mod tsv;
