//! Clients notice nothing while keys move into a group or the pinned range, and out again.

use super::traffic::{KEYS_LEFT, during_traffic};
use super::{
    ADD, LIST_INTERVAL, PATIENCE, REMOVE, assert_kept, assert_replicas_agree, fill_kept, list, order, start_move,
    three_nodes, until_state,
};
use crate::client::Client;
use crate::commands::cross_range::loads::{counter, fill, write_all};
use crate::commands::cross_range::{connect, expect, pipeline, plan};
use crate::mesh::{Mesh, until, until_every};
use crate::observing::events::ask_json;
use crate::placement::pinned::{self, ask, show};
use crate::placement::shards::until_packed;
use crate::values::Noise;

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

#[test]
fn keys_move_within_one_shard_without_transactions() {
    let mesh = pinned::start(plan(2, 2).with_spread("never"));
    fill_kept(&mesh, KEPT);
    let mut client = connect(&mesh, 1);
    fill(&mut client, "RPUSH app:list", 2_000, |number| number.to_string());
    // The range of a new group is a shard of its own until it is merged.
    order(&mesh, 0, "GROUP ADD app PREFIX unused:");
    until_state(&mesh, 0, "settled");
    until_packed(&mesh);
    let before = counter(&mesh, "keyval_transaction_requests_total");
    for (change, state) in [(ADD, "settled"), (REMOVE, "gone")] {
        order(&mesh, 0, change);
        expect(&mut client, &[("GET app:missing", "nil"), ("MGET app:kept:7 app:kept:8", "[7 8]")]);
        expect(&mut client, &[("RPOPLPUSH app:list app:list", if change == ADD { "1999" } else { "1998" })]);
        until_state(&mesh, 0, state);
        assert_kept(&mesh, 1, KEPT);
        expect(&mut client, &[("LLEN app:list", "2000")]);
    }
    assert_eq!(counter(&mesh, "keyval_transaction_requests_total"), before);
    assert_replicas_agree(&mesh);
}

#[test]
fn keys_that_have_yet_to_move_are_read_at_their_sources_without_transactions() {
    let mesh = three_nodes();
    fill_kept(&mesh, 200);
    // A group at its memory limit takes no more keys from the sweep.
    order(&mesh, 0, "GROUP ADD app PREFIX ballast:");
    until_state(&mesh, 0, "settled");
    let value = Noise(25_000);
    let mut client = connect(&mesh, 0);
    write_all(&mut client, (0..80).map(|number| format!("SET ballast:{number} {value}")));
    order(&mesh, 0, "MEMORY SET GROUP app POLICY noeviction LIMIT 1048576");
    until("the group is full", PATIENCE, || ask(&mut client, "SET ballast:probe 1").contains("OOM"));
    order(&mesh, 0, ADD);
    (0..3).for_each(|node| until_state(&mesh, node, "joining"));

    let transactions = || counter(&mesh, "keyval_cross_range_ranges_total");
    let before = transactions();
    (0..200).for_each(|it| expect(&mut client, &[(&format!("GET app:kept:{it}"), &it.to_string())]));
    assert_eq!(transactions(), before);
    expect(&mut client, &[("GET app:missing", "nil")]);
    assert!(transactions() > before, "a missing key needs a transaction");

    order(&mesh, 0, "MEMORY SET GROUP app LIMIT none");
    until_state(&mesh, 0, "settled");
    assert_kept(&mesh, 1, 200);
}

#[test]
fn a_move_within_a_shard_aborts_only_the_watches_of_changed_keys() {
    let mesh = crate::commands::cross_range::start(plan(3, 2).with_spread("never"));
    let writer = &mut connect(&mesh, 1);
    for (change, state) in [(ADD, "settled"), (REMOVE, "gone")] {
        expect(writer, &[("MSET app:same 1 app:changed 1 app:created 1 other 1", "OK")]);
        ask(writer, "DEL app:created");
        let watchers = ["app:same", "app:missing", "other", "app:changed", "app:created"].map(|key| {
            let mut client = connect(&mesh, 0);
            expect(&mut client, &[(&format!("WATCH {key}"), "OK")]);
            client
        });
        order(&mesh, 0, change);
        until_state(&mesh, 0, state);
        expect(writer, &[("MSET app:changed 2 app:created 2", "OK")]);
        let has_committed = watchers.map(|mut client| {
            pinned::expect(&mut client, &[("MULTI", "OK"), ("SET app:result 1", "QUEUED")]);
            ask(&mut client, "EXEC") == "[OK]"
        });
        assert_eq!(has_committed, [true, true, true, false, false], "{state}");
    }
}
