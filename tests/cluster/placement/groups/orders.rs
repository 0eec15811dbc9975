//! `keyval ctl group` and `ctl locate`, and the orders that are refused.

use std::process::Command;

use keyval_engine::commands::groups::MAX_GROUPS;
use serde_json::Value;

use super::{
    ADD, LIST_INTERVAL, PATIENCE, are_settled, assert_kept, fill_kept, list, order, small_memory_plan, try_order,
    until_state, write_large_values,
};
use crate::client::Reply;
use crate::commands::cross_range::{connect, expect, plan, start};
use crate::mesh::{Mesh, binary, until_every};

/// Whether `keyval ctl` succeeds, and what it prints.
fn ctl(mesh: &Mesh, line: &str) -> (bool, String) {
    let output = Command::new(binary()).args(["ctl", "--at", &mesh.nodes[0].client]).args(line.split(' ')).output();
    let output = output.expect("ctl starts");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[track_caller]
fn assert_prints(mesh: &Mesh, line: &str, expected: &[&str]) {
    let (is_ok, text) = ctl(mesh, line);
    assert!(is_ok && expected.iter().all(|part| text.contains(part)), "{line}: {text}");
}

#[test]
fn ctl_adds_lists_locates_and_removes_a_group() {
    const KEPT: usize = 200;
    let mesh = start(plan(2, 2));
    fill_kept(&mesh, KEPT);
    assert_prints(&mesh, "group list", &["no key groups", "learning is off"]);

    assert_prints(&mesh, "group add invoices app:* --exact lone", &["group invoices is settled"]);
    assert_prints(&mesh, "group list", &["invoices", "operator", "settled", "app:*", "lone"]);
    assert_prints(&mesh, "locate app:kept:7", &["invoices"]);
    let group_of = |key: &str| mesh.ctl(0, &["locate", key]).expect("a location")["group"]["name"].clone();
    assert_eq!([group_of("app:new"), group_of("lone")], ["invoices", "invoices"]);
    assert_eq!([group_of("lonely"), group_of("app:{tag}")], [Value::Null, Value::Null]);
    until_every(LIST_INTERVAL, "the list has the group's size", PATIENCE, || {
        mesh.ctl(1, &["group", "list"]).is_some_and(|report| report["groups"][0]["keys"] == KEPT)
    });

    let (is_ok, text) = ctl(&mesh, "group remove absent");
    assert!(!is_ok && text.contains("no group is named absent"), "{text}");
    assert_prints(&mesh, "group remove invoices", &["group invoices is gone"]);
    assert_eq!(group_of("app:new"), Value::Null);
    assert_kept(&mesh, 1, KEPT);

    assert_prints(&mesh, "group forbid cache:", &[]);
    assert_prints(&mesh, "group list", &["never learned: cache:*"]);
    assert_prints(&mesh, "group allow cache:", &["may be learned"]);
}

/// The groups without their figures, once all are settled.
fn table(mesh: &Mesh) -> Vec<[Value; 3]> {
    let mut groups = Vec::new();
    until_every(LIST_INTERVAL, "all groups are settled", PATIENCE, || {
        groups = list(mesh, 0).unwrap_or_default();
        are_settled(&groups)
    });
    groups.iter().map(|group| ["name", "patterns", "range"].map(|field| group[field].clone())).collect()
}

#[track_caller]
fn assert_refused(mesh: &Mesh, line: &str, reason: &str) {
    let before = table(mesh);
    let reply = try_order(mesh, 0, line);
    assert!(matches!(&reply, Reply::Error(why) if why.contains(reason)), "{line}: {reply:?}");
    assert_eq!(table(mesh), before, "{line}");
}

#[test]
fn a_refused_order_gives_its_reason_and_changes_nothing() {
    const LARGE_VALUES: usize = 3_000;
    let mesh = start(small_memory_plan());
    order(&mesh, 0, ADD);
    until_state(&mesh, 0, "settled");
    assert_refused(&mesh, "GROUP ADD other PREFIX app:jobs:", "overlaps");
    assert_refused(&mesh, "GROUP ADD other PREFIX free: PREFIX a", "overlaps");
    assert_refused(&mesh, "GROUP ADD app PREFIX free: KEY app:one", "overlaps");
    assert_refused(&mesh, "GROUP ADD other PREFIX ", "must not be empty");
    assert_refused(&mesh, "GROUP ADD other PREFIX {tag}", "hash tag");
    assert_refused(&mesh, "GROUP ADD other free:", "syntax error");
    assert_refused(&mesh, "CONFIGURE databases.pin_zero true", "cannot be pinned");

    let mut client = connect(&mesh, 0);
    write_large_values(&mut client, "large:", 0..LARGE_VALUES);
    assert_refused(&mesh, "GROUP ADD other PREFIX large:", "cannot fit on any drone");
    expect(&mut client, &[("DBSIZE", &LARGE_VALUES.to_string()), ("FLUSHALL", "OK")]);

    (1..MAX_GROUPS).for_each(|it| order(&mesh, 0, &format!("GROUP ADD group-{it} PREFIX many:{it}:")));
    assert_eq!(table(&mesh).len(), MAX_GROUPS);
    assert_refused(&mesh, "GROUP ADD other PREFIX free:", "groups at most");
}
