//! `keyval-lab bench` runs a few cases of each main part against keyval alone, and reports them. No test asserts a speed.

use std::fs;
use std::path::Path;
use std::process::Output;

use crate::mesh::{lab, wait_for_room};

/// Runs `keyval-lab bench` in `folder`, where it finds no Redis, and only the given Valkey.
fn bench(folder: &Path, valkey: &str, arguments: &[&str]) -> Output {
    wait_for_room();
    let mut command = lab();
    command.current_dir(folder).envs([("PATH", ""), ("KEYVAL_REDIS", ""), ("KEYVAL_VALKEY", valkey)]);
    command.env("KEYVAL__MESH__RANGES", "16").arg("bench").args(arguments).output().unwrap()
}

/// What a quick run of one part prints, followed by the pages with its results.
fn measure(part: &str, filter: &str) -> String {
    measure_for("1", part, filter)
}

fn measure_for(seconds: &str, part: &str, filter: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().join("performance.md");
    fs::write(&page, include_str!("../../../docs/performance.md")).unwrap();
    let run = ["run", part, "--quick", "--rounds", "1", "--seconds", seconds, "--filter", filter, "--out", "run.json"];
    let mut text = String::new();
    for arguments in [&run[..], &["report", "run.json", "--into", "."]] {
        let output = bench(folder.path(), "", arguments);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        text += &String::from_utf8_lossy(&output.stdout);
    }
    text += &fs::read_to_string(page).unwrap();
    text + &fs::read_to_string(folder.path().join("internals/results.md")).unwrap()
}

fn assert_has(text: &str, expected: &[&str]) {
    expected.iter().for_each(|part| assert!(text.contains(part), "{part} is not in:\n{text}"));
}

#[test]
fn data_types_are_measured_and_a_missing_peer_gets_an_install_hint() {
    let text = measure("types", "RPOP,ZSCORE");
    assert_has(&text, &["| `RPOP list` |", "| `ZSCORE zset member:N` |", "valkey-server=9.1"]);
}

#[test]
fn everyday_work_is_measured() {
    let text = measure("breadth", "XREADGROUP");
    assert_has(&text, &["## Everyday work", "| streams: XADD, XREADGROUP and XACK |"]);
}

#[test]
fn a_mesh_grows_under_load_and_is_measured() {
    let text = measure("growth", "nodes=4");
    assert_has(&text, &["## A mesh that grows", "| keyval, 4 | 4 |", "acknowledged writes of"]);
}

#[test]
fn the_resident_memory_of_a_copy_is_measured() {
    assert_has(&measure("resident", ""), &["## Memory of one copy", "on average, 80 % deleted at random |"]);
}

#[test]
#[ignore = "slow: make test-long"]
fn compression_is_measured_and_missing_records_get_a_hint() {
    let text = measure("compression", "random values");
    assert_has(&text, &["| 5000 random values |", "| SET of random values at the limit | 50 |", "--packages"]);
}

#[test]
fn searches_are_measured() {
    let text = measure("search", "A tag,last page,nearest ten");
    assert_has(&text, &["| The nearest ten, 3000 passages |", "recall "]);
    assert_has(&text, &["## Search", "| A tag with one hit |", "| The last page, sorted |"]);
}

#[test]
fn the_cluster_ports_are_measured() {
    let text = measure("cluster", "GET pipeline=1 connections");
    assert_has(
        &text,
        &["**Cluster port.** A cluster client", "| `GET`, no pipeline |", "valkey-server is not installed"],
    );
}

#[test]
fn a_job_queue_that_is_not_installed_is_skipped_with_an_install_hint() {
    let text = measure("queues", "BullMQ");
    assert_has(&text, &["BullMQ is not installed, and was not measured", "tests/programs/install.sh javascript"]);
}

#[test]
fn a_single_cross_range_load_is_measured() {
    // The fifty transactions advance together, so on a busy core a debug build may finish none within a second.
    let text = measure_for("4", "cross-range", "MSETNX");
    assert_has(&text, &["MSETNX of two keys pipeline=1", "| MSETNX of two keys | 50 |"]);
}

#[test]
fn both_layouts_are_measured_with_several_workers() {
    let text = measure("layouts", "DEL of ten keys pipeline=1 connections=50 value=64 workers=4");
    assert_has(&text, &["| DEL of ten keys |", "| packed, 4 workers |", "| spread, 4 workers |"]);
}

#[test]
fn the_default_settings_are_measured_and_get_a_table_of_their_own() {
    let text = measure("layouts", "default: SET pipeline=16");
    assert_has(&text, &["| CPU, default settings | SET, pipeline 16 |", "with WAIT 1 |"]);
}

#[test]
fn a_bulk_load_is_measured_in_both_orders() {
    let text = measure("ordering", "LPUSH on one node pipeline=100 connections");
    assert_has(&text, &["relative to causal", "| HSET and LPUSH on one node | 100 | 50 |"]);
}

#[test]
fn the_pause_after_a_freeze_is_measured() {
    assert_has(&measure("failover", "drone frozen"), &["| drone frozen |"]);
}

#[test]
fn a_baseline_binary_takes_the_place_of_the_other_servers() {
    let folder = tempfile::tempdir().unwrap();
    let run =
        ["run", "types", "--quick", "--rounds", "1", "--filter", "RPOP", "--baseline", env!("CARGO_BIN_EXE_keyval")];
    let output = bench(folder.path(), "/no/such/server", &run);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let expected = ["relative to baseline: CPU", "Instructions are not counted", "results: target/bench/experiments/"];
    assert_has(&String::from_utf8_lossy(&output.stdout), &expected);
}

#[test]
fn a_part_that_cannot_use_a_baseline_refuses_it() {
    let folder = tempfile::tempdir().unwrap();
    let output = bench(folder.path(), "", &["run", "failover", "--baseline", env!("CARGO_BIN_EXE_keyval")]);
    assert_eq!(output.status.code(), Some(1));
    assert_has(&String::from_utf8_lossy(&output.stderr), &["--baseline works with the parts"]);
}

#[test]
fn a_peer_variable_that_names_no_program_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let output = bench(folder.path(), "/no/such/server", &["run", "types", "--quick", "--out", "run.json"]);
    assert_eq!(output.status.code(), Some(1));
    assert_has(&String::from_utf8_lossy(&output.stderr), &["KEYVAL_VALKEY names /no/such/server"]);
}
