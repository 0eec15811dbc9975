//! Scripts of commands with their replies, and the command table.
//!
//! The replies under `like_valkey` are recorded from Valkey 9.1 and those under `like_redis` from Redis 8.8, and keyval's must be the
//! same. Those under `ours` are recorded from keyval, for what both lack or do differently. `UPDATE_GOLDENFILES=1` records all again.
//! tests/differential covers the data commands at random.

mod meter;
mod reference;
#[path = "../differential/resp.rs"]
#[allow(dead_code, reason = "shared with the differential test")]
mod resp;
mod speaker;
mod table;
#[path = "../differential/valkey.rs"]
mod valkey;
mod world;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use keyval_dispatch::{Spec, Work, resolve};

use speaker::{Script, Speaker};
use valkey::Valkey;
use world::World;

fn scripts(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/commands").join(folder);
    let entries = fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a readable folder").path()).collect();
    paths.sort();
    paths
}

type Start = fn() -> Option<Valkey>;

/// The scripts that are recorded from another server, each with the function that starts that server.
fn reference_scripts() -> impl Iterator<Item = (PathBuf, Start)> {
    let folders: [(&str, Start); 2] = [("like_valkey", Valkey::start), ("like_redis", Valkey::start_redis)];
    folders.into_iter().flat_map(|(folder, start)| scripts(folder).into_iter().map(move |path| (path, start)))
}

fn play(speaker: impl Speaker, path: &Path) -> (String, BTreeSet<Vec<Bytes>>) {
    let input = fs::read_to_string(path).expect("a readable script");
    let mut script = Script::new(speaker);
    let output =
        goldenscript::generate(&mut script, &input).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    (output, script.said)
}

fn is_recording() -> bool {
    std::env::var("UPDATE_GOLDENFILES").is_ok_and(|value| value == "1")
}

/// The lines of a script's record that differ from what was played.
fn differences(path: &Path, played: &str) -> String {
    let recorded = fs::read_to_string(path).expect("a readable script");
    let lines = recorded.lines().chain(["(end)"]).zip(played.lines().chain(["(end)"])).zip(1..);
    let describe = |((recorded, played), number)| {
        format!("{}:{number}\n  recorded: {recorded}\n  played:   {played}\n", path.display())
    };
    lines.filter(|((recorded, played), _)| recorded != played).map(describe).collect()
}

#[test]
fn replies_are_those_that_were_recorded() {
    let mut report = String::new();
    for (path, start) in reference_scripts() {
        if is_recording() {
            let server = start().expect("recording needs Valkey and Redis");
            fs::write(&path, play(server, &path).0).expect("a writable script");
        }
        report += &differences(&path, &play(World::new(), &path).0);
    }
    for path in scripts("ours") {
        let (played, _) = play(World::new(), &path);
        if is_recording() {
            fs::write(&path, &played).expect("a writable script");
        }
        report += &differences(&path, &played);
    }
    assert!(report.is_empty(), "\n{report}");
}

#[test]
fn the_recorded_replies_match_the_real_servers() {
    if is_recording() {
        return eprintln!("skipped: it is being written");
    }
    for (path, start) in reference_scripts() {
        let Some(server) = start() else { continue };
        let report = differences(&path, &play(server, &path).0);
        assert!(report.is_empty(), "\n{report}");
    }
}

#[test]
fn every_command_is_in_a_script_or_a_differential_template() {
    let paths = reference_scripts().map(|(path, _)| path).chain(scripts("ours"));
    let said: BTreeSet<Vec<Bytes>> = paths.flat_map(|path| play(World::new(), &path).1).collect();
    let scripted: BTreeSet<&str> = said.iter().filter_map(|words| resolve(words).ok()).map(|spec| spec.name).collect();
    let read = |path: PathBuf| fs::read_to_string(path).expect("a readable template file");
    let templates: Vec<String> = scripts("../differential/templates").into_iter().map(read).collect();
    let in_template = |spec: &Spec| {
        let mut lines = templates.iter().flat_map(|file| file.lines()).filter(|line| !line.starts_with('#'));
        let names = |line: &str, part: &str| line.split([' ', '(', ')', '[', ']']).any(|word| word == part);
        lines.any(|line| spec.name.to_uppercase().split('|').all(|part| names(line, part)))
    };
    // The tests in `table` run those that list the table.
    let is_listing = |spec: &Spec| spec.own_name() == "help" || ["command", "command|count"].contains(&spec.name);
    // tests/differential/transactions.rs sends the transaction commands, scripts.rs beside it SCRIPT and FUNCTION, pubsub.rs pub/sub and
    // tracking, and blocking.rs the rest.
    let is_covered = |spec: &Spec| {
        matches!(spec.work, Work::Subcommands | Work::Transaction(_) | Work::Scripting(_) | Work::PubSub(_))
            || matches!(spec.name, "client|caching" | "client|getredir" | "client|trackinginfo")
            || matches!(spec.name, "client|unblock" | "brpoplpush")
            || is_listing(spec)
            // tests/cluster/commands/search sends these.
            || spec.group == "search"
            || spec.name == "mesh|indexes"
            // tests/cluster/operations sends these.
            || matches!(spec.name, "mesh|log" | "mesh|flushed" | "mesh|mirror" | "mesh|webhook")
            // tests/cluster/persistence/damage.rs sends this.
            || spec.name == "mesh|acceptloss"
            // tests/cluster/observing/usage.rs sends these.
            || matches!(spec.name, "mesh|prefixes" | "mesh|load")
            // tests/differential/acl.rs and tests/cluster/security/users.rs send these.
            || spec.name.starts_with("acl|")
            || scripted.contains(spec.name)
            || in_template(spec)
    };
    let missing: Vec<&str> = table::all().filter(|spec| !is_covered(spec)).map(|spec| spec.name).collect();
    assert!(missing.is_empty(), "no test sends {missing:?}");
}
