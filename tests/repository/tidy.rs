//! Conventions that the compiler does not enforce: imports between modules, purity, opening comments, and the Dockerfile.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Modules and the names they must not import from. Cargo enforces the layers between crates; these are the ones within a crate.
const FORBIDDEN_IMPORTS: &[(&str, &[&str])] = &[
    ("crates/engine/src/keyspace", &["commands", "resp"]),
    ("src/io", &["engine", "dispatch", "replication", "routing", "store", "sim", "settings", "actors", "cli"]),
    (
        "src/actors",
        &["faults", "planted", "sites", "sim", "actor_sim", "cli", "bench", "chaos", "client", "local", "tools"],
    ),
    ("src/actor_sim", &["faults", "planted", "sites", "cli"]),
    ("src/cli", &["sites", "actor_sim"]),
];

/// The crates under `crates/` that are not pure logic. All others use no clock, socket, thread or unordered map.
const NOT_PURE: &[&str] = &[
    "bench", "chaos", "client", "faults", "lab", "local", "meter", "os", "settings", "storage", "tls", "tools", "types",
];

/// Crates of plain data.
const PLAIN_DATA: &[&str] = &["crates/types", "src/messages"];

/// Paths that pure crates and plain data never use.
const IMPURE: &[&str] = &["actix", "actix_rt", "tokio", "redb", "rustix", "socket2", "std::net", "std::fs"];

/// The only pure files that may name actix: behind a feature, they mark the machines' inputs as actor messages.
const ACTIX_MESSAGES: [&str; 3] =
    ["crates/control/src/mailbox.rs", "crates/routing/src/mailbox.rs", "crates/store/src/mailbox.rs"];

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The Rust files of a module or directory: those below `path`, and `path.rs`.
pub fn sources(path: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![root().join(path), root().join(path).with_extension("rs")];
    while let Some(path) = open.pop() {
        if path.is_dir() {
            open.extend(fs::read_dir(&path).expect("a readable folder").map(|entry| entry.expect("an entry").path()));
        } else if path.is_file() && path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    assert!(!found.is_empty(), "{path} has no Rust files");
    found.sort();
    found
}

/// Every Rust file of the workspace's crates and tests, except this one.
fn all_sources() -> Vec<PathBuf> {
    ["crates", "src", "tests"].into_iter().flat_map(sources).filter(|path| !path.ends_with("tidy.rs")).collect()
}

fn pure_crates() -> Vec<String> {
    let entries = fs::read_dir(root().join("crates")).expect("a readable folder");
    let names = entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("a UTF-8 name"));
    names.filter(|name| !NOT_PURE.contains(&name.as_str())).map(|name| format!("crates/{name}")).collect()
}

/// The lines of a file that are not comments, with their numbers.
fn code_lines(path: &Path) -> Vec<(usize, String)> {
    let text = fs::read_to_string(path).expect("a readable file");
    (1..).zip(text.lines().map(str::to_owned)).filter(|(_, line)| !line.trim_start().starts_with("//")).collect()
}

fn assert_none(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

#[test]
fn imports_point_down_the_layers() {
    let mut violations = Vec::new();
    for (module, forbidden) in FORBIDDEN_IMPORTS {
        for path in sources(module) {
            for (number, line) in code_lines(&path) {
                for rest in ["crate::", "keyval_"].into_iter().flat_map(|prefix| line.split(prefix).skip(1)) {
                    let name = rest.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next();
                    if let Some(name) = name.filter(|name| forbidden.contains(name)) {
                        violations.push(format!("{}:{number}: {module} must not import {name}", path.display()));
                    }
                }
            }
        }
    }
    assert_none(&violations);
}

/// Most changes are to these two crates, and should not compile the data plane again.
#[test]
fn the_data_plane_depends_neither_on_the_control_plane_nor_on_search() {
    let mut unvisited = vec!["routing".to_owned()];
    let mut visited = Vec::new();
    while let Some(name) = unvisited.pop() {
        assert!(name != "control" && name != "search", "one of {visited:?} depends on {name}");
        let folder = if name == "messages" { "src" } else { "crates" };
        let manifest = fs::read_to_string(format!("{folder}/{name}/Cargo.toml")).expect("a manifest");
        let dependencies = manifest.lines().filter_map(|line| line.strip_prefix("keyval-")?.split(['.', ' ']).next());
        visited.push(name);
        unvisited.extend(dependencies.map(str::to_owned).filter(|other| !visited.contains(other)));
    }
    assert!(["engine", "replication"].iter().all(|name| visited.iter().any(|other| other == name)));
}

/// Of the engine, replication may use the keyspace, but nothing that knows a command.
#[test]
fn replication_imports_no_command() {
    let mut violations = Vec::new();
    for path in sources("crates/replication/src") {
        for (number, line) in code_lines(&path) {
            let prefixes = ["keyval_engine", "keyval_lua", "keyval_resp", "keyval_dispatch"];
            let mut paths =
                prefixes.into_iter().flat_map(|prefix| line.match_indices(prefix)).map(|(at, _)| &line[at..]);
            if let Some(import) = paths.find(|import| !import.starts_with("keyval_engine::keyspace")) {
                violations.push(format!("{}:{number}: replication must not use {import}", path.display()));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn pure_crates_deny_the_impure_calls_of_clippy_toml() {
    for folder in pure_crates() {
        let text = fs::read_to_string(root().join(&folder).join("src/lib.rs")).expect("a readable file");
        let deny = "#![deny(clippy::disallowed_methods, clippy::disallowed_types)]";
        assert!(text.contains(deny), "{folder}/src/lib.rs lacks {deny}");
    }
}

#[test]
fn pure_crates_and_plain_data_do_no_io() {
    let mut violations = Vec::new();
    for path in pure_crates().iter().map(String::as_str).chain(PLAIN_DATA.iter().copied()).flat_map(sources) {
        let is_exempt = |name: &str| name == "actix" && ACTIX_MESSAGES.iter().any(|file| path.ends_with(file));
        for (number, line) in code_lines(&path) {
            for name in IMPURE.iter().filter(|name| line.contains(&format!("{name}::")) && !is_exempt(name)) {
                violations.push(format!("{}:{number}: pure code must not use {name}", path.display()));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn every_file_opens_with_a_module_comment() {
    let mut violations = Vec::new();
    for path in all_sources() {
        let text = fs::read_to_string(&path).expect("a readable file");
        if !text.starts_with("//! ") || text.starts_with("//! (") {
            violations.push(format!("{}: has no opening comment", path.display()));
        }
    }
    assert_none(&violations);
}

#[test]
fn every_sleep_is_a_polling_interval_or_a_deliberate_delay() {
    let mut violations = Vec::new();
    for path in all_sources() {
        let text = fs::read_to_string(&path).expect("a readable file");
        let lines: Vec<&str> = text.lines().collect();
        for (number, line) in lines.iter().enumerate() {
            let code = line.split("//").next().unwrap_or_default().replace("should_sleep(", "");
            // Code waits for a condition, not for a guessed time. A sleep gives its reason on its own line or the one above.
            let has_marker =
                |line: &str| line.contains("// polling interval") || line.to_lowercase().contains("deliberate delay");
            let explained = has_marker(line) || number > 0 && has_marker(lines[number - 1]);
            if (code.contains("sleep(") || code.contains("thread::sleep")) && !explained {
                let advice = "wait for a condition, or mark it `// polling interval` or `// deliberate delay: <why>`";
                violations.push(format!("{}:{}: unexplained sleep; {advice}", path.display(), number + 1));
            }
        }
    }
    assert_none(&violations);
}

/// `tests/long.sh` and `tests/weekly.sh` select tests by these reasons, so a test with another one would never run.
#[test]
fn every_ignored_test_names_the_suite_that_runs_it() {
    let suites_for = |path: &Path| -> Option<&[&str]> {
        let folders: [(&str, &[&str]); 8] = [
            ("tests/cluster", &["slow: make test-long", "alone: make test-long", "upgrade: make test-long"]),
            ("tests/differential", &["slow: make test-long"]),
            ("crates/control/src", &["model: make test-long"]),
            ("crates/routing/src", &["model: make test-long"]),
            ("crates/store/src", &["model: make test-long"]),
            ("tests/deployment", &[]),
            ("crates/engine/src", &[]),
            ("src", &[]),
        ];
        folders.into_iter().find(|(folder, _)| path.starts_with(root().join(folder))).map(|(_, suites)| suites)
    };
    let mut violations = Vec::new();
    for path in all_sources() {
        for (number, line) in code_lines(&path) {
            let Some(rest) = line.trim().strip_prefix("#[ignore") else { continue };
            let reason = rest.trim_start_matches([' ', '=', '"']).trim_end_matches(['"', ']']);
            let suites = suites_for(&path);
            let runs = suites.is_some_and(|suites| reason == "weekly: make test-weekly" || suites.contains(&reason));
            if !runs && !reason.starts_with("manual: ") {
                violations
                    .push(format!("{}:{number}: no suite runs a test that is ignored as {reason:?}", path.display()));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn no_source_file_has_a_todo_marker() {
    let mut violations = Vec::new();
    for path in all_sources() {
        let text = fs::read_to_string(&path).expect("a readable file");
        for (number, line) in text.lines().enumerate() {
            for marker in ["TODO", "FIXME", "XXX", "todo!", "unimplemented!"] {
                if line.contains(marker) {
                    violations.push(format!("{}:{}: {marker}", path.display(), number + 1));
                }
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn every_referenced_document_exists() {
    let root = root();
    let mut files = all_sources();
    for folder in ["", "docs", "docs/internals", "docs/internals/decisions"] {
        files.extend(
            fs::read_dir(root.join(folder)).expect("a readable folder").map(|entry| entry.expect("an entry").path()),
        );
    }
    let is_text = |path: &&PathBuf| path.extension().is_some_and(|kind| kind == "md" || kind == "rs");
    let mut violations = Vec::new();
    for path in files.iter().filter(is_text) {
        let text = fs::read_to_string(path).expect("a readable file");
        // The links of a report generator start at the page that it writes.
        let is_generator = path.starts_with(root.join("crates/bench/src/report"));
        let own_folder = if is_generator { &root.join("docs/internals") } else { path.parent().expect("a folder") };
        for word in text.split(|letter: char| !letter.is_alphanumeric() && !"./-_".contains(letter)) {
            let name = word.trim_end_matches('.');
            let from = [own_folder, root, &root.join("docs")];
            if name.ends_with(".md") && !from.iter().any(|folder| folder.join(name).exists()) {
                violations.push(format!("{}: names {name}, which is not there", path.display()));
            }
        }
    }
    assert_none(&violations);
}

/// The instructions of one stage of the Dockerfile.
fn docker_stage(name: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join("docker/Dockerfile")).expect("a readable file").replace("\\\n", "");
    let (_, rest) = text.split_once(&format!(" AS {name}\n")).unwrap_or_else(|| panic!("no stage {name}"));
    rest.lines().take_while(|line| !line.starts_with("FROM ")).map(str::to_owned).collect()
}

/// The library and binary targets of the workspace in `folder`, as paths of their root files.
fn build_targets(folder: &Path) -> Vec<PathBuf> {
    let arguments = ["metadata", "--no-deps", "--offline", "--format-version=1"];
    let output = Command::new(env!("CARGO")).args(arguments).current_dir(folder).output().expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let packages = metadata["packages"].as_array().expect("a list");
    let targets = packages.iter().flat_map(|package| package["targets"].as_array().expect("a list"));
    let built = targets.filter(|target| target["kind"][0] == "lib" || target["kind"][0] == "bin");
    built.map(|target| target["src_path"].as_str().expect("a path").into()).collect()
}

/// Replays the Dockerfile's file operations without a Docker engine, and checks that Cargo finds every crate after each stage.
#[test]
fn the_dockerfile_copies_the_whole_workspace() {
    let folder = tempfile::tempdir().expect("a folder");
    let assert_complete = || {
        let targets = build_targets(folder.path());
        assert_eq!(targets.len(), build_targets(root()).len());
        targets.iter().for_each(|path| assert!(path.exists(), "{} is missing", path.display()));
    };
    for line in docker_stage("sources").iter().filter_map(|line| line.strip_prefix("COPY ")) {
        let (from, to) = line.rsplit_once(' ').expect("a source and a destination");
        fs::create_dir_all(folder.path().join(to)).expect("a folder");
        for from in from.split(' ').map(|from| root().join(from)) {
            let from = if from.is_dir() { from.join(".") } else { from };
            let copied = Command::new("cp").arg("-r").arg(from).arg(folder.path().join(to)).status();
            assert!(copied.expect("cp starts").success());
        }
    }
    assert_complete();
    for script in docker_stage("skeleton").iter().filter_map(|line| line.strip_prefix("RUN ")) {
        let ran = Command::new("sh").args(["-c", script]).current_dir(folder.path()).status();
        assert!(ran.expect("sh starts").success(), "{script}");
    }
    assert_complete();
}
