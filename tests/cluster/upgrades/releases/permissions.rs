//! The users that the tools of 0.3.0 needed still serve once a mesh has a search index.

use std::process::Command;

use super::data::{connect, plan, run, start};
use crate::mesh::binary;

const EXPORTER: &str = "+mesh|status +mesh|map +mesh|follow +mesh|stamps +mesh|pause +mesh|resume +function|dump";

#[track_caller]
fn assert_warns(arguments: &[&str], warning: &str) {
    let output = Command::new(binary()).args(arguments).output().expect("it starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.matches(warning).count() == 1, "{arguments:?}: {errors}");
}

#[test]
fn a_user_without_permissions_for_search_indexes_gets_a_warning_and_all_keys() {
    let source = start(plan(1).with_spread("auto"));
    let target = start(plan(1).with_spread("auto"));
    let from = source.nodes[0].client.as_str();
    let to = format!("redis://{}", target.nodes[0].client);
    let path = |name: &str| source.folder().join(name).to_str().expect("text").to_owned();
    let client = &mut connect(&source);
    run(client, "HSET book:1 title Emma;FT.CREATE books PREFIX 1 book: SCHEMA title TEXT");
    run(client, &format!("ACL SETUSER old on >secret ~* {EXPORTER}"));
    let login = ["--at", from, "--user", "old", "--password", "secret"];

    assert_warns(&[&["ctl", "export", &path("keys.jsonl")], &login[..]].concat(), "+mesh|indexes");
    assert!(std::fs::read_to_string(path("keys.jsonl")).expect("the export").contains("Emma"));
    assert_warns(&[&["ctl", "backup", &path("backup")], &login[..]].concat(), "+mesh|indexes");

    run(client, "ACL SETUSER old +@read +info +select +mesh|nodes");
    let target_client = &mut connect(&target);
    run(target_client, "FT.CREATE own PREFIX 1 own: SCHEMA title TEXT");
    for mode in ["--cut-over", "--verify"] {
        assert_warns(&[&["mirror", mode, "--to", &to], &login[..]].concat(), "warning: the search indexes");
    }
    // The mirror knows nothing of the source's indexes, and so drops none in the target.
    run(target_client, "FT.INFO own;FT.DROPINDEX own;FLUSHALL");

    run(target_client, "ACL SETUSER old on >secret ~* +@all -@search -mesh|indexes");
    let as_old = ["mirror", "--cut-over", "--at", from, "--to", &to, "--to-user", "old", "--to-password", "secret"];
    assert_warns(&as_old, "warning: the search indexes");
    assert_eq!(target.ask(0, &["HGET", "book:1", "title"]).expect("a reply").text().as_deref(), Some("Emma"));
}
