//! Runs every command in docs/internals/sim.md. It must succeed, and print the output shown below it.
//!
//! The page leaves out what depends on timing. There, a line `...` stands for any number of lines,
//! and `...` within a line for any text.

use std::path::Path;
use std::process::Command;

const GAP: &str = "...";

/// A command in a `console` block, and the lines below it.
struct Example<'a> {
    command: &'a str,
    shown: Vec<&'a str>,
}

#[test]
fn every_command_of_the_simulator_tutorial_prints_what_the_page_shows() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/internals/sim.md");
    let page = std::fs::read_to_string(path).expect("docs/internals/sim.md is there");
    let examples = examples(&page);
    assert!(!examples.is_empty(), "the page has no commands");
    for Example { command, shown } in examples {
        let output = run(command);
        let printed: Vec<&str> = output.lines().collect();
        assert!(lines_match(&shown, &printed), "{command}\nprints:\n{output}\nThe page shows:\n{}", shown.join("\n"));
    }
}

#[test]
fn only_a_gap_matches_other_output() {
    let printed = ["> kill n1", "2.322s n1 exits", "ok"];
    assert!(lines_match(&["...", "> kill n1", "... n1 ...its", "..."], &printed));
    assert!(!lines_match(&["> kill n1", "ok"], &printed));
    assert!(!lines_match(&["...", "... n1 exits"], &printed));
    assert!(!lines_match(&["...", "... n2 ...", "..."], &printed));
    assert!(!lines_match(&["...", "ok", "...", "> kill n1", "..."], &printed));
}

fn examples(page: &str) -> Vec<Example<'_>> {
    let mut examples = Vec::new();
    let mut in_console = false;
    for line in page.lines() {
        if line.starts_with("```") {
            in_console = line == "```console";
        } else if in_console {
            match line.strip_prefix("$ ") {
                Some(command) => examples.push(Example { command, shown: Vec::new() }),
                None => examples.last_mut().expect("a block begins with a command").shown.push(line),
            }
        }
    }
    examples
}

fn lines_match(shown: &[&str], printed: &[&str]) -> bool {
    match (shown, printed) {
        ([], _) => printed.is_empty(),
        ([GAP, rest @ ..], _) => (0..=printed.len()).any(|skipped| lines_match(rest, &printed[skipped..])),
        ([first, rest @ ..], [line, later @ ..]) => line_matches(first, line) && lines_match(rest, later),
        (_, []) => false,
    }
}

fn line_matches(shown: &str, printed: &str) -> bool {
    let Some((start, rest)) = shown.split_once(GAP) else { return shown == printed };
    let Some(printed) = printed.strip_prefix(start) else { return false };
    (0..=printed.len()).filter_map(|skipped| printed.get(skipped..)).any(|end| line_matches(rest, end))
}

/// The standard output of a shell command, all of whose processes must succeed.
fn run(command: &str) -> String {
    let folder = Path::new(env!("CARGO_BIN_EXE_keyval")).parent().expect("a binary is in a folder");
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
    let mut shell = Command::new("bash");
    shell.args(["-o", "pipefail", "-c", command]).env("PATH", path).current_dir(env!("CARGO_MANIFEST_DIR"));
    let done = shell.output().expect("bash runs");
    let output = String::from_utf8(done.stdout).expect("text");
    assert!(done.status.success(), "{command}: {}\n{output}{}", done.status, String::from_utf8_lossy(&done.stderr));
    output
}
