//! Compares what Redis 8 has and Valkey lacks with Redis 8.8: random commands, blocked claims, and ACL rules.

use std::io::{Read, Write};

use crate::compare::Rules;
use crate::mesh::Mesh;
use crate::resp::{Connection, Value, command};
use crate::valkey::{REDIS_ONLY, Valkey};
use crate::{ALL_RANGES, Client, NODES, ONE_RANGE, copy_templates, runner};

fn compare_mesh(prefix: &str, commands: usize) {
    let Some(mut redis) = Valkey::start_redis() else { return };
    let mesh = Mesh::start(NODES);
    let mut client = Client { connection: mesh.connect(0), mesh };
    runner::run(&mut client, &mut redis, copy_templates("redis_8_templates", prefix).path(), commands);
    client.mesh.verify();
}

#[test]
fn a_mesh_replies_like_redis_with_keys_on_all_nodes() {
    compare_mesh(ALL_RANGES, 4_000);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_mesh_replies_like_redis_to_many_commands() {
    compare_mesh(ONE_RANGE, 100_000);
    compare_mesh(ALL_RANGES, 100_000);
}

/// The replies to two claims that wait: until an entry has grown idle, and until it is released.
fn blocked_claims<S: Read + Write>([waiter, other]: [&mut Connection<S>; 2], prefix: &str) -> [Value; 2] {
    let line = |line: &str| line.replace(ONE_RANGE, prefix);
    let claim = |ms: u32| line(&format!("XREADGROUP GROUP g second BLOCK 0 CLAIM {ms} STREAMS {{t}}a {{t}}b > >"));
    waiter.reset(false);
    for setup in [
        "XGROUP CREATE {t}a g 0 MKSTREAM",
        "XGROUP CREATE {t}b g 0 MKSTREAM",
        "XADD {t}b 1 f v",
        "XREADGROUP GROUP g first STREAMS {t}b >",
    ] {
        assert!(!other.call(&line(setup)).is_error(), "{setup}");
    }
    let (grown_idle, read) = (waiter.call(&claim(200)), command(&claim(3_600_000)));
    waiter.send(std::slice::from_ref(&read));
    other.call(&line("XNACK {t}b g FAIL IDS 1 1"));
    [grown_idle, waiter.receive(&read)]
}

#[test]
fn a_blocked_claim_ends_as_in_redis() {
    let Some(mut redis) = Valkey::start_redis() else { return };
    let (mesh, mut other) = (Mesh::start(NODES), redis.connect());
    let without_idle_time = Rules::parse("mask:0.1.0.2").expect("a rule");
    for prefix in [ONE_RANGE, ALL_RANGES] {
        let theirs = blocked_claims([&mut redis.connection, &mut other], prefix);
        let ours = blocked_claims([&mut mesh.connect(0), &mut mesh.connect(1)], prefix);
        for (ours, theirs) in ours.iter().zip(&theirs) {
            assert!(without_idle_time.agree(ours, theirs, 0), "keyval: {ours:?}\nRedis: {theirs:?}");
        }
    }
}

#[test]
fn acl_rules_name_and_permit_the_commands_as_in_redis() {
    let Some(mut redis) = Valkey::start_redis() else { return };
    let mesh = Mesh::start(1);
    let mut ours = mesh.connect(0);
    let by_name = REDIS_ONLY.map(|name| format!("~* +{name}"));
    let by_category = ["read", "write", "string", "stream", "fast", "slow"].map(|name| format!("~* +@{name}"));
    let by_access = ["+@all %R~*", "+@all %W~*"].map(String::from);
    for rules in by_name.into_iter().chain(by_category).chain(by_access) {
        let mut commands = vec![command(&format!("ACL SETUSER u reset {rules}"))];
        commands.extend(REDIS_ONLY.map(|name| {
            let arity = keyval_commands::lookup(name.as_bytes()).expect("a command").arity.unsigned_abs();
            command(&format!("ACL DRYRUN u {name}{}", " 1".repeat(arity as usize - 1)))
        }));
        assert_eq!(ours.pipeline(&commands), redis.connection.pipeline(&commands), "{rules}");
    }
}
