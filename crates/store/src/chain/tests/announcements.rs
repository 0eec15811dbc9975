//! Tests that pub/sub messages, notifications and invalidations are sent only once their writes are replicated.

use std::sync::atomic::AtomicBool;

use keyval_engine::commands::Audience;
use keyval_messages::config::ConfigChange;
use keyval_messages::pubsub::{Addressee, Announcement, Publication, WritePosition};
use keyval_types::KeyspaceEvents;

use super::*;

#[derive(Debug)]
pub(super) struct Nobody;

impl Audience for Nobody {
    fn addressees(&self, _: WritePosition, _: &[Publication]) -> Vec<Addressee> {
        Vec::new()
    }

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

fn show(announcement: Announcement) -> Vec<String> {
    let text = |publication: Publication| publication.message.escape_ascii().to_string();
    match announcement {
        Announcement::Published(publication) => vec![text(publication)],
        Announcement::Written(_, messages) => messages.into_iter().map(text).collect(),
        Announcement::Repeated(_, repeated) => show(*repeated).into_iter().map(|it| format!("again {it}")).collect(),
        Announcement::Forgotten(_) => vec!["forgotten".into()],
        Announcement::Changed { keys, .. } => vec![format!("changed {}", keys.len())],
        Announcement::Flushed => vec!["flushed".into()],
        Announcement::Command(_) => unreachable!("a head announces no commands"),
    }
}

pub(super) fn take_announced(mesh: &mut TestMesh) -> Vec<String> {
    std::mem::take(&mut mesh.announced).into_iter().flat_map(show).collect()
}

/// Subscribers on a node that has confirmed the writes up to the first.
#[derive(Debug)]
struct Behind {
    is_kept: bool,
}

impl Audience for Behind {
    fn addressees(&self, _: WritePosition, messages: &[Publication]) -> Vec<Addressee> {
        let node = (NodeId(99), Incarnation(1));
        vec![Addressee { node, confirmed: Sequence(1), messages: self.is_kept.then(|| messages.to_vec()) }]
    }

    fn receivers(&self, _: bool, _: &[u8]) -> usize {
        1
    }
}

#[test]
fn the_next_head_repeats_the_unconfirmed_messages_or_says_that_they_were_not_kept() {
    for (is_kept, expected) in [(true, &["again del", "again alone"][..]), (false, &["again forgotten"])] {
        let mut mesh = listening_mesh();
        for node in mesh.nodes.values_mut() {
            node.store.set_listeners(Arc::new(Behind { is_kept }), Arc::default());
        }
        mesh.submit(A, "SET k v");
        mesh.submit(A, "DEL k");
        mesh.submit(A, "EVAL redis.call('PUBLISH','c','alone') 0");
        mesh.deliver();
        assert_eq!(take_announced(&mut mesh), ["set", "del", "alone"]);
        mesh.serving(&[B]);
        mesh.adopt_all();
        mesh.advance(2_000);
        mesh.lease_all();
        mesh.deliver();
        assert_eq!(take_announced(&mut mesh), expected);
    }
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
