//! Tests the README's walk-through as a reader types it, in several terminals.
//!
//! A comment such as `# terminal 2` says where the input goes from then on. A node stays in the foreground of its
//! terminal until `^C` or `^\`, and the page shows some lines of its log. Of other commands, it shows all output.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use crate::common::isolation::isolated_test;
use crate::common::{NodeProcess, command_path, skip};

/// Returns each line that the reader types, with the lines that are shown below it.
fn steps(page: &str) -> Vec<(&str, Vec<&str>)> {
    let blocks = page.split("```console\n").skip(1);
    let mut steps: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in blocks.flat_map(|block| block.split("```").next().unwrap().lines()) {
        if line.starts_with(['$', '^']) {
            steps.push((line.trim_start_matches("$ "), Vec::new()));
        } else if !line.is_empty() {
            steps.last_mut().unwrap().1.push(line);
        }
    }
    steps
}

fn shell(line: &str) -> Command {
    let commands = Path::new(command_path("location"))
        .parent()
        .unwrap()
        .display();
    let mut shell = Command::new("env");
    shell.args([
        "--default-signal=QUIT",
        "sh",
        "-c",
        &format!("PATH='{commands}':$PATH; ulimit -c 0; {line}"),
    ]);
    shell.env_remove("THRIFTY_PEER");
    shell
}

#[test]
fn the_terminals_show_what_the_readme_shows() {
    // On a host whose name has a public address, the nodes would listen there.
    isolated_test!();
    let steps = steps(include_str!("../../README.md"));
    assert!(steps.len() >= 15, "{steps:?}");
    let (mut nodes, mut terminal) = (BTreeMap::<&str, NodeProcess>::new(), "");
    for (line, shown) in steps {
        if let Some((_, rest)) = line.split_once("# terminal ") {
            terminal = &rest[..1];
        }
        match (line.split(' ').next().unwrap(), nodes.remove(terminal)) {
            ("^C", Some(mut node)) => {
                assert!(node.interrupt().success() && !node.says("ERROR"));
                shown.iter().for_each(|text| node.wait_for(text));
            }
            ("^\\", Some(mut node)) => {
                node.signal("QUIT");
                assert_eq!(node.wait().code(), None);
            }
            (_, Some(_)) => panic!("terminal {terminal} is busy: {line}"),
            ("location" | "storeserver", None) => {
                let mut node =
                    NodeProcess::spawn_command(shell(&format!("exec {line}")), line.into());
                node.wait_until_it_serves();
                shown.iter().for_each(|text| node.wait_for(text));
                nodes.insert(terminal, node);
            }
            ("redis-cli", None) if Command::new("redis-cli").arg("--version").output().is_err() => {
                skip("redis-cli is not installed");
            }
            (_, None) => {
                let output = shell(&format!("exec 2>&1; {line}")).output().unwrap();
                let printed = String::from_utf8(output.stdout).unwrap();
                assert_eq!(Vec::from_iter(printed.lines()), shown, "{line}");
                assert!(output.status.success(), "{line}");
            }
        }
    }
    assert!(nodes.is_empty(), "the README leaves a node running");
}
