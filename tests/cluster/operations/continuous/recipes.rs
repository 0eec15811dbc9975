//! Runs the recipes of `docs/backups.md` as they are written, with only the example's time and id replaced.

use std::path::Path;

use super::host::Host;
use super::*;
use crate::rdb::contents::{assert_same, contents};

const MANUAL: &str = include_str!("../../../../docs/backups.md");
const EXAMPLE_TIME: &str = "2026-03-01 14:29:59";

/// Stands in for the Redis client, which need not be installed.
const REDIS_CLI: &str = r#"redis-cli() { exec 3<>"/dev/tcp/${KEYVAL_AT/://}"; printf '%s\r\n' "${*:3}" >&3; read -r reply <&3; [[ $reply == +OK* ]]; }"#;

const SHOP: &str =
    "SET order:1 paid\nHSET order:2 total 7000\nRPUSH jobs a b\nSET invoice 7000\nSELECT 2\nSADD tags a\nSELECT 0";

fn follow_recipe(host: &Host, heading: &str, replacement: (&str, &str)) {
    let (_, section) = MANUAL.split_once(&format!("\n### {heading}\n")).expect("the manual has the heading");
    let script = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("a script");
    assert!(script.contains(replacement.0), "{script}");
    let program = Path::new(binary()).display();
    let script =
        format!("{REDIS_CLI}\nkeyval() {{ '{program}' \"$@\"; }}\n{}", script.replace(replacement.0, replacement.1));
    let output = host.command("bash").args(["-e", "-c", &script]).output().expect("it starts");
    assert!(output.status.success(), "{script}: {output:?}");
}

/// A host with the shop's keys in its log, and a time after them.
fn start_shop() -> (Host, String) {
    let host = Host::start(small(1), "@yearly", 0);
    run(&mut connect(host.at()), &format!("{SHOP}\nFT.CREATE orders PREFIX 1 order: SCHEMA total NUMERIC"));
    let time_ms = host.await_log();
    (host, time_ms.to_string())
}

fn get(host: &Host, line: &str) -> String {
    format!("{:?}", connect(host.at()).call(&line.split(' ').collect::<Vec<_>>()).expect("a reply"))
}

#[test]
fn the_recipe_for_a_flush_keeps_old_and_new_values_and_leaves_earlier_flushes() {
    let (host, _) = start_shop();
    let client = &mut connect(host.at());
    run(client, &format!("SET test 1\nFLUSHALL\n{SHOP}"));
    let shop = contents(host.at(), &[0, 2]);
    run(client, "FLUSHALL\nRPUSH jobs c\nINCR invoice");
    follow_recipe(&host, "Someone ran FLUSHALL", ("", ""));
    assert!(get(&host, "RPOP jobs").contains("\"c\"") && get(&host, "GET invoice").contains("\"1\""));
    run(client, "RENAME flushed:invoice invoice");
    assert_same(&contents(host.at(), &[0, 2]), &shop, "the mesh");
}

#[test]
fn the_recipe_for_deleted_keys_changes_no_other() {
    let (host, time) = start_shop();
    let client = &mut connect(host.at());
    run(client, "SET order:1 shipped\nSET order:3 new\nDEL jobs");
    let expected = contents(host.at(), &[0, 2]);
    run(client, "DEL order:2");
    follow_recipe(&host, "Someone deleted keys", (EXAMPLE_TIME, &time));
    assert_same(&contents(host.at(), &[0, 2]), &expected, "the mesh");
}

#[test]
fn the_recipe_for_a_bad_deployment_also_removes_the_later_keys() {
    let (host, time) = start_shop();
    let shop = contents(host.at(), &[0, 2]);
    run(&mut connect(host.at()), "SET order:1 garbled\nSET order:3 garbled\nDEL jobs\nSELECT 2\nSET junk 1");
    follow_recipe(&host, "A deployment wrote bad data", (EXAMPLE_TIME, &time));
    assert_same(&contents(host.at(), &[0, 2]), &shop, "the mesh");
    assert!(get(&host, "FT._LIST").contains("orders"));
}

#[test]
fn the_recipe_for_a_lost_mesh_restores_its_keys_and_users() {
    let (mut old, _) = start_shop();
    run(&mut connect(old.at()), "ACL SETUSER shop on nopass\nSET order:3 last");
    old.await_log();
    let shop = contents(old.at(), &[0, 2]);
    let id = ask_json(&old.mesh, 0, &["MESH", "STATUS"])["mesh"].as_str().expect("an id").to_owned();
    old.mesh.kill_all();
    let new = Host::start(small(1), "@yearly", 0);
    let log = format!("backups/keyval-log-{id}");
    std::fs::rename(old.path(&log), new.path(&log)).expect("it is moved");
    follow_recipe(&new, "The mesh is lost", ("OLD-ID", &id));
    assert_same(&contents(new.at(), &[0, 2]), &shop, "the mesh");
    assert!(get(&new, "ACL USERS").contains("shop"));
}
