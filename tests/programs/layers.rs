//! Tests that imports only go down the tables of the crate, the store and the Redis port, and that no two files
//! depend on each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// For each module, the paths that its code names. All paths start at the top of the crate, as in `store/table`.
type Imports = BTreeMap<PathBuf, BTreeSet<PathBuf>>;

fn files(path: PathBuf) -> Vec<PathBuf> {
    match fs::read_dir(&path) {
        Ok(directory) => directory.flat_map(|it| files(it.unwrap().path())).collect(),
        Err(_) => vec![path],
    }
}

/// Returns the paths into this crate that the `code` of `module` names, apart from those in comments and tests.
fn paths_in(module: &Path, code: &str) -> BTreeSet<PathBuf> {
    let lines = code.lines().take_while(|line| *line != "mod tests {");
    let lines = lines.filter(|line| !line.trim().starts_with("//") && !line.contains("pub(in "));
    // A brace stays in the path, so that `crate::{a, b}` names no known layer and is reported.
    let words =
        lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"_:{".contains(c)));
    let resolve = |word: &str| {
        let mut path = module.to_owned();
        for name in word.split("::") {
            match name {
                "crate" => path.clear(),
                "super" => _ = path.pop(),
                _ => path.push(name),
            }
        }
        path
    };
    words
        .filter(|word| word.starts_with("crate::") || word.starts_with("super::"))
        .map(resolve)
        .collect()
}

fn imports_of_the_library() -> Imports {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut imports = Imports::new();
    for path in files(root.clone()) {
        let file = path.strip_prefix(&root).unwrap().to_str().unwrap();
        let Some(module) = file.strip_suffix(".rs") else {
            continue;
        };
        let module = Path::new(module.trim_end_matches("/mod"));
        let is_layer = !["lib", "bin", "gen", "guide"]
            .iter()
            .any(|name| module.starts_with(name));
        if is_layer && !module.ends_with("tests") {
            imports.insert(
                module.into(),
                paths_in(module, &fs::read_to_string(&path).unwrap()),
            );
        }
    }
    imports
}

/// Returns the imports between the children of `parent` that do not go down the table in `comment`.
fn forbidden(imports: &Imports, parent: &str, comment: &str) -> Vec<String> {
    let cells = comment
        .lines()
        .filter_map(|line| line.strip_prefix("//! | `")?.split_once("` |"));
    let rows: Vec<Vec<&str>> = cells
        .map(|(cell, _)| cell.split("`, `").collect())
        .collect();
    let row_of = |layer: &str| rows.iter().position(|row| row.contains(&layer));
    let layer_of = |path: &Path| {
        Some(
            path.strip_prefix(parent)
                .ok()?
                .iter()
                .next()?
                .to_str()?
                .to_owned(),
        )
    };
    let mut found = Vec::new();
    for (module, paths) in imports {
        let Some(own) = layer_of(module) else {
            continue;
        };
        assert!(row_of(&own).is_some(), "{own} is not in the table");
        for used in paths.iter().filter_map(|path| layer_of(path)) {
            if used != own && row_of(&used) <= row_of(&own) {
                found.push(format!("{} uses {used}", module.display()));
            }
        }
    }
    found
}

/// Returns the pairs of modules in one directory that import each other.
fn mutual(imports: &Imports) -> Vec<String> {
    let uses = |user: &Path, used: &Path| imports[user].iter().any(|path| path.starts_with(used));
    let mut found = Vec::new();
    for one in imports.keys() {
        for other in imports.keys() {
            if one < other && one.parent() == other.parent() && uses(one, other) && uses(other, one)
            {
                found.push(format!("{} and {}", one.display(), other.display()));
            }
        }
    }
    found
}

const LAYERS: &str = include_str!("../../src/lib.rs");
const STORE_PARTS: &str = include_str!("../../src/store/mod.rs");

#[test]
fn no_layer_uses_one_above_or_beside_it() {
    assert_eq!(forbidden(&imports_of_the_library(), "", LAYERS), [""; 0]);
}

#[test]
fn no_part_of_the_store_uses_one_above_or_beside_it() {
    assert_eq!(
        forbidden(&imports_of_the_library(), "store", STORE_PARTS),
        [""; 0]
    );
}

#[test]
fn no_part_of_the_redis_port_uses_one_above_or_beside_it() {
    let parts = include_str!("../../src/redis/mod.rs");
    assert_eq!(
        forbidden(&imports_of_the_library(), "redis", parts),
        [""; 0]
    );
}

#[test]
fn no_two_files_import_each_other() {
    assert_eq!(mutual(&imports_of_the_library()), [""; 0]);
}

#[test]
fn wrong_imports_are_found() {
    let modules = [
        (
            "client/ring",
            "use super::scan::Scan; use crate::store::Key;",
        ),
        (
            "client/scan",
            "use super::ring::RingClient; use crate::rpc::pool;",
        ),
        (
            "store/dedup",
            "use super::store::Store; use super::table::Table;",
        ),
    ];
    let imports = modules
        .map(|(module, code)| (module.into(), paths_in(module.as_ref(), code)))
        .into();
    assert_eq!(forbidden(&imports, "", LAYERS), ["client/ring uses store"]);
    assert_eq!(
        forbidden(&imports, "store", STORE_PARTS),
        ["store/dedup uses store"]
    );
    assert_eq!(mutual(&imports), ["client/ring and client/scan"]);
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
