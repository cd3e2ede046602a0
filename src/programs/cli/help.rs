//! The two helps of a command. `--help` has one line for each option, and `--help-all` has the text of the man page.
//!
//! The line of an option is the first paragraph of its doc comment, and must fit a terminal of 80 columns. The option's
//! choices and its default follow if there is room for them.

use clap::{Arg, ArgAction, Command};
use console::Term;

pub(super) const FULL_HELP: &str = "--help-all";

/// The width that clap assumes without a terminal.
const DEFAULT_WIDTH: usize = 100;

/// The columns that clap puts around the name of an option, with the room for a short name.
const PADDING: usize = 8;

/// Returns the text that follows the options in both helps.
pub(crate) fn after_help(examples: &[&str], statuses: &str) -> String {
    let heading = if examples.len() == 1 {
        "Example"
    } else {
        "Examples"
    };
    format!("{heading}:\n  {}\n\n{statuses}", examples.join("\n  "))
}

/// Adds `--help-all`, and moves the original's options to the top.
pub(super) fn prepare(command: Command) -> Command {
    let command = command.mut_args(|option| {
        let order = match option.get_long() {
            Some("host") => 0,
            Some("port") => 1,
            _ => option.get_display_order().saturating_add(2),
        };
        option.display_order(order)
    });
    let full = Arg::new(FULL_HELP)
        .long(&FULL_HELP[2..])
        .action(ArgAction::HelpLong);
    command.arg(
        full.help("Explain every option in full")
            .help_heading(None)
            .display_order(998),
    )
}

/// Returns a command that prints the short help. `command` must have been built, which parsing does.
pub(super) fn shorten(command: &Command) -> Command {
    let width = Term::stdout()
        .size_checked()
        .map_or(DEFAULT_WIDTH, |(_, columns)| columns.into());
    command.clone().term_width(width).mut_args(|option| {
        let section = command
            .get_arguments()
            .filter(|other| other.get_help_heading() == option.get_help_heading());
        let indent = section
            .map(|other| other.to_string().len() + PADDING)
            .max()
            .unwrap_or(0);
        let line = line_of(&option, width.saturating_sub(indent));
        option
            .help(line)
            .hide_env(true)
            .hide_default_value(true)
            .hide_possible_values(true)
    })
}

fn line_of(option: &Arg, room: usize) -> String {
    let mut line = option.get_help().unwrap_or_default().to_string();
    if !option.get_action().takes_values() {
        return line;
    }
    let mut details = Vec::new();
    let choices = option.get_possible_values();
    if !choices.is_empty() {
        details.push(format!(
            " [{}]",
            Vec::from_iter(choices.iter().map(|choice| choice.get_name())).join("|")
        ));
    }
    if let Some(start) = line.find(" [default: ") {
        details.push(line.split_off(start));
    } else if let [default] = option.get_default_values() {
        details.push(format!(" [default: {}]", default.display()));
    }
    for detail in details {
        if line.len() + detail.len() <= room {
            line += &detail;
        }
    }
    line
}
