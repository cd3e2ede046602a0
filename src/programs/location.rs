//! `location`: runs a node that only tracks the membership and locates keys.

use std::process::ExitCode;

use crate::locator::LocatorSyncProcessor;
use crate::programs::cli;
use crate::service::plain_locator::PlainLocator;

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    // One arena is enough, because the small allocations of a lookup come from its thread's own cache.
    cli::allocator::tune(1);
    cli::run_service(
        "Run a location node, which tracks the members of its cluster and the owner of each key",
        "locator.Locator",
        |node| PlainLocator { node },
        LocatorSyncProcessor::new,
    )
}
