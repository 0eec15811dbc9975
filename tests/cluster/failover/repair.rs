//! The cost of a repair: a returning replica receives only the writes that it missed, and copying a large range does not delay
//! commands for other ranges.
//!
//! `KEYVAL_KEYS` and `KEYVAL_MEGABYTES` make the meshes larger (docs/internals/proof.md).

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use keyval_types::SLOTS;

use crate::client::{Client, Reply};
use crate::copying::backup::verify;
use crate::mesh::{Mesh, Plan, until};
use crate::number_from_environment;
use crate::support::background_threads::BackgroundThreads;
use crate::support::machine_stalls::StallMeter;

const NODES: usize = 5;

/// The pipeline depth.
const PIPELINE: usize = 500;

/// The maximum latency of a command for a range that is not being repaired.
const STALL: Duration = Duration::from_millis(50);

/// The number of unrelated keys that are used on each node during a repair.
const BYSTANDERS: usize = 8;

#[test]
#[ignore = "slow: make test-long"]
fn a_paused_replica_receives_only_the_writes_that_it_missed() {
    assert_catches_up(Plan::of(NODES, 2), Mesh::pause, |mesh, node| mesh.resume(node));
}

#[test]
#[ignore = "slow: make test-long"]
fn a_killed_replica_loads_its_archive_and_receives_only_the_writes_that_it_missed() {
    // The killed node's ranges are copied to other nodes immediately. Wait for that, so that it is not counted.
    let kill = |mesh: &Mesh, node| {
        mesh.kill(node);
        until("it heads nothing", Duration::from_secs(30), || {
            let nodes = mesh.ctl(0, &["nodes"]).unwrap_or_default();
            let mut nodes = nodes["nodes"].as_array().into_iter().flatten();
            nodes.any(|one| one["name"] == mesh.nodes[node].name.as_str() && one["heads"] == 0)
        });
        // Shards are not split while the node may return, so a rebalance would still move some ranges.
        until("its ranges are repaired", Duration::from_secs(60), || {
            let status = mesh.ctl(0, &["status"]).unwrap_or_default();
            let nodes = mesh.ctl(0, &["nodes"]).unwrap_or_default();
            let others = nodes["nodes"].as_array().into_iter().flatten();
            let others = others.filter(|one| one["name"] != mesh.nodes[node].name.as_str());
            let replicas: u64 = others.filter_map(|one| one["holds"].as_u64()).sum();
            let ranges = &status["ranges"];
            ranges["total"] == replicas / 2 && ranges["loading"] == 0 && status["progress"].is_null()
        });
        assert_survivors_share_the_ranges(mesh, node);
    };
    assert_catches_up(Plan::of(NODES, 2).with("KEYVAL__ARCHIVE__MODE", "behind"), kill, Mesh::restart);
}

/// A repair moves whole shards, so the shares are less even than after a rebalance.
fn assert_survivors_share_the_ranges(mesh: &Mesh, lost: usize) {
    let roster = mesh.ctl(0, &["nodes"]).expect("the roster");
    let survivors = roster["nodes"].as_array().expect("a list").iter();
    let survivors = survivors.filter(|one| one["name"] != mesh.nodes[lost].name.as_str());
    let held: Vec<u64> = survivors.map(|one| one["holds"].as_u64().expect("a count")).collect();
    let share = held.iter().sum::<u64>() / held.len() as u64;
    eprintln!("the survivors hold {held:?} ranges");
    assert!(held.iter().all(|count| count.abs_diff(share) <= share / 4), "the survivors hold {held:?} ranges");
}

#[test]
fn the_restarted_head_of_a_packed_mesh_receives_only_the_writes_that_it_missed() {
    assert_restarted_head_catches_up(Plan::of(3, 2).with("KEYVAL__MESH__RANGES", "16"), 5_000);
}

#[test]
#[ignore = "alone: make test-long"]
fn a_restarted_head_with_a_million_keys_receives_only_the_writes_that_it_missed() {
    assert_restarted_head_catches_up(Plan::of(3, 2), 1_000_000);
}

fn assert_restarted_head_catches_up(plan: Plan, keys: usize) {
    const PATIENCE: Duration = Duration::from_secs(300);
    let plan = plan.with_spread("auto").with_fixed_heads().with("KEYVAL__ARCHIVE__MODE", "behind");
    let mut mesh = Mesh::of(plan.with("KEYVAL__REPLICATION__REPAIR_AFTER", "5m").with("KEYVAL__FAILURE_TIMEOUT", "2s"));
    mesh.until_settled(0, PATIENCE);
    fill(&mesh, 0, keys, |key| format!("key:{key}"), "v");
    let replicas = mesh.holders(0, "key:0");
    let [head, tail] = replicas[..] else { panic!("{replicas:?} hold the keys") };
    until("the head's archive has every write", PATIENCE, || {
        mesh.info(head, "persistence", "archive_behind_bytes") == 0
    });
    let before = repaired(&mesh, &[tail]);

    mesh.kill(head);
    let missed = keys / 50;
    fill(&mesh, tail, missed, |key| format!("key:{key}"), "changed");
    mesh.restart(head);
    mesh.until_well(tail, 3, PATIENCE);
    mesh.until_settled(tail, PATIENCE);

    assert!(mesh.holders(tail, "key:0").contains(&head), "the node without data has taken the head's place");
    // The counters are updated periodically.
    until("the missed writes are counted", PATIENCE, || repaired(&mesh, &[tail]).writes > before.writes);
    let after = repaired(&mesh, &[tail]);
    let sent = after.writes - before.writes + after.entries - before.entries;
    eprintln!("{keys} keys, {missed} missed writes: {sent} writes and keys were sent");
    assert!(sent < keys as u64 / 10, "{sent} of {keys} were sent");
    assert_eq!(verify(&mesh)["well"], true);
    assert_eq!(mesh.ask(head, &["GET", "key:0"]).expect("a reply"), Reply::Bulk("changed".into()));
}

/// Waits until no move is pending. A single moving range would count as much as fifty missed writes.
fn until_nothing_moves(mesh: &Mesh) {
    until("nothing would move", Duration::from_secs(60), || {
        let is_loaded = || mesh.ctl(0, &["status"]).is_some_and(|status| status["ranges"]["loading"] == 0);
        let moves = mesh.ask(0, &["MESH", "REBALANCE", "DRYRUN"]);
        moves.is_ok_and(|moves| format!("{moves:?}").contains("nothing would move")) && is_loaded()
    });
}

fn assert_catches_up(plan: Plan, go: fn(&Mesh, usize), come_back: fn(&mut Mesh, usize)) {
    const MISSED: usize = 1_000;
    const AWAY: Duration = Duration::from_secs(10);
    let keys = number_from_environment("KEYVAL_KEYS", 50_000) as usize;
    let mut mesh = Mesh::of(plan);
    mesh.until_well(0, NODES, Duration::from_secs(60));
    mesh.until_settled(0, Duration::from_secs(60));
    until_nothing_moves(&mesh);
    fill(&mesh, 0, keys, |key| format!("key:{key}"), "v");
    let victim = mesh.others(mesh.commander(&[0, 1, 2, 3, 4]).0).into_iter().find(|node| *node != 0).expect("three");
    let changed: Vec<String> = (0..MISSED).map(|number| format!("key:{}", number * (keys / MISSED))).collect();
    let missed = changed.iter().filter(|key| mesh.holders(0, key).contains(&victim)).count() as u64;
    assert!(missed > 0, "the victim holds none of the keys");
    until("its archive has every write", Duration::from_secs(60), || {
        mesh.info(victim, "persistence", "archive_behind_bytes") == 0
    });

    go(&mesh, victim);
    let start = Instant::now();
    let mut client = mesh.client(0);
    for key in &changed {
        // Writes may fail until the mesh has removed the node from its chains.
        until("the write is acknowledged", Duration::from_secs(10), || {
            client.ask(&["SET", key, "changed"]).expect("a reply") == Reply::Simple("OK".into())
        });
    }
    thread::sleep(AWAY.saturating_sub(start.elapsed())); // deliberate delay: the duration of the absence
    let others = mesh.others(victim);
    let before = repaired(&mesh, &others);
    come_back(&mut mesh, victim);
    mesh.until_well(0, NODES, Duration::from_secs(60));
    mesh.until_settled(0, Duration::from_secs(60));
    until_nothing_moves(&mesh);

    // The counters are updated periodically. A write in flight when the node was paused may have reached it after all.
    let sent = || repaired(&mesh, &others).writes - before.writes;
    until("what was sent is counted", Duration::from_secs(10), || sent() >= missed - missed / 20);
    let after = repaired(&mesh, &others);
    let (writes, streamed) = (after.writes - before.writes, after.entries - before.entries);
    eprintln!(
        "away for {AWAY:?} in a mesh of {keys} keys: {MISSED} writes, {missed} of them to ranges that it held; {writes} writes \
         sent to it, {streamed} entries streamed"
    );
    assert!(writes <= missed + missed / 20, "{writes} were sent, {missed} were missed");
    assert_eq!(streamed, 0, "nothing is streamed for an absence that a backlog covers");
    let verified = mesh.ctl(victim, &["verify"]).expect("an answer");
    assert_eq!(verified["well"], true, "{verified}");
    let mut client = mesh.client(victim);
    for key in &changed {
        assert_eq!(client.ask(&["GET", key]).expect("a reply"), Reply::Bulk("changed".into()), "{key}");
    }
}

#[test]
#[ignore = "alone: make test-long"]
fn repairing_a_range_of_many_values_delays_no_other_range() {
    let megabytes = number_from_environment("KEYVAL_MEGABYTES", 30) as usize;
    let value = "s".repeat(280);
    let values = megabytes * 1_000_000 / 300;
    repair_beside_clients(&format!("{values} values, {megabytes} MB"), |mesh, tag| {
        fill(mesh, 0, values, |key| format!("{tag}:{key}"), &value);
    });
}

#[test]
#[ignore = "alone: make test-long"]
fn repairing_a_range_of_one_huge_value_delays_no_other_range() {
    repair_beside_clients("one value of 60 MB", |mesh, tag| {
        let value = "h".repeat(60_000_000);
        let mut client = Client::connect(&mesh.nodes[0].client, Duration::from_secs(60)).expect("the node accepts it");
        assert_eq!(client.ask(&["SET", tag, &value]).expect("a reply"), Reply::Simple("OK".into()));
    });
}

/// Has `load` fill the range of a hash tag, and kills its head, while clients use keys that the victim does not hold.
fn repair_beside_clients(what: &str, load: impl FnOnce(&Mesh, &str)) {
    let mesh = Mesh::of(Plan::of(NODES, 2));
    mesh.until_well(0, NODES, Duration::from_secs(60));
    mesh.until_settled(0, Duration::from_secs(60));
    let (commander, _) = mesh.commander(&[0, 1, 2, 3, 4]);
    // Spare the commander, because an election would delay clients for another reason.
    let mut tags = (0..SLOTS).map(|number| format!("{{large{number}}}"));
    let tag = tags.find(|tag| mesh.holders(0, tag)[0] != commander).expect("other drones head ranges");
    load(&mesh, &tag);
    let holders = mesh.holders(0, &tag);
    let victim = holders[0];
    let at = mesh.others(victim)[0];
    let bystanders = bystanders(&mesh, at, victim);
    assert!(bystanders.contains_key(&holders[1]), "the sender of the copy has clients: {:?}", bystanders.keys());

    let watched = watch(&mesh, &bystanders, || {
        thread::sleep(Duration::from_secs(1)); // deliberate delay: also measures the latency before the fault
        mesh.kill(victim);
        let killed = Instant::now();
        until("the large range has two replicas again", Duration::from_secs(120), || {
            let states = mesh.holder_states(at, &tag);
            states.iter().all(|(node, state)| *node != victim && state == "serving") && states.len() == 2
        });
        killed.elapsed()
    });
    let (whole, longest) = (watched.outcome, watched.longest);
    eprintln!(
        "{what}: repaired {whole:?} after a replica was killed; {} commands to others, the longest took {longest:?} ({:?} of \
         it the machine's own)",
        watched.asked, watched.machine
    );
    assert!(longest.saturating_sub(watched.machine) <= STALL, "{what}: a command took {longest:?}");
}

/// Some keys that the victim does not hold, by their head. One drone may have none: the head of the shard that the victim replicates.
fn bystanders(mesh: &Mesh, at: usize, victim: usize) -> BTreeMap<usize, Vec<String>> {
    let mut keys: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for key in (0..1_000).map(|number| format!("bystander:{number}")) {
        let holders = mesh.holders(at, &key);
        if !holders.contains(&victim) {
            keys.entry(holders[0]).or_default().push(key);
        }
    }
    assert!(keys.len() >= NODES - 2, "only the nodes {:?} head ranges that the victim does not hold", keys.keys());
    keys.values_mut().for_each(|share| share.truncate(BYSTANDERS));
    keys
}

/// The result of an action, and the latency that clients saw during it.
struct Watched<T> {
    outcome: T,
    asked: usize,
    longest: Duration,
    /// The longest stall of an otherwise idle thread during the slowest command: the delay that the machine itself caused.
    machine: Duration,
}

/// Reads and writes these keys while `act` runs, through the client port of each key's initial head. The cluster port would
/// redirect, because heads move when a node is lost.
fn watch<T>(mesh: &Mesh, keys: &BTreeMap<usize, Vec<String>>, act: impl FnOnce() -> T) -> Watched<T> {
    let (background, stop_signal) = BackgroundThreads::start();
    // The start and duration of each command.
    let (commands, meter) = (Mutex::new(Vec::new()), StallMeter::start());
    let asked = Mutex::new(0);
    let outcome = thread::scope(|scope| {
        for (node, keys) in keys {
            let address = &mesh.nodes[*node].client;
            let (stop_signal, commands, asked) = (&stop_signal, &commands, &asked);
            scope.spawn(move || {
                let mut client = Client::connect(address, Duration::from_secs(10)).expect("the node accepts it");
                for round in 0.. {
                    if stop_signal.is_set() {
                        return;
                    }
                    let key = &keys[round / 2 % keys.len()];
                    let start = Instant::now();
                    let reply = match round % 2 {
                        0 => client.ask(&["SET", key, &round.to_string()]),
                        _ => client.ask(&["GET", key]),
                    };
                    let reply = reply.expect("a reply");
                    assert!(!matches!(reply, Reply::Error(_)), "{key}: {reply:?}");
                    commands.lock().expect("the lock is not poisoned").push((start, start.elapsed()));
                    *asked.lock().expect("the lock is not poisoned") += 1;
                    thread::sleep(Duration::from_millis(1)); // deliberate delay: limits the rate
                }
            });
        }
        let outcome = act();
        drop(background);
        outcome
    });
    let commands = commands.into_inner().expect("the lock is not poisoned");
    let (start, longest) = commands.into_iter().max_by_key(|(_, took)| *took).expect("at least one");
    let machine = meter.longest(start, start + longest);
    Watched { outcome, asked: asked.into_inner().expect("the lock is not poisoned"), longest, machine }
}

/// Writes `keys` keys through the first node.
pub fn fill(mesh: &Mesh, node: usize, keys: usize, name: impl Fn(usize) -> String, value: &str) {
    let mut client = Client::connect(&mesh.nodes[node].client, Duration::from_secs(30)).expect("the node accepts it");
    for first in (0..keys).step_by(PIPELINE) {
        let some = first..keys.min(first + PIPELINE);
        until("a pipeline of writes is acknowledged", Duration::from_secs(30), || {
            pipeline(&mut client, some.clone().map(&name), value).expect("replies")
        });
    }
}

/// Returns whether every write was acknowledged.
fn pipeline(client: &mut Client, names: impl Iterator<Item = String>, value: &str) -> io::Result<bool> {
    let mut count = 0;
    for name in names {
        client.send(&["SET", &name, value])?;
        count += 1;
    }
    let replies: Vec<Reply> = (0..count).map(|_| client.reply()).collect::<io::Result<_>>()?;
    Ok(replies.iter().all(|reply| *reply == Reply::Simple("OK".into())))
}

/// What the nodes have sent to bring replicas up to date.
#[derive(Default)]
struct Repaired {
    writes: u64,
    entries: u64,
}

fn repaired(mesh: &Mesh, nodes: &[usize]) -> Repaired {
    let mut sum = Repaired::default();
    for node in nodes.iter().copied() {
        let count = |name| mesh.info(node, "replication", name);
        sum.writes += count("chain_writes_repaired");
        sum.entries += count("chain_entries_streamed");
    }
    sum
}

/// The number of concurrent writers and the size of each value. The total exceeds the queue limit of a peer link.
const AT_ONCE: (usize, usize) = (24, 6 << 20);

#[test]
#[ignore = "alone: make test-long"]
fn a_range_recovers_from_a_burst_that_exceeds_the_queue_of_a_link() {
    const PATIENCE: Duration = Duration::from_secs(60);
    let mesh = Mesh::of(Plan::of(3, 2).spread().hasty());
    mesh.until_settled(0, PATIENCE);
    let pair = mesh.holders(0, "k0");
    let all = (0..).map(|number| format!("k{number}"));
    let keys: Vec<String> = all.filter(|key| mesh.holders(0, key) == pair).take(AT_ONCE.0).collect();
    let value = "x".repeat(AT_ONCE.1);
    let mut clients: Vec<Client> = keys
        .iter()
        .map(|key| {
            let mut client = Client::connect(&mesh.nodes[pair[0]].client, PATIENCE).expect("the node accepts it");
            let command = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}", key.len(), value.len());
            client.raw(command.as_bytes()).expect("the node accepts it");
            client
        })
        .collect();
    clients.iter_mut().for_each(|client| client.raw(b"\r\n").expect("the node accepts it"));
    let replies: Vec<Reply> = clients.iter_mut().map(|client| client.reply().expect("a reply")).collect();
    let unknown =
        replies.iter().filter(|reply| matches!(reply, Reply::Error(why) if why.starts_with("UNCERTAIN"))).count();
    let taken = replies.iter().filter(|reply| **reply == Reply::Simple("OK".into())).count();
    eprintln!("{taken} of {} are acknowledged, {unknown} are uncertain", replies.len());
    assert_eq!(taken + unknown, replies.len(), "{replies:?}");
    for key in &keys {
        until("the range takes writes", Duration::from_secs(20), || {
            mesh.ask(pair[0], &["SET", key, "small"]).expect("a reply") == Reply::Simple("OK".into())
        });
    }
}
