//! Runs every command in docs/internals/sim.md, and checks that it prints the output shown below it.
//!
//! `UPDATE_GOLDENFILES=1` rewrites the outputs. Review the diff before committing it.

use std::path::Path;
use std::process::Command;

#[test]
fn the_simulator_tutorial_shows_the_current_output() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/internals/sim.md");
    let text = std::fs::read_to_string(&path).expect("docs/internals/sim.md is there");
    let played = play(&text);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, played).expect("it can be written");
        return;
    }
    for (number, (written, played)) in text.lines().zip(played.lines()).enumerate() {
        assert_eq!(written, played, "line {} of docs/internals/sim.md differs from the actual output", number + 1);
    }
    assert_eq!(
        text.lines().count(),
        played.lines().count(),
        "docs/internals/sim.md has a different number of lines than the actual output"
    );
}

/// Returns the text with the output of every command in a `console` block regenerated.
fn play(text: &str) -> String {
    let mut played = String::new();
    let mut in_console = false;
    for line in text.lines() {
        let command = line.strip_prefix("$ ").filter(|_| in_console);
        if line.starts_with("```") {
            in_console = line == "```console";
        } else if in_console && command.is_none() {
            continue;
        }
        played += line;
        played.push('\n');
        if let Some(command) = command {
            played += &output(command);
        }
    }
    played
}

fn output(command: &str) -> String {
    let folder = Path::new(env!("CARGO_BIN_EXE_keyval")).parent().expect("a binary is in a folder");
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
    let done =
        Command::new("sh").args(["-c", command]).env("PATH", path).current_dir(env!("CARGO_MANIFEST_DIR")).output();
    let done = done.expect("a shell");
    assert!(done.stderr.is_empty(), "{command}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).expect("text")
}
