//! Tests that pub/sub messages, notifications and invalidations are sent only once their writes are replicated.

use std::sync::atomic::AtomicBool;

use keyval_engine::commands::Audience;
use keyval_messages::config::ConfigChange;
use keyval_messages::pubsub::Announcement;
use keyval_types::KeyspaceEvents;

use super::*;

#[derive(Debug)]
pub(super) struct Nobody;

impl Audience for Nobody {
    fn receivers(&self, _: bool, _: &[u8]) -> usize {
        0
    }
}

/// A chain of two replicas, with keyspace notifications and client tracking on.
fn listening_mesh() -> TestMesh {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let dictionary = Arc::make_mut(&mut mesh.dictionary);
    dictionary.config = dictionary.config.with(&[ConfigChange::KeyspaceEvents(KeyspaceEvents::parse(b"KA").unwrap())]);
    mesh.adopt_all();
    for node in mesh.nodes.values_mut() {
        node.store.set_listeners(Arc::new(Nobody), Arc::new(AtomicBool::new(true)));
    }
    mesh
}

fn take_announced(mesh: &mut TestMesh) -> Vec<String> {
    let show = |announcement| match announcement {
        Announcement::Published(publication) => publication.message.escape_ascii().to_string(),
        Announcement::Changed { keys, .. } => format!("changed {}", keys.len()),
        Announcement::Flushed => "flushed".into(),
        Announcement::Command(_) => unreachable!("a head announces no commands"),
    };
    std::mem::take(&mut mesh.announced).into_iter().map(show).collect()
}

#[test]
fn only_the_head_announces_and_only_once_the_write_is_on_all_replicas() {
    let mut mesh = listening_mesh();
    mesh.submit(A, "SET k v PX 10");
    let publish = mesh.submit(A, "EVAL return(redis.call('PUBLISH','c','behind')) 0");
    assert!(take_announced(&mut mesh).is_empty() && mesh.outcome(publish).is_none());
    mesh.deliver();
    assert_eq!(take_announced(&mut mesh), ["changed 1", "set", "expire", "behind"]);
    mesh.advance(20);
    mesh.deliver();
    assert_eq!(take_announced(&mut mesh), ["changed 1", "expired"]);
}

#[test]
fn a_head_that_is_dropped_announces_only_that_caches_may_be_stale() {
    let mut mesh = listening_mesh();
    mesh.break_link(A, B);
    mesh.submit(A, "SET k lost");
    mesh.serving(&[B]);
    mesh.adopt_all();
    mesh.deliver();
    assert_eq!(take_announced(&mut mesh), ["flushed"]);
}
