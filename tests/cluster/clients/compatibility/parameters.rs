//! The effects of Valkey's parameters for streams and ACLs, and of `RESET`, on real nodes.

use std::time::Duration;

use crate::mesh::until;
use crate::placement::pinned::{ask, connect, expect, plan, start};

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn every_head_trims_streams_by_the_configured_nodes() {
    let mesh = start(plan(2, 2).spread());
    let [mut client, mut other] = [0, 1].map(|node| connect(&mesh.nodes[node].client, 0));
    expect(&mut client, &[("CONFIG SET stream-node-max-entries 2", "OK")]);
    until("the parameter", PATIENCE, || ask(&mut other, "CONFIG GET stream-node-max-entries").ends_with(" 2]"));
    for key in ["a", "b", "c", "d"] {
        for id in 1..=5 {
            assert_eq!(ask(&mut client, &format!("XADD {key} {id} f v")), format!("{id}-0"));
        }
        assert_eq!(ask(&mut client, &format!("XTRIM {key} MAXLEN ~ 0 LIMIT 1")), "0");
        assert_eq!(ask(&mut client, &format!("XTRIM {key} MAXLEN ~ 0 LIMIT 3")), "2");
    }
}

#[test]
fn the_acl_parameters_take_effect() {
    let mesh = start(plan(1, 1));
    let mut client = connect(&mesh.nodes[0].client, 0);
    expect(
        &mut client,
        &[
            ("ACL SETUSER old +publish", "OK"),
            ("CONFIG SET acl-pubsub-default allchannels acllog-max-len 1", "OK"),
            ("ACL SETUSER new +publish", "OK"),
            ("ACL DRYRUN new PUBLISH c m", "OK"),
            ("ACL DRYRUN old PUBLISH c m", "User old has no permissions to access the 'c' channel"),
        ],
    );
    for user in ["old", "new"] {
        assert!(ask(&mut client, &format!("AUTH {user} wrong")).starts_with("-WRONGPASS"));
    }
    assert_eq!(ask(&mut client, "ACL LOG").matches("entry-id").count(), 1);
}

#[test]
fn the_reply_to_reset_can_be_skipped() {
    let mesh = start(plan(1, 1));
    let mut client = connect(&mesh.nodes[0].client, 0);
    client.raw(b"CLIENT REPLY SKIP\r\nRESET\r\n").expect("a connection");
    expect(&mut client, &[("PING", "PONG")]);
}
