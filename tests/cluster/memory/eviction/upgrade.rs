//! A full cache with long lists and sorted sets is upgraded node by node from 0.7.0.

use std::ops::Range;
use std::path::Path;
use std::thread;
use std::time::Duration;

use keyval_types::FeatureLevel;

use super::{PATIENCE, POLL, assert_replicas_agree, call, integer, plan, set, until_usage, values_in, write_values};
use crate::client::{Client, Reply};
use crate::commands::cross_range::connect;
use crate::commands::cross_range::loads::bystander::alongside;
use crate::commands::cross_range::loads::{fill, texts};
use crate::mesh::{Mesh, binary, until_every};
use crate::upgrades::releases::V0_7;
use crate::upgrades::rolling::replace;

const MAX: usize = 64 << 20;
const NODES: [usize; 3] = [0, 1, 2];

/// The policy is `volatile-lru`, and only the cache's strings expire.
const EXPIRY: &str = " EX 10000";

/// Each list and sorted set holds the elements of a window of numbers, which moves on by [`STEP`] at a time.
const LISTS: [&str; 2] = ["jobs", "events"];
const LIST_LENGTH: usize = 150_000;
const SORTED_SETS: [&str; 2] = ["board", "schedule"];
const SORTED_SET_LENGTH: usize = 50_000;
const STEP: usize = 500;

fn element(number: usize) -> String {
    format!("element:{number}")
}

fn scored_element(number: usize) -> String {
    format!("{number} {}", element(number))
}

fn write(client: &mut Client, line: &str) {
    let reply = call(client, line);
    assert!(!matches!(reply, Reply::Error(_)), "{line:.60}: {reply:?}");
}

/// Changes both ends and the middle of each collection, whose window begins at `first`.
fn advance_collections(client: &mut Client, first: usize) {
    let next = |length: usize, format: fn(usize) -> String| {
        (first + length..first + length + STEP).map(format).collect::<Vec<_>>().join(" ")
    };
    for list in LISTS {
        write(client, &format!("RPUSH {list} {}", next(LIST_LENGTH, element)));
        write(client, &format!("LINSERT {list} BEFORE {} inserted", element(first + LIST_LENGTH / 2)));
        write(client, &format!("LPOP {list} {STEP}"));
        assert_eq!(integer(client, &format!("LREM {list} 1 inserted")), 1);
    }
    for sorted_set in SORTED_SETS {
        write(client, &format!("ZADD {sorted_set} {}", next(SORTED_SET_LENGTH, scored_element)));
        write(client, &format!("ZPOPMIN {sorted_set} {STEP}"));
    }
}

fn assert_collections_are_whole(client: &mut Client, first: usize) {
    let mut assert_holds = |line: String, numbers: Range<usize>| {
        assert!(texts(&call(client, &line)).into_iter().eq(numbers.map(element)), "{line} differs");
    };
    for list in LISTS {
        assert_holds(format!("LRANGE {list} 0 -1"), first..first + LIST_LENGTH);
    }
    for sorted_set in SORTED_SETS {
        assert_holds(format!("ZRANGE {sorted_set} 0 -1"), first..first + SORTED_SET_LENGTH);
    }
}

/// Keeps the cache full through a node that stays up. Its writes are only a load, and may be refused.
fn write_steadily(mut client: Client, prefix: &str, is_running: &dyn Fn() -> bool) {
    for number in (0..).take_while(|_| is_running()) {
        call(&mut client, &set(prefix, number, EXPIRY));
        thread::sleep(Duration::from_millis(2)); // deliberate delay: a steady load
    }
}

/// Writes a share of `memory.max`, given in percent, to a cache that may have nodes of 0.7.0.
fn add_to_cache(client: &mut Client, prefix: &str, percent: usize) {
    (0..values_in(percent, MAX)).for_each(|number| write(client, &set(prefix, number, EXPIRY)));
}

fn until_fully_replicated(mesh: &Mesh) {
    NODES.iter().for_each(|node| mesh.until_well(*node, NODES.len(), PATIENCE));
    until_every(4 * POLL, "every range has all its replicas", PATIENCE, || {
        NODES.iter().all(|node| mesh.may_go_on(*node))
    });
}

fn start_full_mesh_of_0_7_0() -> Mesh {
    let plan = plan(NODES.len(), 2, MAX, "volatile-lru").with("KEYVAL__ARCHIVE__MODE", "behind");
    let mut mesh = Mesh::without_nodes(plan);
    mesh.binary = V0_7.binary();
    for _ in NODES {
        mesh.add(0);
    }
    mesh.until_well(0, NODES.len(), PATIENCE);
    mesh.until_settled(0, PATIENCE);
    let client = &mut connect(&mesh, 0);
    LISTS.iter().for_each(|list| fill(client, &format!("RPUSH {list}"), LIST_LENGTH, element));
    SORTED_SETS.iter().for_each(|key| fill(client, &format!("ZADD {key}"), SORTED_SET_LENGTH, scored_element));
    add_to_cache(client, "old:", 150);
    mesh
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_full_cache_of_0_7_0_keeps_its_limit_and_its_collections_through_an_upgrade() {
    let mut mesh = start_full_mesh_of_0_7_0();
    let mut first = 0;
    for node in NODES {
        let (writer, prefix) = (connect(&mesh, mesh.others(node)[0]), format!("during:{node}:"));
        alongside(
            |is_running| write_steadily(writer, &prefix, is_running),
            || {
                replace(&mut mesh, node, Path::new(binary()));
                until_fully_replicated(&mesh);
            },
        );
        // A node that failed to evict would exceed its limit by a third.
        let client = &mut connect(&mesh, node);
        add_to_cache(client, &format!("after:{node}:"), 50);
        advance_collections(client, first);
        first += STEP;
        until_usage(&mesh, &NODES, MAX, 60..115);
        assert_replicas_agree(&mesh);
        assert_collections_are_whole(client, first);
    }
    until_every(POLL, "the feature level is committed", PATIENCE, || {
        let level = |node: usize| mesh.ctl(node, &["status"]).unwrap_or_default()["feature_level"]["committed"].take();
        NODES.iter().all(|node| level(*node) == FeatureLevel::HIGHEST.0)
    });

    let client = &mut connect(&mesh, 0);
    write_values(client, "new:", 0..values_in(150, MAX), EXPIRY);
    until_usage(&mesh, &NODES, MAX, 80..110);
    assert_replicas_agree(&mesh);
    assert_collections_are_whole(client, first);
}
