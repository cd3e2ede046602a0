//! Does each part of the store use only those below it, as the table in `src/store/mod.rs` says? And do the
//! files with the methods of one type call each other one way?

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The row of each part, from the top.
fn rows() -> BTreeMap<&'static str, usize> {
    let lines = include_str!("../../src/store/mod.rs").lines();
    let cells = lines.filter_map(|line| line.strip_prefix("//! | `")?.split_once("` |"));
    let parts = |(row, (cell, _)): (usize, (&'static str, _))| {
        cell.split("`, `").map(move |part| (part, row))
    };
    cells.enumerate().flat_map(parts).collect()
}

fn files(path: PathBuf) -> Vec<PathBuf> {
    match fs::read_dir(&path) {
        Ok(folder) => folder.flat_map(|it| files(it.unwrap().path())).collect(),
        Err(_) => vec![path],
    }
}

/// The parts that this code of a file in `src/store` names and may not use.
fn forbidden(file: &str, code: &str) -> Vec<String> {
    let module = file.trim_end_matches(".rs").trim_end_matches("/mod");
    let (rows, own) = (rows(), module.split('/').next().unwrap());
    let code = code.replace(
        &"super::".repeat(module.split('/').count()),
        "crate::store::",
    );
    let lines = code.lines().take_while(|line| *line != "mod tests {");
    let lines = lines.filter(|line| !line.trim().starts_with("//"));
    let paths = lines.flat_map(|line| line.split("crate::store::").skip(1));
    let used = paths.filter_map(|path| path.split([':', ';', ' ']).next());
    used.filter(|part| *part != own && rows.get(part) <= Some(&rows[own]))
        .map(|part| format!("{file} uses {part}"))
        .collect()
}

#[test]
fn no_part_of_the_store_uses_one_above_or_beside_it() {
    let store = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/store");
    let mut found = Vec::new();
    for path in files(store.clone()) {
        let file = path.strip_prefix(&store).unwrap().to_str().unwrap();
        if file.ends_with(".rs") && file != "mod.rs" && !file.ends_with("tests.rs") {
            found.extend(forbidden(file, &fs::read_to_string(&path).unwrap()));
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn a_use_that_goes_up_is_found() {
    let code = "use super::store::Store;\nuse crate::store::table::Table;";
    assert_eq!(
        forbidden("lookup/mod.rs", code),
        ["lookup/mod.rs uses store"]
    );
}

/// The files that call each other in a circle by `self`, and those that call them. Each has methods of one type.
fn in_circles(mut methods: BTreeMap<PathBuf, String>) -> Vec<PathBuf> {
    let calls = |caller: &str, callee: &str| {
        let (mut names, code) = (
            callee.split(" fn ").skip(1),
            caller.replace(char::is_whitespace, ""),
        );
        names.any(|rest| {
            let name = rest.split(['(', '<']).next().unwrap();
            code.contains(&format!("self.{name}(")) && !code.contains(&format!("fn{name}("))
        })
    };
    while let Some(lowest) = methods.keys().find(|file| {
        !methods
            .values()
            .any(|other| *other != methods[*file] && calls(&methods[*file], other))
    }) {
        methods.remove(&lowest.clone());
    }
    methods.into_keys().collect()
}

#[test]
fn the_files_of_a_type_call_one_way() {
    let mut types: BTreeMap<String, BTreeMap<PathBuf, String>> = BTreeMap::new();
    let sources = files(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).into_iter();
    for path in sources.filter(|path| path.extension().is_some_and(|it| it == "rs")) {
        for block in fs::read_to_string(&path).unwrap().split("\nimpl ").skip(1) {
            let (name, body) = block.split("\n}").next().unwrap().split_once('{').unwrap();
            *types
                .entry(name.into())
                .or_default()
                .entry(path.clone())
                .or_default() += body;
        }
    }
    let found: Vec<_> = types.into_values().flat_map(in_circles).collect();
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn a_circle_of_methods_is_found() {
    let files = [
        " fn a() { self.b() }",
        " fn b() { self.a(self.c()) }",
        " fn c() {}",
    ];
    assert_eq!(
        in_circles(files.map(|code| (code.into(), code.into())).into()).len(),
        2
    );
}
