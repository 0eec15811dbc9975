//! redis-py's client-side cache, through a failover.
//!
//! For each line of input, the reader prints the values of its keys, and how many of them its cache has answered.

use super::process::{Process, Program};
use super::{PATIENCE, url};
use crate::client::Reply;
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned::ask;

const KEYS: usize = 20;

fn read(reader: &mut Process) -> String {
    let lines = reader.output().len();
    reader.send_line("");
    until("the reader answers", PATIENCE, || reader.output().len() > lines || reader.exit_status().is_some());
    reader.output().pop().expect("the reader runs")
}

#[test]
fn redis_py_caches_with_extended_compatibility_and_its_cache_is_fresh_after_a_failover() {
    let Some(program) = Program::find("python/client_cache.py") else { return };
    let mesh = Mesh::of(Plan::of(3, 2).with_fixed_heads());
    mesh.until_settled(0, PATIENCE);
    let holders = mesh.holders(0, "key:0");
    let node = (0..3).find(|node| !holders.contains(node)).unwrap_or(holders[1]);
    let server_name = |node| mesh.ask(node, &["HELLO"]).expect("a reply").field("server").and_then(|name| name.text());
    assert_eq!(server_name(node).as_deref(), Some("keyval"));
    assert_eq!(ask(&mut mesh.client(holders[0]), "CONFIG SET extended-redis-compatibility yes"), "OK");
    assert_eq!(server_name(node).as_deref(), Some("redis"));
    assert!(mesh.ask(node, &["HELLO"]).expect("a reply").field("commander").is_some_and(|it| it != Reply::Null));

    let environment = [("REDIS_URL", &url(&mesh.nodes[node].client, 0)[..])];
    let mut reader = program.start(&[&KEYS.to_string()], &environment, mesh.folder());
    for round in 0..6 {
        // The head dies with the last writes, whose invalidations it may not have sent.
        let pairs: String = (0..KEYS).map(|number| format!(" key:{number} {round}")).collect();
        until("the keys are written", PATIENCE, || ask(&mut mesh.client(node), &format!("MSET{pairs}")) == "OK");
        if round == 2 {
            mesh.kill(holders[0]);
            until("there is a new head", PATIENCE, || mesh.holders(node, "key:0").first() == Some(&holders[1]));
        }
        let fresh = vec![round.to_string(); KEYS].join(" ");
        until("the cache has the new values", PATIENCE, || read(&mut reader) == format!("{fresh}: {KEYS} cached"));
    }
    reader.finish();
}
