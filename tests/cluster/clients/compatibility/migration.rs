//! What `keyval migrate` copies beside the keys, and what it reports.

use keyval_messages::client::Reply;
use serde_json::json;

use crate::copying::migrate::sources::{self, until_reply_has};
use crate::copying::migrate::tool::Tool;
use crate::copying::rdb::data::{repeat, run};
use crate::copying::rdb::server::Program;
use crate::copying::rdb::{connect, start_mesh};

#[test]
fn users_and_keyspace_events_are_copied_and_the_check_names_its_limits() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &["--notify-keyspace-events", "Ex"]));
    let at = &mesh.nodes[0].client;
    run(&mut server.client(), "ACL SETUSER shop on >secret ~shop:* +@read\nACL SETUSER taken on >theirs +@all");
    run(&mut server.client(), "ACL SETUSER default -dbsize");
    run(&mut connect(at), "ACL SETUSER taken on >ours +@all");

    let report = Tool::start(&server.address, at, &["--check"]).succeeds().last();
    assert_eq!((&report["users"], &report["notify_keyspace_events"]), (&json!(["shop", "taken"]), &json!("xE")));
    assert!(["options", "scripts"].iter().all(|what| report["not_checked"].to_string().contains(what)), "{report}");

    let stderr = Tool::start(&server.address, at, &["--scan"]).succeeds().stderr();
    assert!(stderr.contains("`taken` was not copied") && stderr.contains("`default` are not copied"), "{stderr}");
    let client = &mut connect(at);
    let events = client.call(&["CONFIG", "GET", "notify-keyspace-events"]).unwrap();
    assert_eq!(events, Reply::Array(vec![Reply::Bulk("notify-keyspace-events".into()), Reply::Bulk("xE".into())]));
    run(client, "DBSIZE\nAUTH taken ours\nAUTH shop secret\nGET shop:1");
    assert!(client.call(&["GET", "other"]).unwrap_err().to_string().contains("NOPERM"));
}

#[test]
fn an_overflow_of_the_replica_output_buffer_is_named_after_one_synchronization() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &["--rdb-key-save-delay", "100000"]));
    let client = &mut server.client();
    run(client, &format!("CONFIG SET repl-backlog-size 16kb\nMSET {}", repeat("key-# value", 1_000)));
    client.call(&["CONFIG", "SET", "client-output-buffer-limit", "replica 256kb 0 0"]).unwrap();
    let tool = Tool::start(&server.address, &mesh.nodes[0].client, &[]);
    until_reply_has(&server, &["INFO", "persistence"], "rdb_bgsave_in_progress:1");
    run(client, &format!("SET large {}\n", "x".repeat(100_000)).repeat(10));
    tool.fails_with(
        "output buffer for replicas overflowed; raise client-output-buffer-limit (now `replica 262144 0 0`)",
    );
    assert!(client.text(&["INFO", "stats"]).unwrap().contains("sync_full:1\r"));
}
