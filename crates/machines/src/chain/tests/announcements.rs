//! Messages, notifications and invalidations wait for their writes.

use std::sync::atomic::AtomicBool;

use keyval_engine::commands::Audience;
use keyval_messages::config::ConfigChange;
use keyval_messages::pubsub::Announcement;
use keyval_types::KeyspaceEvents;

use super::*;

#[derive(Debug)]
struct Nobody;

impl Audience for Nobody {
    fn receivers(&self, _: bool, _: &[u8]) -> usize {
        0
    }
}

/// A chain of two, with notifications and tracking on.
fn listening_world() -> World {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let dictionary = Arc::make_mut(&mut world.dictionary);
    dictionary.config = dictionary.config.with(&[ConfigChange::KeyspaceEvents(KeyspaceEvents::parse(b"KA").unwrap())]);
    world.adopt_all();
    for node in world.nodes.values_mut() {
        node.store.set_listeners(Arc::new(Nobody), Arc::new(AtomicBool::new(true)));
    }
    world
}

fn take_announced(world: &mut World) -> Vec<String> {
    let show = |announcement| match announcement {
        Announcement::Published(publication) => publication.message.escape_ascii().to_string(),
        Announcement::Changed { keys, .. } => format!("changed {}", keys.len()),
        Announcement::Flushed => "flushed".into(),
        Announcement::Command(_) => unreachable!("a head announces no commands"),
    };
    std::mem::take(&mut world.announced).into_iter().map(show).collect()
}

#[test]
fn only_the_head_announces_and_only_once_the_write_is_on_all_replicas() {
    let mut world = listening_world();
    world.ask(A, "SET k v PX 10");
    let publish = world.ask(A, "EVAL return(redis.call('PUBLISH','c','behind')) 0");
    assert!(take_announced(&mut world).is_empty() && world.outcome(publish).is_none());
    world.deliver();
    assert_eq!(take_announced(&mut world), ["changed 1", "set", "expire", "behind"]);
    world.advance(20);
    world.deliver();
    assert_eq!(take_announced(&mut world), ["changed 1", "expired"]);
}

#[test]
fn a_head_that_is_dropped_announces_only_that_caches_may_be_stale() {
    let mut world = listening_world();
    world.break_link(A, B);
    world.ask(A, "SET k lost");
    world.serving(&[B]);
    world.adopt_all();
    world.deliver();
    assert_eq!(take_announced(&mut world), ["flushed"]);
}
