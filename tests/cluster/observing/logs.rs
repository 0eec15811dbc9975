//! `log.format = "json"`, and what `keyval local` prints.

use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::mesh::{Mesh, Plan, binary};

fn json_lines(log: &str) -> Vec<Value> {
    let lines: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    assert!(
        lines.iter().all(|line| ["timestamp", "level", "message"].iter().all(|field| line[field].is_string())),
        "{log}"
    );
    lines
}

#[test]
fn every_line_of_a_json_log_is_an_object_and_local_prints_the_console_url() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__LOG__FORMAT", "json"));
    let lines = json_lines(&fs::read_to_string(&mesh.nodes[0].log).expect("a log"));
    assert!(lines.iter().any(|line| line["term"].is_u64()), "{lines:?}");
    let printed = fs::read_to_string(mesh.folder().join("local.out")).expect("the output");
    assert!(printed.contains(&format!("console: http://{}/\n", mesh.nodes[0].console)), "{printed}");
}

#[test]
fn an_error_in_the_settings_is_logged_as_json() {
    for wrong in [["--set", "failure_timeout=soon"], ["--set", "log.level=keyval=loud"], ["--config", "/nonexistent"]] {
        let output =
            Command::new(binary()).args(["node", "--set", "log.format=json"]).args(wrong).output().expect("it runs");
        let lines = json_lines(&String::from_utf8_lossy(&output.stderr));
        assert!(!output.status.success() && lines.last().is_some_and(|line| line["level"] == "ERROR"), "{lines:?}");
    }
}

#[test]
fn a_dump_of_redis_in_the_data_directory_is_named_with_the_command_that_loads_it() {
    let mut mesh = Mesh::without_nodes(Plan::of(1, 1));
    let dump = mesh.folder().join("node-1/dump.rdb");
    fs::create_dir(mesh.folder().join("node-1")).expect("a folder");
    fs::write(&dump, "REDIS0011").expect("a file");
    mesh.add(0);
    mesh.until_well(0, 1, std::time::Duration::from_secs(60));
    let log = fs::read_to_string(&mesh.nodes[0].log).expect("a log");
    assert!(log.contains(&format!("keyval ctl import {}", dump.display())), "{log}");
}
