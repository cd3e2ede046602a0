//! Prints, at the end of `cargo test`, how many tests were left out.

use std::fs;
use std::path::Path;

#[path = "common/long.rs"]
mod long;

/// Counts the long tests in a source file, or in all source files below a directory.
fn count_long_tests(path: &Path) -> usize {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries
            .map(|entry| count_long_tests(&entry.unwrap().path()))
            .sum();
    }
    if path.extension().is_none_or(|extension| extension != "rs") {
        return 0;
    }
    let source = fs::read_to_string(path).unwrap();
    source
        .lines()
        .filter(|line| line.trim() == "long_test!();")
        .count()
}

fn main() {
    // `cargo nextest` asks each test binary for a list of its tests.
    if !long::is_long_run() && std::env::args().all(|argument| argument != "--list") {
        let count = count_long_tests(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests"));
        println!(
            "\n{count} long tests were left out, although they count as passed above. \
             `LONG_TESTS=1 cargo test` runs them too.\n"
        );
    }
}
