//! How long a failover takes when the commander or a drone is killed or paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use keyval_sim::clock::Time;
use keyval_types::{RangeId, SLOTS, Slot};

use crate::client::{Client, Reply};
use crate::leader::Worker;
use crate::mesh::{Mesh, Plan, until};
use crate::rounds;
use crate::support::background_threads::BackgroundThreads;
use crate::support::checked_load::CheckedLoad;

const RANGES: usize = 1024;

/// One key in each range.
fn one_key_per_range() -> BTreeMap<RangeId, String> {
    let mut keys = BTreeMap::new();
    let mut number = 0u32;
    while keys.len() < RANGES {
        let key = format!("k{number}");
        keys.entry(RangeId::of_key(key.as_bytes(), RANGES)).or_insert(key);
        number += 1;
    }
    keys
}

/// The head of each slot, according to one node's `CLUSTER SLOTS`. Unserved slots are missing.
fn heads(mesh: &Mesh, at: usize) -> BTreeMap<u16, usize> {
    let mut heads = BTreeMap::new();
    let Ok(Reply::Array(runs)) = mesh.ask(at, &["CLUSTER", "SLOTS"]) else { return heads };
    for run in runs {
        let Reply::Array(run) = run else { continue };
        let [Reply::Integer(first), Reply::Integer(last), Reply::Array(head), ..] = run.as_slice() else { continue };
        let address = format!("{}:{}", head[0].text().expect("a host"), head[1].text().expect("a port"));
        if let Some(node) = mesh.nodes.iter().position(|node| node.cluster == address) {
            heads.extend((*first as u16..=*last as u16).map(|slot| (slot, node)));
        }
    }
    heads
}

/// The head of each slot, once all nodes agree on it. Nodes learn of a change at different times.
fn settled_heads(mesh: &Mesh) -> BTreeMap<u16, usize> {
    let mut settled = BTreeMap::new();
    until("all nodes know the same head of every slot", Duration::from_secs(20), || {
        let mut maps = (0..mesh.nodes.len()).map(|node| heads(mesh, node));
        settled = maps.next().expect("a mesh has nodes");
        settled.len() == usize::from(SLOTS) && maps.all(|map| map == settled)
    });
    settled
}

/// Waits until a node other than `lost` names a commander of a later term. Returns the time elapsed since `since`.
fn until_new_commander(mesh: &Mesh, lost: usize, term: u64, since: Instant) -> Duration {
    let mut clients: Vec<Client> = mesh.others(lost).into_iter().map(|node| mesh.client(node)).collect();
    until("a new commander is elected", Duration::from_secs(10), || {
        clients.iter_mut().any(|client| {
            let Ok(hello) = client.ask(&["HELLO"]) else { return false };
            let commander = hello.field("commander").and_then(|reply| reply.text());
            let now = hello.field("term").and_then(|reply| reply.text()).and_then(|text| text.parse().ok());
            commander.is_some_and(|commander| commander != mesh.nodes[lost].client) && now > Some(term)
        })
    });
    since.elapsed()
}

fn report(what: &str, mut times: Vec<Duration>, limit: Duration, max_late: usize) {
    times.sort();
    let late = times.iter().filter(|time| **time > limit).count();
    eprintln!(
        "{what}: {} rounds, median {:?}, longest {:?}, {late} over {limit:?}",
        times.len(),
        times[times.len() / 2],
        times[times.len() - 1]
    );
    assert!(late <= max_late, "{what}: {late} of {} over {limit:?}: {times:?}", times.len());
}

#[test]
#[ignore = "alone: make test-long"]
fn commander_killed_or_paused_is_replaced_within_a_second() {
    let mut mesh = Mesh::of(Plan::of(5, 1).hasty());
    let rounds = rounds(4);
    let all: Vec<usize> = (0..5).collect();
    let mut times = Vec::new();
    for round in 0..rounds {
        mesh.until_well(0, 5, Duration::from_secs(60));
        // Wait until the restarted node has its share again, so that no head moves during the round.
        mesh.until_settled(0, Duration::from_secs(60));
        let (commander, term) = mesh.commander(&all);
        let keys = one_key_per_range();
        let before = settled_heads(&mesh);
        let others = mesh.others(commander);
        let mut client = mesh.client(others[0]);
        let kept: Vec<&String> =
            keys.values().filter(|key| before.get(&Slot::of_key(key.as_bytes()).0) != Some(&commander)).collect();
        for key in keys.values() {
            let reply = client.ask(&["SET", key, &format!("{key} in round {round}")]).expect("a reply");
            assert_eq!(reply, Reply::Simple("OK".into()), "SET {key}");
        }

        let start = Instant::now();
        let killed = round % 2 == 0;
        if killed {
            mesh.kill(commander)
        } else {
            mesh.pause(commander)
        }
        times.push(until_new_commander(&mesh, commander, term, start));

        // The keys that the lost node did not head can be read through every other node.
        for node in &others {
            let mut client = mesh.client(*node);
            for key in kept.iter().skip(*node).step_by(5) {
                let reply = client.ask(&["GET", key]).expect("a reply");
                assert_eq!(reply, Reply::Bulk(format!("{key} in round {round}")), "GET {key}");
            }
        }
        if killed { mesh.restart(commander) } else { mesh.resume(commander) }
    }
    report("a new commander is elected", times, Duration::from_secs(1), rounds.div_ceil(20));
}

#[test]
#[ignore = "alone: make test-long"]
fn frequent_commander_changes_do_not_delay_clients() {
    let mesh = Mesh::of(Plan::of(3, 2).with("KEYVAL__CHAOS__COMMANDER_MAX_BEACONS", "20"));
    // A head that has parked for a move would wait for the next commander, so let all moves finish first.
    mesh.until_settled(0, Duration::from_secs(60));
    let (_, first) = mesh.commander(&[0, 1, 2]);
    let load = CheckedLoad::start(&mesh, 50);
    until("ten commanders have come and gone", Duration::from_secs(60), || {
        mesh.commander_seen_by(0).is_some_and(|(_, term)| term > first + 10)
    });
    let account = load.finish();
    account.check();
    let gap = account.longest_gap(Time(0));
    assert!(gap.length() < Duration::from_millis(500), "{gap:?}");
}

/// Uses the election of examples/leader.rs. Each leader sleeps after a while, so that another worker takes over.
#[test]
#[ignore = "slow: make test-long"]
fn workers_never_have_two_leaders_while_commanders_die() {
    const TERM: Duration = Duration::from_secs(1);
    let mut mesh = Mesh::of(Plan::of(3, 2));
    let addresses: Vec<String> = mesh.nodes.iter().map(|node| node.client.clone()).collect();
    let ((background, stop_signal), leaders) = (BackgroundThreads::start(), Mutex::new(BTreeSet::new()));
    let led = |name: &'static str| {
        let (mut worker, mut led) = (Worker::new(name, addresses.clone(), TERM), Vec::new());
        while !stop_signal.is_set() {
            for _ in 0..6 {
                if let Some(until) = worker.campaign() {
                    led.push((Instant::now(), until));
                    leaders.lock().expect("the lock is not poisoned").insert(name);
                }
                thread::sleep(TERM / 4); // deliberate delay: renews the lease before it expires
            }
            thread::sleep(if worker.is_leader() { TERM * 2 } else { TERM / 20 }); // deliberate delay: lets another worker take over
        }
        led
    };
    let mut tenures = thread::scope(|scope| {
        let led = &led;
        let workers: Vec<_> = ["a", "b", "c"].map(|name| (name, scope.spawn(move || led(name)))).into_iter().collect();
        for _ in 0..3 {
            let (commander, term) = mesh.commander(&[0, 1, 2]);
            mesh.kill(commander);
            until_new_commander(&mesh, commander, term, Instant::now());
            mesh.restart(commander);
            mesh.until_well(commander, 3, Duration::from_secs(30));
        }
        until("another has led", Duration::from_secs(20), || {
            leaders.lock().expect("the lock is not poisoned").len() > 1
        });
        drop(background);
        let tenures = workers.into_iter().map(|(name, led)| (name, led.join().expect("the worker does not panic")));
        tenures
            .flat_map(|(name, led)| led.into_iter().map(move |(from, until)| (from, until, name)))
            .collect::<Vec<_>>()
    });
    tenures.sort();
    for pair in tenures.windows(2) {
        assert!(pair[0].2 == pair[1].2 || pair[0].1 <= pair[1].0, "two lead: {pair:?}");
    }
}

#[test]
#[ignore = "alone: make test-long"]
fn ranges_of_a_killed_drone_are_served_at_once_and_the_others_even_out_their_shares() {
    let mut mesh = Mesh::of(Plan::of(5, 2).hasty());
    let rounds = rounds(2);
    let all: Vec<usize> = (0..5).collect();
    let keys = one_key_per_range();
    let mut times = Vec::new();
    for _ in 0..rounds {
        mesh.until_well(0, 5, Duration::from_secs(60));
        // Wait until the restarted node has its share again, so that no head moves during the round.
        mesh.until_settled(0, Duration::from_secs(60));
        let (commander, _) = mesh.commander(&all);
        let victim = (commander + 2) % 5;
        let entry_node = (commander + 1) % 5;
        let before = settled_heads(&mesh);
        let lost: Vec<(u16, &String)> = keys
            .values()
            .map(|key| (Slot::of_key(key.as_bytes()).0, key))
            .filter(|(slot, _)| before.get(slot) == Some(&victim))
            .collect();
        assert!(lost.len() > RANGES / 10, "the victim heads its share: {} ranges", lost.len());

        let start = Instant::now();
        mesh.kill(victim);
        let mut waiting: Vec<&(u16, &String)> = lost.iter().collect();
        let mut client = mesh.client(entry_node);
        until("every range of the lost drone takes writes", Duration::from_secs(10), || {
            waiting
                .retain(|(_, key)| client.ask(&["SET", key, "again"]).is_ok_and(|r| r != Reply::Simple("OK".into())));
            waiting.is_empty()
        });
        times.push(start.elapsed());
        // A drone of a small mesh has one shard, which fails over as a whole. After a minute, the others even out their shares.
        until("each other drone heads a quarter of the slots", Duration::from_secs(120), || {
            let after = heads(&mesh, entry_node);
            let share = |node: usize| after.values().filter(|head| **head == node).count();
            let quarter = usize::from(SLOTS) / 4;
            mesh.others(victim).into_iter().all(|node| share(node).abs_diff(quarter) <= quarter / 20)
        });
        mesh.restart(victim);
    }
    report("ranges of a killed drone are served", times, Duration::from_secs(3), 0);
}

#[test]
fn all_killed_at_once_come_back_as_the_same_mesh() {
    let mut mesh = Mesh::start(3);
    let hello = mesh.ask(0, &["HELLO"]).expect("a reply");
    let (_, term) = mesh.commander(&[0, 1, 2]);
    let id = hello.field("mesh").expect("a mesh id");
    let names = roster(&mesh);
    for _ in 0..rounds(1) {
        mesh.kill_all();
        mesh.start_again();
        mesh.until_well(0, 3, Duration::from_secs(30));
        let (_, again) = mesh.commander(&[0, 1, 2]);
        assert!(again > term, "terms never fall: {term}, then {again}");
        for node in 0..3 {
            assert_eq!(mesh.ask(node, &["HELLO"]).expect("a reply").field("mesh"), Some(id.clone()));
        }
        assert_eq!(roster(&mesh), names);
    }
}

fn roster(mesh: &Mesh) -> BTreeSet<String> {
    let nodes = mesh.ctl(0, &["nodes"]).expect("nodes");
    nodes["nodes"].as_array().expect("a list").iter().map(|node| node["id"].to_string()).collect()
}
