//! Runs the `console` blocks of a page as a reader types them, and compares what is printed.
//!
//! The blocks are run in order, by one shell. In a block
//!
//! - `$ ` begins a command; a `\` at its end continues it on the next line,
//! - `…` stands for any lines,
//! - every other line is output; a line that begins with two spaces continues the one before.

use std::process::Command;

/// The seconds after which a page is ended.
const TIMEOUT: &str = "240";

/// Comes before each command in what the shell prints.
const MARK: &str = "\u{1e}\n";

/// A command of a page, and the lines that are shown below it.
struct Step {
    command: String,
    shown: Vec<String>,
}

fn steps(page: &str) -> Vec<Step> {
    let blocks = page.split("```console\n").skip(1);
    let lines = blocks.flat_map(|block| block.split("```").next().unwrap().lines());
    let mut steps: Vec<Step> = Vec::new();
    for line in lines {
        if let Some(command) = line.strip_prefix("$ ") {
            let (command, shown) = (command.to_owned(), Vec::new());
            steps.push(Step { command, shown });
            continue;
        }
        let step = steps.last_mut().expect("a command before its output");
        match step.command.strip_suffix('\\') {
            Some(begun) => step.command = format!("{begun}{}", line.trim_start()),
            None => step.shown.push(line.to_owned()),
        }
    }
    steps
}

/// The lines, each with those that continue it, as `normal` makes them.
fn joined<'a>(
    lines: impl Iterator<Item = &'a str>,
    normal: &impl Fn(&str) -> String,
) -> Vec<String> {
    let mut joined: Vec<String> = Vec::new();
    for line in lines {
        match (line.strip_prefix("  "), joined.last_mut()) {
            (Some(rest), Some(last)) => *last += &format!(" {rest}"),
            _ => joined.push(line.to_owned()),
        }
    }
    joined.iter().map(|line| normal(line)).collect()
}

/// Returns whether the printed lines match the lines that the page shows.
fn is_shown(printed: &[String], shown: &[String]) -> bool {
    match (shown.split_first(), printed.split_first()) {
        (None, printed) => printed.is_none(),
        (Some((line, shown)), _) if line == "…" => {
            (0..=printed.len()).any(|skipped| is_shown(&printed[skipped..], shown))
        }
        (Some((line, shown)), Some((first, printed))) => line == first && is_shown(printed, shown),
        (Some(_), None) => false,
    }
}

/// What an interactive shell says about its jobs, which no page shows.
fn is_of_the_shell(line: &str) -> bool {
    line.starts_with("bash: line ") && line.contains(" Killed ")
}

/// Runs the commands of a page in one shell, prepared by `prepare`, and compares what each prints with
/// what is shown, line by line, as `normal` makes them. `typed` turns a command into the one that is run;
/// of one that is not to be run it makes none. Returns how many were run.
///
/// # Panics
/// If something else is printed, with all that was.
pub fn run_page(
    page: &str,
    prepare: impl FnOnce(&mut Command),
    typed: impl Fn(&str) -> Option<String>,
    normal: impl Fn(&str) -> String,
) -> usize {
    let steps = steps(page).into_iter();
    let steps: Vec<(String, Step)> = steps
        .filter_map(|step| Some((typed(&step.command)?, step)))
        .collect();
    // Each command finds the exit status of the one before.
    let script: String = steps
        .iter()
        .map(|(command, _)| format!("status=$?; printf '\\036\\n'; (exit $status)\n{command}\n"))
        .collect();
    let mut shell = Command::new("timeout");
    // What still runs at the end would keep the output open, and its port from the next page.
    let jobs = "trap 'exec 2>/dev/null; ids=$(jobs -p); kill -9 $ids && wait $ids' EXIT";
    shell.args([
        TIMEOUT,
        "bash",
        "-c",
        &format!("exec 2>&1\n{jobs}\n{script}"),
    ]);
    prepare(&mut shell);
    let output = shell.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    let outputs: Vec<&str> = printed.split(MARK).skip(1).collect();
    assert_eq!(
        outputs.len(),
        steps.len(),
        "not within {TIMEOUT} s: {printed}"
    );
    for ((command, step), output) in steps.iter().zip(outputs) {
        let lines = output.lines().filter(|line| !is_of_the_shell(line));
        let lines = joined(lines, &normal);
        let shown = joined(step.shown.iter().map(String::as_str), &normal);
        assert!(
            is_shown(&lines, &shown),
            "{command}\nprints {lines:#?}\nin {printed}"
        );
    }
    steps.len()
}
