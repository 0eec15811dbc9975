//! Runs the fuzz oracles (fuzz/oracles.rs) on every input that once broke them, stored in tests/regress, and on random inputs.

#[path = "../../fuzz/oracles.rs"]
mod oracles;

use std::path::Path;

use proptest::prelude::*;

/// Runs an oracle on the files of one folder, and on `cases` random inputs shorter than `longest` bytes.
fn play(oracle: fn(&[u8]), folder: &str, cases: u32, longest: usize) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/regress").join(folder);
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
    for file in files {
        eprintln!("{}", file.path().display());
        oracle(&std::fs::read(file.path()).expect("it can be read"));
    }
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(data in prop::collection::vec(any::<u8>(), 0..longest))| oracle(&data));
}

#[test]
fn arbitrary_client_commands_are_parsed_safely() {
    play(oracles::resp_commands, "resp_commands", 2_000, 200);
}

#[test]
fn arbitrary_replies_are_decoded_safely() {
    play(oracles::resp_replies, "resp_replies", 2_000, 100);
}

#[test]
fn arbitrary_peer_frames_are_decoded_safely() {
    play(oracles::peer_frames, "peer_frames", 2_000, 200);
}

#[test]
fn commands_agree_with_a_model_map() {
    play(oracles::commands_model, "commands_model", 500, 600);
}

#[test]
fn dump_payloads() {
    play(oracles::dump_payloads, "dump_payloads", 2_000, 40);
}

#[test]
fn search() {
    play(oracles::search, "search", 500, 40);
}

#[test]
fn json_commands() {
    play(oracles::json_commands, "json_commands", 500, 40);
}

#[test]
fn damaged_bloom_headers_are_loaded_safely() {
    play(oracles::bloom_chunks, "bloom_chunks", 1_000, 8);
}

#[test]
fn rdb_files() {
    play(oracles::rdb_files, "rdb_files", 2_000, 60);
}

#[test]
fn damaged_journals() {
    play(oracles::journal, "journal", 50, 20);
}

#[test]
fn damaged_archives() {
    play(oracles::archive, "archive", 50, 21);
}

#[test]
fn arbitrary_scenario_text_is_parsed_safely() {
    play(oracles::story_text, "story_text", 2_000, 100);
}

#[test]
fn random_scenarios_run_safely() {
    play(oracles::stories, "stories", 30, 48);
}

#[test]
fn small_random_simulations_break_no_rule() {
    play(oracles::worlds, "worlds", 10, 10);
}
