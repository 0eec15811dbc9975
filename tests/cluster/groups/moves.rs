//! Clients notice nothing while keys move into a group or the pinned range, and out again.

use super::traffic::{KEYS_LEFT, during_traffic};
use super::{
    ADD, LIST_INTERVAL, PATIENCE, REMOVE, assert_kept, assert_replicas_agree, fill_kept, list, order, start_move,
    three_nodes, until_state,
};
use crate::client::Client;
use crate::cross_range::{connect, expect, pipeline};
use crate::events::ask_json;
use crate::mesh::{Mesh, until, until_every};
use crate::pinned::{ask, show};

const KEPT: usize = 3_000;
const CHANNELS: &str = "__keyspace@0__:app:kept:*";

/// The number of ranges that hold a sample of the kept keys.
fn ranges_in_use(mesh: &Mesh) -> usize {
    let range =
        |it| ask_json(mesh, 0, &["MESH", "LOCATE", &format!("app:kept:{it}")])["range"].as_u64().expect("a range");
    (0..20).map(range).collect::<std::collections::BTreeSet<_>>().len()
}

fn subscribe_to_kept_keys(mesh: &Mesh) -> Client {
    expect(&mut connect(mesh, 0), &[("CONFIG SET notify-keyspace-events KA", "OK")]);
    until("all nodes send notifications", PATIENCE, || {
        (0..3).all(|node| ask(&mut connect(mesh, node), "CONFIG GET notify-keyspace-events").contains('K'))
    });
    let mut subscriber = connect(mesh, 1);
    assert_eq!(ask(&mut subscriber, &format!("PSUBSCRIBE {CHANNELS}")), format!("[psubscribe {CHANNELS} 1]"));
    subscriber
}

/// Asserts that the moves have changed no key, and that the subscriber's first message is that of a write after them.
fn assert_unchanged(mesh: &Mesh, mut subscriber: Client) {
    assert_kept(mesh, 2, KEPT);
    expect(&mut connect(mesh, 1), &[("DBSIZE", &(KEPT + KEYS_LEFT).to_string()), ("PERSIST app:kept:0", "1")]);
    let message = show(subscriber.reply().expect("a notification"));
    assert_eq!(message, format!("[pmessage {CHANNELS} __keyspace@0__:app:kept:0 persist]"));
    assert_replicas_agree(mesh);
}

#[test]
fn a_group_is_added_reversed_half_way_and_removed_unnoticed() {
    let mesh = three_nodes();
    fill_kept(&mesh, KEPT);
    let subscriber = subscribe_to_kept_keys(&mesh);
    during_traffic(&mesh, KEPT, |progress| {
        start_move(&mesh, 0, "joining");
        order(&mesh, 0, REMOVE);
        until_state(&mesh, 0, "gone");

        order(&mesh, 0, ADD);
        until_state(&mesh, 0, "settled");
        assert_eq!(ranges_in_use(&mesh), 1);
        progress.wait_for_all();

        start_move(&mesh, 0, "leaving");
        order(&mesh, 0, ADD);
        until_state(&mesh, 0, "settled");

        order(&mesh, 0, REMOVE);
        until_state(&mesh, 0, "gone");
        assert!(ranges_in_use(&mesh) > 1);
    });
    assert_unchanged(&mesh, subscriber);
}

fn set_pin(mesh: &Mesh, value: bool) {
    order(mesh, 0, &format!("CONFIGURE databases.pin_zero {value}"));
    until_every(LIST_INTERVAL, "database 0 has moved", PATIENCE, || {
        pipeline(&mut connect(mesh, 0), "CONFIG GET databases.pin_zero") == format!("[databases.pin_zero {value}]")
            && list(mesh, 0).is_some_and(|groups| groups.is_empty())
    });
}

#[test]
fn database_0_is_pinned_and_unpinned_with_its_keys_unnoticed() {
    let mesh = three_nodes();
    fill_kept(&mesh, KEPT);
    expect(&mut connect(&mesh, 0), &[("SET {tag}key 1", "OK")]);
    let subscriber = subscribe_to_kept_keys(&mesh);
    during_traffic(&mesh, KEPT, |progress| {
        set_pin(&mesh, true);
        assert_eq!(ranges_in_use(&mesh), 1);
        expect(&mut connect(&mesh, 1), &[("INCR {tag}key", "2")]);
        progress.wait_for_all();
        set_pin(&mesh, false);
        assert!(ranges_in_use(&mesh) > 1);
    });
    expect(&mut connect(&mesh, 2), &[("GETDEL {tag}key", "2")]);
    assert_unchanged(&mesh, subscriber);
}
