//! In a packed mesh, the head of its one shard runs what takes a coordinator in a spread one.

use super::loads::counter;
use super::*;
use crate::mesh::until;

/// A script that reads the name of its second key from its first.
const INDIRECT: &str = r#"EVAL "return redis.call('incr', redis.call('get', KEYS[1]))" 1 pointer"#;

#[test]
fn no_command_transaction_or_script_of_a_packed_mesh_uses_a_coordinator() {
    let mesh = pinned::start(plan(3, 2).with_spread("auto"));
    let coordinated = || counter(&mesh, "keyval_cross_range_transactions_total");
    // The range of a database is created on its first use, and then joins the shard.
    let first = &mut connect(&mesh, 0);
    expect(first, &[("SELECT 1;SET x 1;DEL x;SELECT 0", "OK OK 1 OK")]);
    for node in 0..3 {
        let client = &mut connect(&mesh, node);
        until("database 1 is in the shard", PATIENCE, || {
            let before = coordinated();
            pipeline(client, "MOVE absent 1");
            coordinated() == before
        });
    }
    let before = coordinated();
    // One of the nodes is the head, one the tail, and one has no replica.
    for node in 0..3 {
        let client = &mut connect(&mesh, node);
        expect(
            client,
            &[
                ("MSET a 1 b 2 c 3;MGET a b c d;RENAME a d;DEL a b c;GET d", "OK [1 2 3 nil] OK 2 1"),
                ("MULTI;INCR a;SADD s x;SUNIONSTORE t s u;DBSIZE;EXEC", "[1 1 1 4]"),
                ("WATCH a b;MULTI;INCR a;INCR b;EXEC", "OK [2 1]"),
                ("WATCH a b;SET b 5;MULTI;INCR a;EXEC", "OK OK nil"),
                (&format!("SET pointer b;{INDIRECT};{INDIRECT};GET b"), "OK 6 7 7"),
                ("MOVE a 1;MULTI;SELECT 1;COPY a e DB 0;DEL a;SELECT 0;GET e;EXEC", "1 [OK 1 1 OK 2]"),
                ("RPUSH low job;BRPOP high low 5;MULTI;FLUSHDB;EXEC", "1 [low job] [OK]"),
            ],
        );
        // The same as arrays, which take the direct and forwarded routes.
        for (command, reply) in [("MSET a 1 b 2", "OK"), ("MGET b a", "[2 1]"), ("DEL a b c", "2")] {
            let arguments: Vec<&str> = command.split(' ').collect();
            assert_eq!(show(&[client.ask(&arguments).expect("a reply")]), reply);
        }
    }
    assert_eq!(coordinated(), before);

    let mut cluster = Client::connect(&mesh.nodes[0].cluster, PATIENCE).expect("the node runs");
    assert_eq!(show(&[cluster.ask(&["MSET", "a", "1", "b", "2"]).expect("a reply")]), "CROSSSLOT");
}

/// The head runs these commands directly, and the other nodes plan them.
#[test]
fn every_node_of_a_packed_mesh_gives_the_same_count_and_the_same_pages_of_a_scan() {
    let mesh = pinned::start(plan(3, 2).with_spread("never"));
    let mut clients = [0, 1, 2].map(|node| connect(&mesh, node));
    let mut ask_all = |arguments: &[&str]| {
        let [first, second, third] = clients.each_mut().map(|client| client.ask(arguments).expect("a reply"));
        assert_eq!([&second, &third], [&first; 2], "{arguments:?}");
        first
    };
    for (database, keys) in [("0", 300), ("1", 50)] {
        ask_all(&["SELECT", database]);
        (0..keys).for_each(|key| drop(ask_all(&["SET", &key.to_string(), "v"])));
        assert_eq!(ask_all(&["DBSIZE"]), Reply::Integer(keys));
        let mut cursor = String::from("0");
        let mut found = 0;
        while found == 0 || cursor != "0" {
            let Reply::Array(page) = ask_all(&["SCAN", &cursor]) else { panic!("no page") };
            let [Reply::Bulk(next), Reply::Array(listed)] = &page[..] else { panic!("{page:?}") };
            assert!(found > 0 || !listed.is_empty());
            cursor.clone_from(next);
            found += listed.len() as i64;
        }
        assert_eq!(found, keys);
    }
}
