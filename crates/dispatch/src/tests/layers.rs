//! The modules of this crate import each other in one direction only. Tests may import anything.

use std::fs;
use std::path::{Path, PathBuf};

/// Lowest first. A module may import only those before it.
#[rustfmt::skip]
const LAYERS: &[&str] = &[
    // The data engine's modules, which the crate root re-exports.
    "errors", "glob",
    // Plain data.
    "state", "measurements", "view", "figures", "replica_wait", "action", "work", "spec",
    // What the families share.
    "help", "modules", "fan_out", "permissions", "clearance",
    // Routing.
    "runs", "own_slots", "merge", "slot_walk", "scan_walk", "atomic", "key_walk", "plan", "database",
    // The command families.
    "blocking", "cluster", "topology", "discovery", "pubsub", "client_filter", "client_list", "client_control", "connection",
    "server", "info",
    "configuration", "diagnostics", "keyspace_census", "memory_doctor", "usage", "mesh", "scripting", "streams", "transaction",
    "key_filter", "wait", "about", "json", "search",
    // The table, and its readers.
    "table", "acl", "sentinel", "statistics",
];

fn files(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    fs::read_dir(path).expect("a readable folder").flat_map(|entry| files(&entry.expect("an entry").path())).collect()
}

fn rank(name: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| *layer == name)
}

/// The first segment of a path, or of each path in a `{group}`.
fn first_segments(path: &str) -> Vec<&str> {
    let paths = match path.strip_prefix('{') {
        Some(group) => group.split('}').next().unwrap_or_default().split(',').map(str::trim).collect(),
        None => vec![path],
    };
    let paths = paths.into_iter().filter(|path| !path.is_empty());
    paths.filter_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_').next()).collect()
}

/// The names that a module `depth` levels below the crate root takes from the root.
fn imports(source: &str, depth: usize) -> Vec<String> {
    let lines = source.lines().take_while(|line| *line != "mod tests {");
    let code: String = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    let relative = "super::".repeat(depth);
    let paths = code.split("crate::").skip(1).chain(code.split(relative.as_str()).skip(1));
    paths.flat_map(first_segments).map(str::to_owned).collect()
}

#[test]
fn modules_import_only_lower_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut violations = Vec::new();
    for path in files(&root) {
        let module = path.strip_prefix(&root).expect("a path below the root").with_extension("");
        let names: Vec<&str> = module.iter().filter_map(|name| name.to_str()).filter(|name| *name != "mod").collect();
        if names == ["lib"] || names.contains(&"tests") {
            continue;
        }
        let layer = names[0];
        let own = rank(layer).unwrap_or_else(|| panic!("add {layer} to LAYERS"));
        let imported = imports(&fs::read_to_string(&path).expect("a readable file"), names.len());
        // An item that the root re-exports has no rank, because it hides the module that it comes from.
        for name in imported.into_iter().filter(|name| rank(name).is_none_or(|other| other > own)) {
            violations.push(format!("{}: {layer} must not import `{name}`", path.display()));
        }
    }
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

#[test]
fn absolute_relative_and_grouped_imports_are_found() {
    assert_eq!(imports("use crate::table::{TABLE, lookup};", 2), ["table"]);
    assert_eq!(imports("let spec = super::table::lookup(name);", 1), ["table"]);
    assert_eq!(imports("use crate::{\n    errors, resolve,\n};", 1), ["errors", "resolve"]);
    assert!(imports("/// See [`crate::table`].\nuse super::Routing;", 2).is_empty());
}
