//! Status names only backups that exist and a log that works, and no restore takes a loss for the newest data.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::{PATIENCE, small, start, tool, wall_ms};
use crate::copying::rdb::connect;
use crate::copying::rdb::data::{repeat, run};
use crate::mesh::{Mesh, Plan, binary, until};
use crate::observing::events::ask_json;

fn with_backups(plan: Plan, target: &Path) -> Plan {
    let plan = plan.with("KEYVAL__BACKUP__TARGET", target.to_str().expect("text"));
    plan.with("KEYVAL__BACKUP__SCHEDULE", "@yearly")
}

fn status_when(mesh: &Mesh, node: usize, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    until(what, PATIENCE, || {
        status = ask_json(mesh, node, &["MESH", "STATUS"]);
        condition(&status)
    });
    status
}

fn last_location(status: &Value) -> &str {
    status["backup"]["last"]["location"].as_str().unwrap_or_default()
}

#[test]
fn a_backup_that_is_gone_is_taken_again_and_the_next_loss_is_reported() {
    let target = tempfile::tempdir().expect("a folder");
    let mut mesh = start(with_backups(small(1), target.path()).with("KEYVAL__BACKUP__FIRST_AT_ONCE", "true"));
    let first = status_when(&mesh, 0, "there is a backup", |status| !last_location(status).is_empty());
    mesh.kill(0);
    fs::remove_dir_all(last_location(&first)).unwrap();
    mesh.restart(0);
    until("the node answers", PATIENCE, || mesh.roster_size(0) == Some(1));
    let second = status_when(&mesh, 0, "there is another", |status| status["backup"]["completed_total"] == 2);
    tool(&mesh.nodes[0].client, &["ctl", "backup", "verify", last_location(&second)]).unwrap();

    fs::write(Path::new(last_location(&second)).join("ranges.data"), "").unwrap();
    let is_reported = |status: &Value| status["problems"].to_string().contains("cannot read the last backup");
    assert_eq!(status_when(&mesh, 0, "it is reported", is_reported)["backup"]["completed_total"], 2);
}

#[test]
fn an_empty_first_backup_is_taken_again_once_the_mesh_has_keys() {
    let target = tempfile::tempdir().expect("a folder");
    let mesh = start(with_backups(small(1), target.path()).with("KEYVAL__BACKUP__FIRST_AT_ONCE", "true"));
    status_when(&mesh, 0, "there is a backup", |status| status["backup"]["last"]["keys"] == 0);
    run(&mut connect(&mesh.nodes[0].client), &format!("SELECT 2\nMSET {}", repeat("key:# 1", 500)));
    status_when(&mesh, 0, "it has the keys", |status| status["backup"]["last"]["keys"] == 500);
}

#[test]
fn every_node_tells_why_the_log_fails_and_none_that_it_has_caught_up() {
    let folder = tempfile::tempdir().expect("a folder");
    let [target, aside] = ["target", "aside"].map(|name| folder.path().join(name));
    fs::create_dir(&target).unwrap();
    let mesh = start(with_backups(small(2), &target).with("KEYVAL__BACKUP__CONTINUOUS", "true"));
    status_when(&mesh, 0, "the log runs", |status| status["followers"][0]["as_of_ms"].as_u64() > Some(0));
    fs::rename(&target, &aside).unwrap();
    fs::write(&target, "").unwrap();
    let broken_ms = wall_ms();
    let names_target = |status: &Value| status["problems"].to_string().contains(target.to_str().expect("text"));
    for node in 0..2 {
        status_when(&mesh, node, "status names the target", names_target);
    }
    let is_far_behind = |status: &Value| status["followers"][0]["lag_ms"].as_u64() > Some(6_000);
    for node in 0..2 {
        let status = status_when(&mesh, node, "the lag grows", is_far_behind);
        assert!(names_target(&status) && !status.to_string().contains("caught up"), "{status}");
    }
    fs::remove_file(&target).unwrap();
    fs::rename(&aside, &target).unwrap();
    status_when(&mesh, 0, "the log runs again", |status| {
        status["followers"][0]["as_of_ms"].as_u64() > Some(broken_ms + 6_000) && !names_target(status)
    });
}

#[test]
#[ignore = "slow: make test-long"]
fn after_the_loss_of_both_copies_the_last_data_from_before_is_offered() {
    let target = tempfile::tempdir().expect("a folder");
    let backups = target.path().to_str().expect("text");
    let plan = with_backups(small(3).with_spread("never"), target.path()).with("KEYVAL__BACKUP__CONTINUOUS", "true");
    let mesh = start(plan);
    run(&mut connect(&mesh.nodes[0].client), &format!("MSET {}", repeat("key:# 1", 100)));
    let await_log = |node: usize| {
        let now_ms = wall_ms();
        status_when(&mesh, node, "the log has it", |status| status["followers"][0]["as_of_ms"].as_u64() > Some(now_ms));
    };
    await_log(0);
    let holders = mesh.holders(0, "key:1");
    let survivor = (0..3).find(|node| !holders.contains(node)).expect("a node without keys");
    let at = &mesh.nodes[survivor].client;
    holders.iter().for_each(|node| mesh.kill(*node));
    until("the survivor takes over", PATIENCE, || {
        let listed = mesh.ctl(survivor, &["recover", "--list"]).unwrap_or_default();
        let version = listed.as_array().into_iter().flatten().filter_map(|node| node["version"].as_u64()).max();
        let mut recover = Command::new(binary());
        recover.args(["ctl", "recover", "--at", at, "--use", &version.unwrap_or(0).to_string()]);
        recover.output().expect("it starts").status.success()
    });
    await_log(survivor);

    let refusal = tool(at, &["restore", backups, "--before", "now"]).unwrap_err();
    let (_, offer) = refusal.split_once("; --before ").unwrap_or_else(|| panic!("{refusal}"));
    let time = offer.split(' ').next().expect("a time");
    assert_eq!(tool(at, &["restore", backups, "--before", time]).unwrap()["restored"], 100);
}
