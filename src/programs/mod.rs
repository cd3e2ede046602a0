//! The implementations of the commands. The binaries in `src/bin` only call into this module, so that the code of
//! all commands is compiled once.
//!
//! [`cli`] has what the commands share: options, logging, signals, output and exit statuses.

pub mod cli;
pub mod locatekeys;
pub mod location;
pub mod locationstatus;
pub mod storebench;
pub mod storedel;
pub mod storedump;
pub mod storeget;
pub mod storelist;
pub mod storeload;
pub mod storelock;
pub mod storeprimer;
pub mod storeput;
pub mod storeserver;
pub mod storestatus;
pub mod storetest;
pub mod storework;

use std::process::{ExitCode, Termination};

use clap::Parser;

use crate::base::error::Error;

/// Runs a client command with [`cli::run`], and makes sure that signals stop it even when it is process 1 of a
/// container.
fn run<O: Parser, T: Termination>(body: impl FnOnce(O) -> Result<T, Error>) -> ExitCode {
    cli::run(true, |options| {
        cli::end_as_first_process();
        body(options)
    })
}
