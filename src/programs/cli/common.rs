//! The options that every command has: logging, shell completions and the man page.

use ::log::LevelFilter;
use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;

use super::log::{self, LogFormat};

// This is not a doc comment, because clap would use it as the description of every command in `--help`.
#[derive(Debug, Args)]
pub struct CommonOptions {
    /// Log debug messages, unless RUST_LOG is set
    #[arg(short, long)]
    verbose: bool,

    /// Format of log lines
    ///
    /// Set NO_COLOR to turn colors off.
    #[arg(long, value_enum, value_name = "FORMAT", default_value = "text")]
    log_format: LogFormat,

    /// Print a completion script for this shell and exit
    #[arg(long, exclusive = true, value_name = "SHELL")]
    completions: Option<Shell>,

    /// Print the man page in roff format and exit
    #[arg(long, exclusive = true)]
    man_page: bool,
}

impl CommonOptions {
    /// Starts logging. Unless `--verbose` is given, a `quiet` command logs only warnings and errors, and
    /// prints them without a timestamp or level.
    pub fn start_log(&self, quiet: bool) {
        let level = match (self.verbose, quiet) {
            (true, _) => LevelFilter::Debug,
            (false, true) => LevelFilter::Warn,
            (false, false) => LevelFilter::Info,
        };
        log::start(level, self.log_format, quiet && !self.verbose);
    }

    /// Returns the completion script or the man page, if the options ask for one of them.
    pub fn describe(&self, mut command: Command) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        if let Some(shell) = self.completions {
            let name = command.get_name().to_owned();
            clap_complete::generate(shell, &mut command, name, &mut text);
        } else if self.man_page {
            // Writing to a `Vec` cannot fail.
            Man::new(command).render(&mut text).ok()?;
        } else {
            return None;
        }
        Some(text)
    }
}
