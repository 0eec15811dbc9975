//! The modules of `src/actors` import each other in one direction only.

use std::fs;
use std::path::{Path, PathBuf};

/// Lowest first. A module may import only those before it.
const LAYERS: &[&str] = &[
    "runtime",
    "state",
    "archive",
    "store",
    "peer",
    "control",
    "client",
    "console",
    "supervisor",
    "drained",
    "rejoin",
    "shared_data_dir",
    "plain_size",
    "host_limit",
    "preflight",
    "memory_guard",
    "process",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/actors")
}

fn files(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    fs::read_dir(path).expect("a readable folder").flat_map(|entry| files(&entry.expect("an entry").path())).collect()
}

fn rank(name: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| *layer == name)
}

/// What follows each path to `actors` in a line of a module that lies `depth` levels below it. A grouped import gives
/// an empty name.
fn imports(line: &str, depth: usize) -> Vec<&str> {
    let code = line.split("//").next().unwrap_or_default();
    let relative = "super::".repeat(depth);
    let paths = code.split("crate::actors::").skip(1).chain(code.split(relative.as_str()).skip(1));
    paths.map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()).collect()
}

#[test]
fn actor_modules_import_only_lower_layers() {
    let mut violations = Vec::new();
    for path in files(&root()) {
        let module = path.strip_prefix(root()).expect("a path below the root").with_extension("");
        let names: Vec<&str> = module.iter().filter_map(|name| name.to_str()).filter(|name| *name != "mod").collect();
        let Some(layer) = names.first() else { continue };
        let own = rank(layer).unwrap_or_else(|| panic!("add {layer} to LAYERS"));
        let mut depth = names.len();
        for (index, line) in fs::read_to_string(&path).expect("a readable file").lines().enumerate() {
            depth += usize::from(line == "mod tests {");
            for name in imports(line, depth).into_iter().filter(|name| rank(name).is_none_or(|other| other > own)) {
                violations.push(format!("{}:{}: {layer} must not import `{name}`", path.display(), index + 1));
            }
        }
    }
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

#[test]
fn absolute_relative_and_grouped_imports_are_found() {
    assert_eq!(imports("use crate::actors::client::router::Router;", 2), ["client"]);
    assert_eq!(imports("use super::super::client::router::Router;", 2), ["client"]);
    assert_eq!(imports("use crate::actors::{client, store};", 2), [""]);
    assert!(imports("use super::Node; // see crate::actors::client", 2).is_empty());
}
