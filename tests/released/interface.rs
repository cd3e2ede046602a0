//! Tests that all released options, exit statuses, JSON fields and Thrift definitions still exist.
//!
//! `interface.txt` lists them as the functions here read them from each release's full help, schemas and
//! `thrift/`. Only what nodes send to each other may be removed. Other tests compare the commands with their help
//! and schemas.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::common::run;

const RELEASED: &str = include_str!("../data/released/interface.txt");

/// The options of a help text, with their values, and its exit statuses.
fn of_help(help: &str) -> Vec<String> {
    let (mut facts, mut option) = (Vec::new(), "");
    for line in help.lines() {
        if line.starts_with("  -") || line.starts_with("      --") {
            let names = line.split([' ', ',']).filter(|word| word.starts_with('-'));
            let value = if line.contains(" <") { " VALUE" } else { "" };
            option = names.clone().next_back().unwrap();
            facts.extend(names.map(|name| format!("{name}{value}")));
        } else if let Some(values) = line.trim().strip_prefix("[possible values: ") {
            let values = values.trim_end_matches(']').split(", ");
            facts.extend(values.map(|value| format!("{option} {value}")));
        } else if let Some(variable) = line.trim().strip_prefix("[env: ") {
            facts.push(format!("${}", variable.split(['=', ']']).next().unwrap()));
        }
    }
    let (_, statuses) = help.rsplit_once("Exit status:").unwrap();
    let statuses = statuses.split_whitespace().flat_map(str::parse::<u8>);
    facts.extend(statuses.map(|status| format!("exits with {status}")));
    facts
}

/// The fields of a JSON schema, with their types and values.
fn of_schema(schema: &Value, at: &str, is_required: bool) -> Vec<String> {
    let presence = if is_required { "" } else { " optional" };
    let mut facts = vec![format!("{at} {}{presence}", schema["type"])];
    let list = |name| schema[name].as_array().into_iter().flatten();
    facts.extend(list("enum").map(|value| format!("{at} = {value}")));
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let is_required = list("required").any(|required| required == name);
        facts.extend(of_schema(field, &format!("{at}.{name}"), is_required));
    }
    if let Some(items) = schema.get("items") {
        facts.extend(of_schema(items, &format!("{at}[]"), true));
    }
    facts
}

/// The fields, values and methods of a Thrift file. Arguments may be added, so each is a fact.
fn of_thrift(text: &str) -> Vec<String> {
    let (mut facts, mut owner) = (Vec::new(), "");
    let parts = text.split("/*");
    let code: String = parts
        .map(|part| part.rsplit("*/").next().unwrap())
        .collect();
    let mut method = "";
    for line in code.lines().map(|line| line.trim().trim_end_matches(',')) {
        if let Some(head) = line.strip_suffix(" {") {
            owner = head;
        } else if line == "}" {
            owner = "";
        } else if let Some((head, rest)) = line.split_once('(') {
            method = if head == "throws " { method } else { head };
            let arguments = rest
                .split([',', '(', ')'])
                .filter(|part| part.contains(':'));
            facts.push(format!("{owner}: {method}"));
            facts.extend(arguments.map(|part| format!("{owner}: {method}({})", part.trim())));
        } else if !owner.is_empty() && !line.is_empty() {
            facts.push(format!("{owner}: {line}"));
        }
    }
    facts
}

/// The interface of the sources at `root`, whose commands print that `help`.
fn interface(root: &Path, help: impl Fn(&str) -> String) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for directory in ["src/bin", "src/guide/schema", "thrift"] {
        for file in fs::read_dir(root.join(directory)).unwrap() {
            let path = file.unwrap().path();
            let name = path
                .file_name()
                .unwrap()
                .to_str()
                .unwrap()
                .trim_end_matches(".rs");
            let text = || fs::read_to_string(&path).unwrap();
            let facts = match name.rsplit_once('.') {
                Some((_, "json")) => of_schema(&text().parse().unwrap(), "$", true),
                Some((_, "thrift")) => of_thrift(&text()),
                None if directory == "src/bin" => of_help(&help(name)),
                _ => continue,
            };
            all.extend(facts.iter().map(|fact| format!("{name} {fact}\n")));
        }
    }
    all
}

#[test]
fn nothing_of_a_released_interface_is_gone() {
    let help = |command: &str| String::from_utf8(run(command, &["--help-all"]).stdout).unwrap();
    let today = interface(Path::new(env!("CARGO_MANIFEST_DIR")), help);
    let released = RELEASED.split_inclusive('\n');
    let gone: String = released.filter(|fact| !today.contains(*fact)).collect();
    assert!(gone.is_empty(), "gone or changed:\n{gone}");
    // The list for the next release.
    let next = Path::new(env!("CARGO_TARGET_TMPDIR")).join("interface.txt");
    fs::write(next, String::from_iter(today)).unwrap();
}
