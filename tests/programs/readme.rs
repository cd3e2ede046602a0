//! Tests that the commands in the guide print the output shown there, and that all links resolve.
//!
//! The pages use the default ports from 9900 upward and four Redis ports, one page at a time. A page is skipped, with a
//! message, if another process uses one of the ports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::network::{default_ports, is_free};
use crate::common::{command_path, console, example, skip};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The text of a file of the source tree.
fn read(file: &str) -> String {
    std::fs::read_to_string(Path::new(ROOT).join(file)).unwrap()
}

/// A line of the log without its time and level; any other line as it is.
fn message(line: &str) -> String {
    let message = line.split_once("] ").map_or(line, |(_, message)| message);
    message.to_owned()
}

/// What is run for a command that a reader types.
fn typed(command: &str) -> Option<String> {
    if command.starts_with("cargo build") {
        // Cargo has built the commands for this test already.
        return None;
    }
    match command.strip_prefix("cargo run -q --example ") {
        Some(rest) => Some(format!(
            "target/debug/examples/{}",
            rest.replacen(" --", "", 1)
        )),
        None => Some(command.to_owned()),
    }
}

/// The same, typed by a reader who waits until each node says that it serves.
fn typed_slowly(command: &str) -> Option<String> {
    let command = typed(command)?;
    let log = command
        .strip_suffix(" &")
        .and_then(|node| node.split_once(" 2>"));
    let wait = log
        .map(|(_, log)| format!("until grep -qs 'Starting the server' {log}; do sleep 0.05; done"));
    Some(format!("{command}\n{}", wait.unwrap_or_default()))
}

/// Runs every command of a page, of which there are at least `least`, in a directory like a clone.
fn run_page(file: &str, least: usize, typed: impl Fn(&str) -> Option<String>) {
    let _ports = default_ports();
    if !(9900..9910).chain(6380..6384).all(is_free) {
        skip("ports 9900 to 9909 and 6380 to 6383 are not all free");
        return;
    }
    let clone = tempfile::tempdir().unwrap();
    let commands = Path::new(command_path("storeserver")).parent().unwrap();
    std::fs::create_dir(clone.path().join("target")).unwrap();
    std::os::unix::fs::symlink(commands, clone.path().join("target/debug")).unwrap();
    let in_clone = |shell: &mut Command| {
        shell.current_dir(clone.path()).env_remove("RUST_LOG");
    };
    let count = console::run_page(&read(file), in_clone, typed, message);
    assert!(count >= least, "only {count} commands");
}

#[test]
fn the_first_steps_print_what_the_guide_shows() {
    run_page("src/guide/start.md", 17, typed_slowly);
}

#[test]
fn the_commands_that_spread_work_print_what_the_guide_shows() {
    run_page("src/guide/work.md", 20, typed_slowly);
}

#[test]
fn the_restore_drills_and_exports_print_what_the_guide_shows_also_when_they_are_pasted() {
    long_test!();
    let dump = "# storedump: begin\na\tapple\nb\tbanana\n# storedump: end of 2 pairs\n";
    let installed = |command: &str| {
        // The reader has a dump before the first command.
        if command.starts_with("unset") {
            return Some(format!("printf '{dump}' >pairs.tsv; {command}"));
        }
        let is_ours = command.starts_with("store");
        let directory = if is_ours { "target/debug/" } else { "" };
        let command = command.replace("| store", "| target/debug/store");
        typed(&format!("{directory}{command}"))
    };
    run_page("src/guide/backup.md", 27, installed);
}

#[test]
fn the_commands_that_take_a_lock_print_what_the_guide_shows() {
    run_page("src/guide/recipes.md", 5, typed_slowly);
}

#[test]
fn the_commands_of_the_tls_page_print_what_it_shows() {
    example("certificates");
    run_page("src/guide/tls.md", 25, typed_slowly);
}

#[test]
fn the_commands_of_the_security_page_print_what_it_shows() {
    if Command::new("redis-cli").arg("--version").output().is_err() {
        skip("redis-cli is not installed");
        return;
    }
    example("certificates");
    run_page("src/guide/security.md", 12, typed_slowly);
}

/// Cargo compiles both.
#[test]
fn the_client_of_the_guide_is_that_of_the_documentation() {
    let page = read("src/guide/rust.md");
    let (_, client) = page.split_once("```rust,no_run\n").unwrap();
    let client = client.split("```").next().unwrap();
    let library = read("src/lib.rs");
    let lines = library.lines();
    let text: Vec<&str> = lines.filter_map(|line| line.strip_prefix("//! ")).collect();
    assert!(text.join("\n").contains(client.trim_end()), "{client}");
}

/// The README and all pages of the guide.
fn pages() -> Vec<(PathBuf, String)> {
    let guide = Path::new(ROOT).join("src/guide");
    let files = guide.read_dir().unwrap().map(|file| file.unwrap().path());
    let pages = files.filter(|file| file.extension().is_some_and(|ending| ending == "md"));
    let pages = pages.chain([Path::new(ROOT).join("README.md")]);
    pages
        .map(|file| (file.clone(), std::fs::read_to_string(file).unwrap()))
        .collect()
}

/// The lines of a page outside its code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    page.split("```").step_by(2).flat_map(str::lines)
}

/// The labels and targets of the definitions `[label]: TARGET`.
fn definitions(page: &str) -> BTreeMap<&str, &str> {
    prose(page)
        .filter_map(|line| line.strip_prefix('[')?.split_once("]: "))
        .collect()
}

/// The targets that a page links to, by `](TARGET)` or by a definition.
fn links(page: &str) -> Vec<&str> {
    let inline = prose(page).flat_map(|line| line.split("](").skip(1));
    let inline = inline.filter_map(|rest| rest.split(')').next());
    inline.chain(definitions(page).into_values()).collect()
}

/// The anchors of a page's headings. GitHub and rustdoc derive them by the same rule.
fn anchors(page: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim();
        let mut anchor = words.to_lowercase().replace(' ', "-");
        anchor.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        anchor
    };
    let headings = prose(page).filter(|line| line.starts_with('#'));
    headings.map(anchor).collect()
}

#[test]
fn the_links_of_the_readme_and_the_guide_lead_to_files_and_headings() {
    for (file, page) in pages() {
        for link in links(&page) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => file.clone(),
                _ => file.with_file_name(path),
            };
            assert!(target.is_file(), "{link} in {file:?} leads to no file");
            if !anchor.is_empty() {
                let anchors = anchors(&std::fs::read_to_string(target).unwrap());
                assert!(
                    anchors.iter().any(|it| it == anchor),
                    "{link} in {file:?} leads to none of {anchors:#?}"
                );
            }
        }
    }
}

/// A forge reads the definitions at the end of a page, and rustdoc reads those that `guide/mod.rs` puts before it.
#[test]
fn a_link_of_the_guide_leads_to_the_same_place_in_rustdoc() {
    let mut pages = pages();
    pages.retain(|(file, _)| !file.ends_with("README.md"));
    let mut sections = read("src/guide/sections.txt");
    for (file, _) in &pages {
        let name = file.file_stem().unwrap().to_str().unwrap();
        sections += &format!("[{name}]: crate::guide::{name}\n");
    }
    let in_rustdoc = definitions(&sections);
    assert_eq!(
        in_rustdoc.len(),
        sections.lines().count(),
        "a label is taken"
    );

    for (file, page) in &pages {
        let on_page = definitions(page);
        for (label, target) in &on_page {
            let module = format!("crate::guide::{}", target.replacen(".md", "", 1));
            assert!(
                in_rustdoc.get(label) == Some(&module.as_str()),
                "{file:?} needs this line in sections.txt: [{label}]: {module}"
            );
        }
        for line in prose(page) {
            assert!(
                line.split("](").skip(1).all(|rest| !rest.contains(".md")),
                "rustdoc cannot follow an inline link to a page in {file:?}: {line}"
            );
            // Brackets within backticks are code.
            let text: String = line.split('`').step_by(2).collect();
            for label in labels(&text) {
                assert!(on_page.contains_key(label), "[{label}] in {file:?}");
            }
        }
    }
}

/// The labels that a line refers to, by `[text][label]` or by `[label]`.
fn labels(line: &str) -> impl Iterator<Item = &str> {
    let brackets = line.match_indices('[');
    let brackets = brackets.filter_map(|(start, _)| line[start + 1..].split_once(']'));
    brackets
        .filter(|(_, rest)| !rest.starts_with(['[', '(']))
        .map(|(label, _)| label)
}

#[test]
fn every_page_of_the_guide_is_in_the_readme_and_in_the_documentation() {
    let readme = read("README.md");
    let linked: BTreeSet<PathBuf> = links(&readme)
        .iter()
        .map(|link| Path::new(ROOT).join(link))
        .collect();
    let module = read("src/guide/mod.rs");
    for (file, _) in pages()
        .iter()
        .filter(|(file, _)| !file.ends_with("README.md"))
    {
        assert!(linked.contains(file), "{file:?} is not in the README");
        let name = file.file_stem().unwrap().to_str().unwrap();
        assert!(
            module.contains(&format!("](crate::guide::{name})")),
            "{name} is not in the contents of guide/mod.rs"
        );
    }
}

#[test]
fn no_line_of_a_page_is_wider_than_120_characters() {
    for (file, page) in pages() {
        for (number, line) in (1..).zip(page.lines()) {
            let length = line.chars().count();
            assert!(length <= 120, "{file:?}:{number} has {length} characters");
        }
    }
}
