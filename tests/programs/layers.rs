//! Does each part of the store use only those below it, as the table in `src/store/mod.rs` says?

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
    let used = paths.filter_map(|path| path.split([':', ';']).next());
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
