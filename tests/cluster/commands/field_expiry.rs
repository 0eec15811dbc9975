//! The expiry of hash fields on a mesh: what it replicates, and that the head deletes expired fields by itself.

use std::time::Duration;

use crate::client::Reply;
use crate::commands::cross_range::loads::write_all;
use crate::mesh::{Mesh, Plan, until};

const PATIENCE: Duration = Duration::from_secs(60);
const EXPIRY_MS: i64 = 4_102_444_800_000;

#[test]
fn a_change_of_expiry_is_replicated_without_the_value_and_survives_the_head() {
    const ROUNDS: i64 = 20;
    let mesh = Mesh::of(Plan::of(3, 2).with_fixed_heads().with("KEYVAL__FAILURE_TIMEOUT", "2s"));
    mesh.until_settled(0, PATIENCE);
    let [head, tail] = mesh.holders(0, "h")[..] else { panic!("there are two copies") };
    let client = &mut mesh.client(tail);
    assert_eq!(client.ask(&["HSET", "h", "long", &"v".repeat(500_000)]).expect("a reply"), Reply::Integer(1));
    for round in 1..=ROUNDS {
        let expire = format!("HPEXPIREAT h {} FIELDS 1 long", EXPIRY_MS + round);
        write_all(client, ["HPERSIST h FIELDS 1 long", "MULTI", "HLEN h", &expire, "EXEC"].map(String::from));
    }
    let count = |node, field| mesh.info(node, "replication", field) as i64;
    until("the commands were replicated", PATIENCE, || count(head, "chain_commands_sent") >= 2 * ROUNDS - 1);
    assert_eq!(count(tail, "chain_commands_refused"), 0);

    mesh.kill(head);
    let expected = Reply::Array(vec![Reply::Integer(EXPIRY_MS + ROUNDS)]);
    until("the tail serves the last expiry", PATIENCE, || {
        mesh.ask(tail, &["HPEXPIRETIME", "h", "FIELDS", "1", "long"]).is_ok_and(|reply| reply == expected)
    });
    assert_eq!(mesh.ask(tail, &["HSTRLEN", "h", "long"]).expect("a reply"), Reply::Integer(500_000));
}

#[test]
fn packed_hashes_expire_with_their_last_field_although_nobody_reads_them() {
    let mesh = Mesh::of(Plan::of(2, 2));
    let client = &mut mesh.client(0);
    write_all(client, (0..3_000).map(|n| format!("HSETEX h{n} PX {} FIELDS 2 a 1 b 2", 300 + n % 500)));
    write_all(client, ["HSETEX kept PX 300 FIELDS 1 a 1", "HSET kept b 2"].map(String::from));
    assert_eq!(client.ask(&["OBJECT", "ENCODING", "kept"]).expect("a reply").text().as_deref(), Some("listpackex"));
    until("one key is left", PATIENCE, || mesh.ask(1, &["DBSIZE"]).expect("a reply") == Reply::Integer(1));
    assert_eq!(client.ask(&["HLEN", "kept"]).expect("a reply"), Reply::Integer(1));
}
