//! Imports key-value pairs from files into a store, exports them to files, and reads lists of keys.
//!
//! A file is read as a stream that passes through several layers. `text` decompresses gzip and converts the
//! encoding to UTF-8, `lines` splits the text into lines, and `table` or `json` parses the lines into pairs.
//! `attributes` applies fields such as `ttl`, and `pairs` combines these layers. [`load`] writes the pairs into a
//! store, and [`keys`] uses the first two layers to read a list of keys.
//!
//! [`dump`] exports a store to a file, by default in the format that [`tsv`] defines. [`progress`] shows how
//! far an import or an export has got.

mod attributes;
pub mod dump;
mod duplicates;
pub(crate) mod format;
pub(crate) mod json;
pub mod keys;
mod lines;
pub mod load;
mod marks;
pub(crate) mod pairs;
pub mod progress;
pub(crate) mod redis_commands;
pub(crate) mod redis_files;
mod redis_streams;
mod table;
mod text;
pub mod tsv;
