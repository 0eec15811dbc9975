//! Status reports no loss that has not happened.

use std::time::Duration;

use super::{TIMEOUT, cut, has_incident, heal, view};
use crate::client::{Client, Reply};
use crate::failover::repair::fill;
use crate::mesh::{Mesh, Plan, until};

const KEYS: usize = 200;

/// Cuts off the head of a filled mesh, and sends it a command that it applies alone. Returns the
/// head and the tail once the tail has taken over.
fn write_to_cut_off_head(plan: Plan, command: &[&str]) -> (Mesh, usize, usize, Client) {
    let mesh = Mesh::of(plan.with_spread("never").with_fixed_heads().with_faults(1));
    mesh.until_settled(0, TIMEOUT);
    fill(&mesh, 0, KEYS, |number| format!("key:{number}"), "value");
    let [head, tail] = mesh.holders(0, "key:0")[..] else { panic!("the key has two replicas") };
    let mut client = Client::connect(&mesh.nodes[head].client, TIMEOUT).unwrap();
    for other in mesh.others(head) {
        cut(&mesh, head, other);
        cut(&mesh, other, head);
    }
    client.send(command).unwrap();
    until("the head is replaced", TIMEOUT, || mesh.holders(tail, "key:0") == [tail]);
    (mesh, head, tail, client)
}

#[test]
fn a_flush_that_is_rewound_is_no_incident() {
    let (mesh, head, tail, mut client) = write_to_cut_off_head(Plan::of(3, 2), &["FLUSHALL"]);
    assert!(matches!(client.reply().unwrap(), Reply::Error(_)));
    heal(&mesh);
    mesh.until_well(tail, 3, TIMEOUT);
    assert_eq!(mesh.ask(head, &["DBSIZE"]).unwrap(), Reply::Integer(KEYS as i64));

    // The report of a later flush shows that the first one's is not on its way.
    let mut later = Client::connect(&mesh.nodes[head].client, Duration::from_secs(10)).unwrap();
    for command in [&["SELECT", "1"][..], &["SET", "key", "value"], &["FLUSHDB"]] {
        assert_eq!(later.ask(command).unwrap(), Reply::Simple("OK".into()));
    }
    until("the later flush is reported", TIMEOUT, || {
        has_incident(&view(&mesh, tail, "INCIDENTS"), &["left database 1"])
    });
    assert!(!has_incident(&view(&mesh, tail, "INCIDENTS"), &["left database 0"]));
}

#[test]
#[ignore = "slow: make test-long"]
fn a_recovery_from_a_newer_copy_of_a_former_head_is_no_loss() {
    let plan = Plan::of(3, 2).with("KEYVAL__ARCHIVE__MODE", "through");
    let (mut mesh, _, tail, _client) = write_to_cut_off_head(plan, &["SET", "key:0", "unconfirmed"]);
    mesh.kill(tail);
    heal(&mesh);
    mesh.restart(tail);
    until("all keys are served", TIMEOUT, || {
        mesh.ask(tail, &["DBSIZE"]).is_ok_and(|it| it == Reply::Integer(KEYS as i64))
    });
    let incidents = view(&mesh, tail, "INCIDENTS");
    assert!(has_incident(&incidents, &["loaded from the archive"]), "{incidents}");
    assert!(!has_incident(&incidents, &["later writes are lost"]), "{incidents}");
}
