//! The programs. Those of `src/bin` only call them, so that all of them are compiled once.

pub mod locatekeys;
pub mod location;
pub mod locationstatus;
pub mod storedel;
pub mod storedump;
pub mod storeget;
pub mod storelist;
pub mod storeload;
pub mod storeprimer;
pub mod storeput;
pub mod storeserver;
pub mod storestatus;
pub mod storetest;

use std::process::{ExitCode, Termination};

use clap::Parser;

use crate::cli;
use crate::error::Error;

/// [`cli::run`] for a program that calls nodes. It ends at a signal also as process 1 of a container.
fn run<O: Parser, T: Termination>(body: impl FnOnce(O) -> Result<T, Error>) -> ExitCode {
    cli::run(true, |options| {
        cli::end_as_first_process();
        body(options)
    })
}
