//! JSON documents through a move, a failover, a restart of the whole mesh, a backup and both export forms.

use super::large::{restart_all, run};
use super::sample::{call, flatten};
use super::{TIMEOUT, connect, plan, start};
use crate::client::Reply;
use crate::mesh::{Mesh, until};

const SMALL: &str = r#"{"z":0.1,"a":[null,"é"]}"#;

/// A document with a paged array, a large object and a long string. Its members are not in the order of their names.
fn large(items: usize) -> String {
    let items: Vec<String> = (0..items).map(|number| number.to_string()).collect();
    let members: Vec<String> = (0..2_000).rev().map(|number| format!(r#""m{number}":{number}"#)).collect();
    format!(r#"{{"text":"{}","members":{{{}}},"items":[{}]}}"#, "x".repeat(20_000), members.join(","), items.join(","))
}

#[track_caller]
fn assert_served(mesh: &Mesh, node: usize, items: usize) {
    let found = flatten(call(&mut connect(mesh, node), "JSON.MGET small large ."));
    assert!(found == [SMALL.to_owned(), large(items)], "the documents differ");
}

#[test]
fn documents_survive_a_move_a_failover_a_restart_a_backup_and_an_export() {
    let mut mesh =
        start(plan(2).spread().with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__ARCHIVE__MODE", "behind"), 2);
    let mut items = 20_000;
    call(&mut connect(&mesh, 0), &format!("JSON.MSET small $ {SMALL} large $ {}", large(items)));

    let leaver = mesh.holders(0, "large")[0];
    let nodes = [1 - leaver, mesh.add(1 - leaver), mesh.add(1 - leaver)];
    let client = &mut connect(&mesh, nodes[0]);
    until("the new nodes are up", TIMEOUT, || mesh.ctl(nodes[0], &["status"]).is_some_and(|it| it["nodes"]["up"] == 4));
    let drain = mesh.ctl(nodes[0], &["drain", &mesh.nodes[leaver].name]).expect("a reply");
    assert!(drain["error"].is_null(), "{drain}");
    until("the drained node has left", TIMEOUT, || {
        call(client, &format!("JSON.ARRAPPEND large $.items {items}"));
        items += 1;
        mesh.is_gone(leaver)
    });
    mesh.until_well(nodes[0], 3, TIMEOUT);
    assert_served(&mesh, nodes[0], items);

    let head = mesh.holders(nodes[0], "large")[0];
    let survivor = *nodes.iter().find(|node| **node != head).expect("there are three");
    mesh.kill(head);
    until("both keys are served", TIMEOUT, || {
        matches!(mesh.ask(survivor, &["EXISTS", "small", "large"]), Ok(Reply::Integer(2)))
    });
    assert_served(&mesh, survivor, items);
    mesh.restart(head);
    mesh.until_well(survivor, 3, TIMEOUT);

    restart_all(&mut mesh, &nodes);
    assert_served(&mesh, survivor, items);

    let files: [(&[&str], &[&str], &str); 3] = [
        (&["ctl", "backup"], &["restore"], "backup"),
        (&["ctl", "export"], &["ctl", "import"], "export.jsonl"),
        (&["ctl", "export", "--cbor"], &["ctl", "import", "--cbor"], "export.cbor"),
    ];
    for (write, load, name) in files {
        run(&mesh, survivor, write, &mesh.folder().join(name));
        call(&mut connect(&mesh, survivor), "FLUSHALL");
        run(&mesh, survivor, load, &mesh.folder().join(name));
        assert_served(&mesh, survivor, items);
    }
}

#[test]
fn a_script_gets_the_shape_of_its_own_protocol() {
    let mesh = start(plan(1), 1);
    let client = &mut connect(&mesh, 0);
    call(client, "JSON.SET k $ 1");
    for (protocol, expected) in [(2, Reply::Bulk("[2]".into())), (3, Reply::Array(vec![Reply::Integer(3)]))] {
        let script = format!("redis.setresp({protocol}) return redis.call('JSON.NUMINCRBY', KEYS[1], '$', 1)");
        assert_eq!(client.ask(&["EVAL", &script, "1", "k"]).expect("a reply"), expected);
    }
}

#[test]
fn setting_documents_in_several_ranges_replies_null_if_a_value_finds_no_place() {
    let mesh = start(plan(1), 1);
    let client = &mut connect(&mesh, 0);
    call(client, "JSON.MSET a $ {} b $ {}");
    assert_eq!(client.ask(&["JSON.MSET", "a", "$.n", "1", "b", "$.no.n", "1"]).expect("a reply"), Reply::Null);
    assert_eq!(flatten(call(client, "JSON.MGET a b .")), [r#"{"n":1}"#, "{}"]);
}

#[test]
fn the_deepest_expanded_reply_travels_between_nodes() {
    let mesh = start(plan(1), 2);
    let document = format!("{}7{}", r#"{"a":"#.repeat(11), "}".repeat(11));
    for node in 0..2 {
        let client = &mut connect(&mesh, node);
        call(client, &format!("JSON.SET k $ {document}"));
        call(client, "MULTI");
        call(client, "JSON.GET k . FORMAT EXPAND");
        assert_eq!(flatten(call(client, "EXEC")), [document.as_str()]);
    }
}
