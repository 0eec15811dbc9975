//! A full node evicts the best candidates among all keys that it holds, whichever node heads them.

use std::time::{Duration, Instant};

use super::{
    MAX, PATIENCE, POLL, assert_replicas_agree, count_existing, empty, integer, plan, set, set_policy, start,
    until_keys_are_old, until_usage, values_in, write_until_refused, write_values,
};
use crate::commands::cross_range::loads::write_all;
use crate::commands::cross_range::{connect, expect};
use crate::mesh::{Mesh, until_every};
use crate::values::Noise;

const NODES: [usize; 3] = [0, 1, 2];
const MEMBER_BYTES: usize = 1_000;
const MEMBERS_PER_COMMAND: usize = 16;

/// Fills the mesh with strings, and then grows one set until it is larger than all strings that its head could evict by itself.
fn assert_hot_set_survives(mesh: &Mesh, max: usize, policy: &str) {
    eprintln!("{policy}");
    set_policy(mesh, policy);
    let (client, cold) = (&mut connect(mesh, 0), format!("{policy}:"));
    // Three nodes with two copies have room for 150 %.
    write_values(client, &cold, 0..values_in(160, max), " EX 10000");
    if policy.ends_with("lru") {
        until_keys_are_old(client);
    }
    let keys_before = integer(client, "DBSIZE");

    // The set is the most frequently used key, and the last to expire. Chance spares only a key without an expiry.
    write_all(client, (0..200).map(|_| "SADD hot first".to_owned()));
    if policy != "volatile-random" {
        expect(client, &[("EXPIRE hot 100000", "1")]);
    }
    let commands = max * 60 / 100 / MEMBER_BYTES / MEMBERS_PER_COMMAND;
    let add = |command: usize| {
        let members = (0..MEMBERS_PER_COMMAND).map(|_| format!("{command}:{}", Noise(MEMBER_BYTES)));
        format!("SADD hot {}", members.collect::<Vec<_>>().join(" "))
    };
    write_all(client, (0..commands).map(add));

    until_usage(mesh, &NODES, max, 75..110);
    until_every(POLL, "strings have made room for the set", PATIENCE, || {
        let has_made_room = integer(client, "DBSIZE") < keys_before * 2 / 3;
        assert_eq!(integer(client, "SCARD hot"), commands * MEMBERS_PER_COMMAND + 1, "{policy} has evicted the set");
        has_made_room
    });
    assert!(integer(client, "DBSIZE") > keys_before / 10, "{policy} has evicted more strings than necessary");
    expect(client, &[("DEL hot", "1")]);
}

fn assert_hot_set_survives_under(policies: &[&str], max: usize) {
    let mesh = start(plan(3, 2, max, policies[0]).with_spread("always"));
    policies.iter().for_each(|policy| assert_hot_set_survives(&mesh, max, policy));
    until_every(POLL, "the evictions are counted", PATIENCE, || {
        NODES.iter().any(|node| mesh.info(*node, "stats", "evicted_keys") > 0)
    });
    assert_replicas_agree(&mesh);
}

/// Under `allkeys-random` the set is as good a victim as any other key.
const ALLKEYS: [&str; 2] = ["allkeys-lru", "allkeys-lfu"];
const VOLATILE: [&str; 4] = ["volatile-lru", "volatile-lfu", "volatile-ttl", "volatile-random"];

#[test]
fn a_hot_set_survives_cold_strings_under_allkeys_policies() {
    assert_hot_set_survives_under(&ALLKEYS, MAX);
}

#[test]
fn a_hot_set_survives_cold_strings_under_volatile_policies() {
    assert_hot_set_survives_under(&VOLATILE, MAX);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_hot_set_of_tens_of_megabytes_survives_cold_strings() {
    assert_hot_set_survives_under(&[&ALLKEYS[..], &VOLATILE[..]].concat(), 64 << 20);
}

/// Every node holds every key, and one head has all keys that expire.
fn assert_writes_are_refused_only_without_expiring_keys(policies: &[&str], max: usize) {
    let mesh = start(plan(3, 3, max, policies[0]).with_spread("always").with("KEYVAL__NODE__WORKERS", "1"));
    let (client, count) = (&mut connect(&mesh, 0), values_in(80, max));
    for policy in policies {
        eprintln!("{policy}");
        empty(&mesh, max);
        set_policy(&mesh, policy);
        write_values(client, "{expiring}", 0..count, " EX 10000");
        write_values(client, "lasting:", 0..count, "");
        until_usage(&mesh, &NODES, max, 80..110);

        let (lasting, _) = write_until_refused(client, count..10 * count, |number| set("lasting:", number, ""));
        assert!(lasting >= values_in(85, max), "{policy} has refused a write after {lasting} keys");
        until_every(POLL, "no key that expires is left", PATIENCE, || {
            count_existing(client, "{expiring}", 0..count) == 0
        });
        assert_eq!(count_existing(client, "lasting:", 0..lasting), lasting, "{policy}");
    }
}

#[test]
fn no_write_is_refused_while_another_head_has_expiring_keys() {
    assert_writes_are_refused_only_without_expiring_keys(&["volatile-lru", "volatile-ttl"], MAX);
}

#[test]
#[ignore = "slow: make test-long"]
fn no_volatile_policy_refuses_a_write_while_another_head_has_expiring_keys() {
    assert_writes_are_refused_only_without_expiring_keys(&VOLATILE, 64 << 20);
}

#[test]
fn a_new_head_spares_the_keys_that_were_read_at_the_old_one() {
    const HOT: usize = 100;
    let mesh = start(plan(3, 2, MAX, "allkeys-lru").with_spread("never"));
    let [head, tail] = mesh.holders(0, "hot:0")[..] else { panic!("there are two copies") };
    let client = &mut connect(&mesh, tail);
    write_values(client, "hot:", 0..HOT, "");
    until_keys_are_old(client);
    write_values(client, "cold:", 0..values_in(80, MAX), "");
    until_keys_are_old(client);
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(4) {
        write_all(client, (0..HOT).map(|number| format!("STRLEN hot:{number}")));
    }

    mesh.kill(head);
    until_every(POLL, "the tail has become the head", PATIENCE, || mesh.holders(tail, "hot:0").first() == Some(&tail));
    write_values(client, "new:", 0..values_in(40, MAX), "");
    until_every(POLL, "cold keys are evicted", PATIENCE, || count_existing(client, "cold:", 0..HOT) < HOT);
    let survivors = count_existing(client, "hot:", 0..HOT);
    assert!(survivors >= HOT * 9 / 10, "{survivors} of {HOT} hot keys are left");
}
