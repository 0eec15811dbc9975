//! What a repair costs: a holder that was away for a while receives what it missed, and a large range that lost a holder is
//! copied without making anybody else wait.
//!
//! `KEYVAL_KEYS` and `KEYVAL_MEGABYTES` make the meshes larger (docs/proof.md).

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use keyval_types::Slot;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};
use crate::number_from_environment;
use crate::ruler::Ruler;
use crate::shift::Shift;

const NODES: usize = 5;

/// Commands that leave before the first reply is read.
const PIPELINE: usize = 500;

/// How long any command may take that has nothing to do with the range under repair.
const STALL: Duration = Duration::from_millis(50);

/// Keys that are asked for at each node while a range is repaired.
const BYSTANDERS: usize = 8;

#[test]
#[ignore = "slow: make test-long"]
fn who_was_away_receives_what_it_missed() {
    be_away(Plan::of(NODES, 2).beside_others(), Mesh::pause, |mesh, node| mesh.resume(node));
}

#[test]
#[ignore = "slow: make test-long"]
fn who_was_killed_has_its_archive_and_receives_what_it_missed() {
    // Others are given its ranges at once, which is not what is counted.
    let kill = |mesh: &Mesh, node| {
        mesh.kill(node);
        until("it heads nothing", Duration::from_secs(30), || {
            let nodes = mesh.ctl(0, &["nodes"]).unwrap_or_default();
            let mut nodes = nodes["nodes"].as_array().into_iter().flatten();
            nodes.any(|one| one["name"] == mesh.nodes[node].name.as_str() && one["heads"] == 0)
        });
        until_nothing_moves(mesh);
    };
    be_away(Plan::of(NODES, 2).beside_others().with("KEYVAL__ARCHIVE__MODE", "behind"), kill, Mesh::restart);
}

/// Waits until all lies where the commander wants it: one range that moves counts as much as fifty writes that were missed.
fn until_nothing_moves(mesh: &Mesh) {
    until("nothing would move", Duration::from_secs(60), || {
        let is_loaded = || mesh.ctl(0, &["status"]).is_some_and(|status| status["ranges"]["loading"] == 0);
        let moves = mesh.ask(0, &["MESH", "REBALANCE", "DRYRUN"]);
        moves.is_ok_and(|moves| format!("{moves:?}").contains("nothing would move")) && is_loaded()
    });
}

fn be_away(plan: Plan, go: fn(&Mesh, usize), come_back: fn(&mut Mesh, usize)) {
    const MISSED: usize = 1_000;
    const AWAY: Duration = Duration::from_secs(10);
    let keys = number_from_environment("KEYVAL_KEYS", 50_000) as usize;
    let mut mesh = Mesh::of(plan);
    mesh.until_well(0, NODES, Duration::from_secs(60));
    mesh.until_spread(0, Duration::from_secs(60));
    until_nothing_moves(&mesh);
    fill(&mesh, keys, |key| format!("key:{key}"), "v");
    let victim = mesh.others(mesh.commander(&[0, 1, 2, 3, 4]).0).into_iter().find(|node| *node != 0).expect("three");
    let changed: Vec<String> = (0..MISSED).map(|number| format!("key:{}", number * (keys / MISSED))).collect();
    let missed = changed.iter().filter(|key| mesh.holders(0, key).contains(&victim)).count() as u64;
    until("its archive has all", Duration::from_secs(60), || {
        mesh.info(victim, "persistence", "archive_behind_bytes") == 0
    });

    go(&mesh, victim);
    let start = Instant::now();
    let mut client = mesh.client(0);
    for key in &changed {
        // Until the mesh has gone on without it, clients are told to try again.
        until("a write is taken", Duration::from_secs(10), || {
            client.ask(&["SET", key, "changed"]).expect("a reply") == Reply::Simple("OK".into())
        });
    }
    thread::sleep(AWAY.saturating_sub(start.elapsed())); // deliberate delay: so long it is away
    let others = mesh.others(victim);
    let before = repaired(&mesh, &others);
    come_back(&mut mesh, victim);
    mesh.until_well(0, NODES, Duration::from_secs(60));
    mesh.until_spread(0, Duration::from_secs(60));
    until_nothing_moves(&mesh);

    // Counters are gathered now and then. A write that was on its way when it was paused may have reached it after all.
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
#[ignore = "slow: make test-long"]
fn a_range_of_many_values_is_repaired_beside_clients() {
    let megabytes = number_from_environment("KEYVAL_MEGABYTES", 30) as usize;
    let value = "s".repeat(280);
    let mesh = Mesh::of(Plan::of(NODES, 2));
    mesh.until_well(0, NODES, Duration::from_secs(60));
    let values = megabytes * 1_000_000 / 300;
    fill(&mesh, values, |key| format!("{{large}}:{key}"), &value);
    repair_beside_clients(mesh, &format!("{values} values, {megabytes} MB"));
}

#[test]
#[ignore = "slow: make test-long"]
fn a_range_of_one_huge_value_is_repaired_beside_clients() {
    let mesh = Mesh::of(Plan::of(NODES, 2));
    mesh.until_well(0, NODES, Duration::from_secs(60));
    let value = "h".repeat(60_000_000);
    let mut client = Client::connect(&mesh.nodes[0].client, Duration::from_secs(60)).expect("it listens");
    assert_eq!(client.ask(&["SET", "{large}", &value]).expect("a reply"), Reply::Simple("OK".into()));
    repair_beside_clients(mesh, "one value of 60 MB");
}

/// The second holder of the large range is killed, and all other nodes are asked for keys that it did not hold.
fn repair_beside_clients(mesh: Mesh, what: &str) {
    mesh.until_spread(0, Duration::from_secs(60));
    let (commander, _) = mesh.commander(&[0, 1, 2, 3, 4]);
    let holders = mesh.holders(0, "{large}");
    // Whoever loses its commander waits for another reason.
    let victim = holders.iter().copied().find(|node| *node != commander).expect("one of two");
    let at = mesh.others(victim)[0];
    let large = Slot::of_key(b"large");

    let watched = watch(&mesh, &bystanders(&mesh, at, victim, large), || {
        thread::sleep(Duration::from_secs(1)); // deliberate delay: how long commands take while all is well is measured, too
        mesh.kill(victim);
        let killed = Instant::now();
        until("the large range has two holders again", Duration::from_secs(120), || {
            let states = mesh.holder_states(at, "{large}");
            states.iter().all(|(node, state)| *node != victim && state == "serving") && states.len() == 2
        });
        killed.elapsed()
    });
    let (whole, longest) = (watched.outcome, watched.longest);
    eprintln!(
        "{what}: whole again {whole:?} after a holder was killed; {} commands to others, the longest took {longest:?} ({:?} of \
         it the machine's own)",
        watched.asked, watched.machine
    );
    assert!(longest.saturating_sub(watched.machine) <= STALL, "{what}: a command took {longest:?}");
}

/// For each living node some keys that it heads and the victim does not hold.
fn bystanders(mesh: &Mesh, at: usize, victim: usize, large: Slot) -> BTreeMap<usize, Vec<String>> {
    let mut keys: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    let wanted = (NODES - 1) * BYSTANDERS;
    for key in (0..).map(|number| format!("bystander:{number}")) {
        let holders = mesh.holders(at, &key);
        if holders.contains(&victim) || Slot::of_key(key.as_bytes()) == large {
            continue;
        }
        let share = keys.entry(holders[0]).or_default();
        if share.len() < BYSTANDERS {
            share.push(key);
        }
        if keys.values().map(Vec::len).sum::<usize>() == wanted {
            break;
        }
    }
    keys
}

/// What clients noticed while something was done.
struct Watched<T> {
    outcome: T,
    asked: usize,
    longest: Duration,
    /// How long a thread that had nothing to do but wait for a millisecond was kept waiting, at that time.
    machine: Duration,
}

/// Reads and writes these keys while something is done, at the plain doors of those who head them at first: heads change places
/// when a node is lost.
fn watch<T>(mesh: &Mesh, keys: &BTreeMap<usize, Vec<String>>, act: impl FnOnce() -> T) -> Watched<T> {
    let (shift, bell) = Shift::begin();
    // When a command was said, and how long it took.
    let (commands, ruler) = (Mutex::new(Vec::new()), Ruler::lay());
    let asked = Mutex::new(0);
    let outcome = thread::scope(|scope| {
        for (node, keys) in keys {
            let door = &mesh.nodes[*node].client;
            let (bell, commands, asked) = (&bell, &commands, &asked);
            scope.spawn(move || {
                let mut client = Client::connect(door, Duration::from_secs(10)).expect("it listens");
                for round in 0.. {
                    if bell.has_rung() {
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
                    commands.lock().expect("nobody panics with it").push((start, start.elapsed()));
                    *asked.lock().expect("nobody panics with it") += 1;
                    thread::sleep(Duration::from_millis(1)); // deliberate delay: limits the rate
                }
            });
        }
        let outcome = act();
        drop(shift);
        outcome
    });
    let commands = commands.into_inner().expect("nobody panics with it");
    let (start, longest) = commands.into_iter().max_by_key(|(_, took)| *took).expect("at least one");
    let machine = ruler.longest(start, start + longest);
    Watched { outcome, asked: asked.into_inner().expect("nobody panics with it"), longest, machine }
}

/// Writes so many keys through the first node.
fn fill(mesh: &Mesh, keys: usize, name: impl Fn(usize) -> String, value: &str) {
    let mut client = Client::connect(&mesh.nodes[0].client, Duration::from_secs(30)).expect("it listens");
    for first in (0..keys).step_by(PIPELINE) {
        let some = first..keys.min(first + PIPELINE);
        until("a pipeline of writes is taken", Duration::from_secs(30), || {
            pipeline(&mut client, some.clone().map(&name), value).expect("replies")
        });
    }
}

/// False: not all were taken.
fn pipeline(client: &mut Client, names: impl Iterator<Item = String>, value: &str) -> io::Result<bool> {
    let mut count = 0;
    for name in names {
        client.send(&["SET", &name, value])?;
        count += 1;
    }
    let replies: Vec<Reply> = (0..count).map(|_| client.reply()).collect::<io::Result<_>>()?;
    Ok(replies.iter().all(|reply| *reply == Reply::Simple("OK".into())))
}

/// What the whole mesh has sent to bring holders up to date.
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

/// How many clients write at the same moment, and how much each: more in all than may wait on a link between two nodes.
const AT_ONCE: (usize, usize) = (24, 6 << 20);

#[test]
#[ignore = "slow: make test-long"]
fn more_is_written_at_one_moment_than_may_wait_on_a_link() {
    const PATIENCE: Duration = Duration::from_secs(60);
    let mesh = Mesh::of(Plan::of(3, 2).hasty());
    mesh.until_spread(0, PATIENCE);
    let pair = mesh.holders(0, "k0");
    let all = (0..).map(|number| format!("k{number}"));
    let keys: Vec<String> = all.filter(|key| mesh.holders(0, key) == pair).take(AT_ONCE.0).collect();
    let value = "x".repeat(AT_ONCE.1);
    let mut clients: Vec<Client> = keys
        .iter()
        .map(|key| {
            let mut client = Client::connect(&mesh.nodes[pair[0]].client, PATIENCE).expect("it listens");
            let command = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${}\r\n{value}", key.len(), value.len());
            client.raw(command.as_bytes()).expect("it listens");
            client
        })
        .collect();
    clients.iter_mut().for_each(|client| client.raw(b"\r\n").expect("it listens"));
    let replies: Vec<Reply> = clients.iter_mut().map(|client| client.reply().expect("a reply")).collect();
    let unknown =
        replies.iter().filter(|reply| matches!(reply, Reply::Error(why) if why.starts_with("UNCERTAIN"))).count();
    let taken = replies.iter().filter(|reply| **reply == Reply::Simple("OK".into())).count();
    eprintln!("{taken} of {} are acknowledged, of {unknown} nothing is known", replies.len());
    assert_eq!(taken + unknown, replies.len(), "{replies:?}");
    for key in &keys {
        until("the range takes writes", Duration::from_secs(20), || {
            mesh.ask(pair[0], &["SET", key, "small"]).expect("a reply") == Reply::Simple("OK".into())
        });
    }
}
