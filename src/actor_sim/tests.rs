//! Random seeds, and scenarios with one kind of fault each.

use std::time::Duration;

use bytes::Bytes;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::interval;

use super::client::Connection;
use super::server::Termination;
use super::world::{Plan, RANGES, WELL_WITHIN, World, play};
use crate::actors::runtime::exit::Exit;
use crate::actors::runtime::faults::{Fault, Target};
use keyval_messages::client::Reply;
use keyval_messages::peer::PROTOCOL;
use keyval_settings::OnTerm;
use keyval_sim::network::Host;
use keyval_sim::world::Told;
use keyval_types::RangeId;

/// How long a seed does harm.
const FAULT_PERIOD: Duration = Duration::from_secs(20);

/// What a run comes to.
#[derive(Debug, PartialEq, Eq)]
struct Run {
    digest: u64,
    events: u64,
    answered: u64,
    unanswered: u64,
    endings: Vec<(Host, Termination)>,
}

fn run(seed: u64) -> Result<Run, String> {
    play(seed, Plan::draw, async |world: &mut World| {
        world.until("the mesh is whole", WELL_WITHIN, World::is_whole).await?;
        world.start_clients();
        world.inject_faults(FAULT_PERIOD).await?;
        world.recover().await?;
        let (digest, events) = world.network.digest();
        let (answered, unanswered) = world.history.operations();
        Ok(Run { digest, events, answered, unanswered, endings: std::mem::take(&mut world.endings) })
    })
}

/// Plays one seed, or the one that is asked for.
fn seeds(seeds: std::ops::Range<u64>) {
    let asked = std::env::var("KEYVAL_SEED").ok().map(|seed| seed.parse::<u64>().expect("KEYVAL_SEED is a number"));
    let seeds = asked.map_or(seeds, |seed| seed..seed + 1);
    for seed in seeds {
        match run(seed) {
            Ok(run) if asked.is_some() => eprintln!("seed {seed}: {run:?}"),
            Ok(run) => assert!(run.answered > 1_000, "seed {seed}: only {} operations were answered", run.answered),
            Err(why) => panic!(
                "seed {seed}: {why}\nagain: KEYVAL_SEED={seed} cargo test --lib actor_sim::tests::seeds_1_to_10 -- --nocapture"
            ),
        }
    }
}

#[test]
fn seeds_1_to_10() {
    seeds(1..11);
}

#[test]
fn seeds_11_to_20() {
    seeds(11..21);
}

#[test]
fn one_seed_is_one_run() {
    // Two short ones.
    let first = run(8).expect("a good run");
    assert_eq!(first, run(8).expect("a good run"));
    assert_ne!(first.digest, run(12).expect("a good run").digest);
}

/// A mesh of the usual kind that is whole, with clients at work; then the scenario.
pub(super) fn scenario(plan: Plan, tell: impl AsyncFnOnce(&mut World) -> Result<(), String>) {
    let told = play(
        7,
        |_| plan,
        async |world: &mut World| {
            world.until("the mesh is whole", WELL_WITHIN, World::is_whole).await?;
            world.start_clients();
            world.pass(Duration::from_secs(1)).await?;
            tell(world).await?;
            world.recover().await
        },
    );
    told.unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn an_actor_that_stops_ends_its_node_and_no_other() {
    scenario(Plan::USUAL, async |world| {
        for (index, target) in Target::ALL.into_iter().enumerate().map(|(count, target)| (count % 3, target)) {
            world.may_fail[index] = true;
            world.servers[index].node().expect("it lives").faults.inject(target, Fault::Stop);
            world.until("its node has ended", WELL_WITHIN, |world| !world.endings.is_empty()).await?;
            let (host, termination) = world.endings.pop().expect("just seen");
            assert_eq!(host, Host(index), "{target:?}");
            assert!(matches!(termination, Termination::Exited(_, Exit::Error)), "{target:?}: {termination:?}");
            world.until("the mesh is whole again", WELL_WITHIN, World::is_whole).await?;
        }
        assert_eq!(world.endings, []);
        Ok(())
    });
}

#[test]
fn a_panic_of_an_actor_ends_its_node_at_once_and_no_other() {
    scenario(Plan::USUAL, async |world| {
        for (index, target) in Target::ALL.into_iter().enumerate().map(|(count, target)| (count % 3, target)) {
            world.servers[index].node().expect("it lives").faults.inject(target, Fault::Panic);
            world.pass(Duration::from_millis(25)).await?;
            let (host, termination) = world.endings.pop().expect("it has ended");
            assert_eq!(host, Host(index), "{target:?}");
            assert!(matches!(termination, Termination::Panicked(_)), "{target:?}: {termination:?}");
            world.until("the mesh is whole again", WELL_WITHIN, World::is_whole).await?;
        }
        assert_eq!(world.endings, []);
        Ok(())
    });
}

#[test]
fn nodes_that_are_told_to_end_hand_over_and_end_in_order() {
    for on_term in [OnTerm::Restart, OnTerm::Leave] {
        scenario(Plan { on_term, servers: 4, ..Plan::USUAL }, async |world| {
            for index in 0..4 {
                world.servers[index].terminate();
                world.until("it has ended", WELL_WITHIN, |world| !world.endings.is_empty()).await?;
                let (host, termination) = world.endings.pop().expect("just seen");
                assert_eq!(host, Host(index));
                let wanted = if on_term == OnTerm::Leave { Exit::Left } else { Exit::Clean };
                assert!(
                    matches!(termination, Termination::Exited(_, ending) if ending == wanted),
                    "{on_term:?}: {termination:?}"
                );
                world.until("the mesh is whole again", WELL_WITHIN, World::is_whole).await?;
            }
            Ok(())
        });
    }
}

/// A node ends in order, and another build takes its place.
pub(super) async fn replace(world: &mut World, index: usize, versions: (u16, u16)) -> Result<(), String> {
    world.servers[index].versions = versions;
    world.servers[index].terminate();
    world.until("it has ended", WELL_WITHIN, |world| !world.endings.is_empty()).await?;
    world.endings.clear();
    Ok(())
}

#[test]
fn builds_are_replaced_one_after_the_other_while_two_versions_of_the_protocol_are_spoken() {
    scenario(Plan { servers: 4, ..Plan::USUAL }, async |world| {
        // All speak one alone; then each learns the next as well; then each forgets the old.
        let (old, new) = (PROTOCOL.1, PROTOCOL.1 + 1);
        for versions in [(old, new), (new, new)] {
            for index in 0..4 {
                replace(world, index, versions).await?;
                world.until("the mesh is whole again", WELL_WITHIN, World::is_whole).await?;
            }
        }
        // One that goes back to the old has nobody to speak with, and harms nobody.
        replace(world, 3, (old, old)).await?;
        world.pass(Duration::from_secs(10)).await?;
        assert!(!world.is_whole(), "nobody speaks with it");
        assert_eq!(world.endings, []);
        replace(world, 3, (new, new + 1)).await?;
        world.until("the mesh is whole again", WELL_WITHIN, World::is_whole).await
    });
}

#[test]
fn full_mailboxes_lose_nothing() {
    scenario(Plan { mailbox: 2, clients: 24, ..Plan::USUAL }, async |world| {
        for (count, target) in Target::ALL.into_iter().enumerate() {
            let node = world.servers[count % 3].node().expect("it lives");
            node.faults.inject(target, Fault::Stall(Duration::from_millis(1500)));
            world.pass(Duration::from_secs(1)).await?;
            // Peers' beacons and forwards come all the time; what others hear is said less often.
            let is_busy = matches!(target, Target::Heartbeat | Target::Store);
            assert!(!is_busy || node.faults.is_mailbox_full(target), "{target:?}");
            world.pass(Duration::from_secs(2)).await?;
        }
        Ok(())
    });
}

/// A key of such a range that the node of this name heads.
pub(super) async fn key_headed_by(world: &World, name: &str, is_meant: impl Fn(RangeId) -> bool) -> String {
    for key in (0..100).map(|number| format!("key:{number}")) {
        let told = world.ask(0, &["MESH".into(), "LOCATE".into(), key.clone()]).await;
        let Told::Reply(Reply::Bulk(text)) = told else { panic!("{told:?}") };
        let location: serde_json::Value = serde_json::from_slice(&text).expect("JSON");
        if location["head"]["name"] == name && is_meant(RangeId::of_key(key.as_bytes(), usize::from(RANGES))) {
            return key;
        }
    }
    panic!("{name} heads none");
}

#[test]
fn no_worker_acknowledges_a_write_that_its_follower_lacks() {
    // All four together are shorter than a follower may be silent.
    const PATIENCE: Duration = Duration::from_millis(80);
    scenario(Plan { servers: 2, clients: 0, ..Plan::USUAL }, async |world| {
        world.pass(Duration::from_secs(5)).await?;
        let mut writes = Vec::new();
        for worker in 0..2 {
            let key = key_headed_by(world, "n1", |range| range.worker(2) == worker).await;
            // Workers take clients in turn: of two one has the key at hand, and the other sends a bundle.
            for name in 0..2 {
                let door = world.servers[0].settings.client.listen;
                let client = Connection::to(&world.network, name, door).await.ok_or("it does not listen")?;
                writes.push((client, vec!["SET".into(), Bytes::from(key.clone()), "1".into()]));
            }
        }
        for (is_paused, expected) in [(false, Told::Reply(Reply::ok())), (true, Told::Nothing)] {
            world.servers[1].pause(is_paused);
            for (client, write) in &mut writes {
                assert_eq!(client.ask(vec![write.clone()], PATIENCE).await[0], expected);
            }
        }
        Ok(())
    });
}

#[test]
fn a_write_to_a_head_that_falls_silent_is_answered_though_nobody_else_asks() {
    scenario(Plan { clients: 0, ..Plan::USUAL }, async |world| {
        // Heads change in rounds: until then it may head nothing.
        world.pass(Duration::from_secs(5)).await?;
        let write = ["SET".into(), key_headed_by(world, "n3", |_| true).await, "1".into()];
        world.servers[2].pause(true);
        let told = world.ask(0, &write).await;
        assert!(matches!(&told, Told::Reply(Reply::Error(why)) if why.starts_with("UNCERTAIN")), "{told:?}");
        Ok(())
    });
}

#[test]
fn what_is_deleted_behind_the_clients_backs_is_found() {
    for (kind, rule) in [("key", "registers"), ("counter", "counters")] {
        let judged = play(
            7,
            |_| Plan { clients: 12, ..Plan::USUAL },
            async |world: &mut World| {
                world.until("the mesh is whole", WELL_WITHIN, World::is_whole).await?;
                world.start_clients();
                world.pass(Duration::from_secs(3)).await?;
                for number in 0..12 {
                    world.ask(0, &["DEL".into(), format!("{kind}:{number}")]).await;
                }
                world.pass(Duration::from_secs(3)).await?;
                world.history.check_all()
            },
        );
        assert!(judged.is_err_and(|why| why.contains(rule)), "{kind}");
    }
}

/// How often a node and its client take memory in a life in which the client says a command so many times at once, a thousand times over.
fn allocations(command: &str, reply: &str, (times, workers): (usize, usize)) -> u64 {
    let (said, expected) = (command.repeat(times), reply.repeat(times));
    let mut heard = vec![0; expected.len()];
    let life = async |world: &mut World| {
        world.until("the mesh is whole", WELL_WITHIN, World::is_whole).await.expect("one node is soon whole");
        world.pass(Duration::from_secs(2)).await.expect("nothing happens");
        let set = world.ask(0, &["SET".into(), "k".into(), "value".into()]).await;
        assert!(matches!(set, Told::Reply(Reply::Simple(_))), "{set:?}");
        let door = world.servers[0].settings.client.listen;
        let mut connection = Connection::to(&world.network, 0, door).await.expect("it listens");
        // All lives are equally long, so the node does as much by itself in each.
        let mut turns = interval(Duration::from_millis(10));
        for _ in 0..1_000 {
            turns.tick().await;
            connection.exchange(said.as_bytes(), &mut heard).await.expect("it answers");
            assert_eq!(heard, expected.as_bytes());
        }
        turns.tick().await;
    };
    let plan = Plan { servers: 1, copies: 1, workers, ..Plan::USUAL };
    allocation_counter::measure(|| play(7, |_| plan, life)).count_total
}

#[test]
fn a_get_takes_no_memory() {
    const GET: &str = "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
    let at_rest = allocations("", "", (0, 1));
    for times in [1, 64] {
        let more = allocations(GET, "$5\r\nvalue\r\n", (times, 1)).saturating_sub(at_rest);
        // The first ones make the buffers.
        assert!(more < 30, "{more} allocations for {times} thousand GETs");
    }
    let routed = allocations("*1\r\n$6\r\nDBSIZE\r\n", ":1\r\n", (1, 1)).saturating_sub(at_rest);
    assert!(routed >= 1_000, "the allocations of a routed command are not counted: {routed}");
}

#[test]
fn any_command_of_one_slot_runs_without_allocating() {
    let at_rest = allocations("", "", (0, 1));
    for (command, reply) in [
        ("*2\r\n$6\r\nSTRLEN\r\n$1\r\nk\r\n", ":5\r\n"),
        ("*2\r\n$5\r\nGETEX\r\n$1\r\nk\r\n", "$5\r\nvalue\r\n"),
        ("*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n$2\r\nNX\r\n", "$-1\r\n"),
    ] {
        let more = allocations(command, reply, (1, 1)).saturating_sub(at_rest);
        assert!(more < 30, "{more} allocations for a thousand of {command:?}");
    }
}

#[test]
fn a_connection_command_leaves_the_rest_of_its_pipeline_on_the_fast_path() {
    const PING: &str = "*1\r\n$4\r\nPING\r\n";
    let (gets, values) = ("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".repeat(16), "$5\r\nvalue\r\n".repeat(16));
    let alone = allocations(PING, "+PONG\r\n", (1, 1));
    let followed = allocations(&format!("{PING}{gets}"), &format!("+PONG\r\n{values}"), (1, 1));
    assert!(followed < alone + 30, "{followed} allocations with 16,000 GETs, {alone} without");
}

#[test]
fn commands_on_keys_of_any_kind_take_no_memory_where_there_is_no_such_key() {
    let at_rest = allocations("", "", (0, 1));
    for (name, told) in [("DEL", ":0\r\n"), ("EXISTS", ":0\r\n"), ("TTL", ":-2\r\n")] {
        let said = format!("*2\r\n${}\r\n{name}\r\n$4\r\nnone\r\n", name.len());
        let more = allocations(&said, told, (1, 1)).saturating_sub(at_rest);
        assert!(more < 30, "{more} allocations for a thousand of {name}");
    }
}

#[test]
fn what_other_workers_are_asked_takes_memory_for_each_of_them_and_not_for_each_command() {
    let gets = (10..74).map(|key| format!("*2\r\n$3\r\nGET\r\n$3\r\nk{key}\r\n")).collect::<Vec<_>>().concat();
    let at_rest = allocations("", "", (0, 2));
    let more = allocations(&gets, &"$-1\r\n".repeat(64), (1, 2)) - at_rest;
    assert!(more < 32_000, "{more} allocations for 64 thousand GETs");
    let mget = format!("*65\r\n$4\r\nMGET\r\n{}", gets.replace("*2\r\n$3\r\nGET\r\n", ""));
    let more = allocations(&mget, &format!("*64\r\n{}", "$-1\r\n".repeat(64)), (1, 2)) - at_rest;
    assert!(more < 48_000, "{more} allocations for a thousand MGETs of 64 keys");
}

/// What a client is told that says the same pipelines to a mesh of whatever kind.
fn pipelines(plan: Plan) -> Vec<Told> {
    let mut random = ChaCha8Rng::seed_from_u64(3);
    let (long, mut told) = ("v".repeat(2_000), Vec::new());
    scenario(Plan { clients: 0, ..plan }, async |world| {
        let door = world.servers[0].settings.client.listen;
        let mut connection = Connection::to(&world.network, 0, door).await.ok_or("it does not listen")?;
        for _ in 0..120 {
            // Of a hundred commands so many are of the kinds that go the long way.
            let (count, odd) = (1 << random.gen_range(0..10), [0, 0, 2, 30][random.gen_range(0..4)]);
            // Some only read, but for their first few.
            let writing = if random.gen_ratio(1, 3) { random.gen_range(0..4) } else { count };
            let command = |number: usize| {
                let [key, other] = [(); 2].map(|()| format!("k{}", random.gen_range(0..40)));
                let line = match (random.gen_ratio(odd, 100), random.gen_range(0..20)) {
                    (_, 0..12) if number >= writing => format!("MGET {key} {other} {key} none"),
                    (_, 12 | 13) if number >= writing => format!("EXISTS {key}"),
                    _ if number >= writing => format!("GET {key}"),
                    (false, 0..4) => format!("GET {key}"),
                    (false, 4..6) => format!("EXISTS {key}"),
                    (false, 6) => format!("DEL {key}"),
                    (false, 7) => format!("EXPIRE {key} 1000"),
                    (false, 8..13) => format!("SET {key} {number}"),
                    (false, 13..17) => format!("INCR {key}"),
                    (false, 17) => format!("SET {key} {long}"),
                    (false, _) => format!("SET {key} {number} EX 1000"),
                    (true, 0..8) => format!("GETDEL {key}"),
                    (true, 8..16) => format!("MGET {key} {other}"),
                    (true, _) => format!("ECHO {number}"),
                };
                line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
            };
            told.extend(connection.ask((0..count).map(command).collect(), Duration::from_secs(10)).await);
        }
        Ok(())
    });
    told
}

#[test]
fn pipelines_are_told_the_same_however_many_workers_and_copies_there_are() {
    let alone = pipelines(Plan { servers: 1, copies: 1, workers: 1, ..Plan::USUAL });
    assert!(alone.iter().all(|told| matches!(told, Told::Reply(_))));
    for (servers, copies, read_any) in [(1, 1, false), (2, 2, false), (2, 2, true), (3, 2, true)] {
        let told = pipelines(Plan { servers, copies, workers: 3, read_any, ..Plan::USUAL });
        let other = alone.iter().zip(&told).position(|(alone, told)| alone != told);
        assert_eq!(other.map(|at| (at, &alone[at], &told[at])), None, "{servers} nodes, read_any {read_any}");
    }
}

#[test]
fn a_worker_that_stands_still_is_given_up_and_what_it_says_later_is_told_nobody() {
    scenario(Plan { servers: 1, copies: 1, clients: 0, ..Plan::USUAL }, async |world| {
        let keys = (0..).map(|number| format!("k{number}"));
        let mut of_first = keys.filter(|key| RangeId::of_key(key.as_bytes(), usize::from(RANGES)).worker(2) == 0);
        let key = Bytes::from(of_first.next().expect("half of all are"));
        let (add, get) = (vec!["INCR".into(), key.clone()], vec!["GET".into(), key]);
        let door = world.servers[0].settings.client.listen;
        // Workers take clients in turn: one of two is not the first worker's.
        let mut clients = Vec::new();
        for name in 0..2 {
            clients.push(Connection::to(&world.network, name, door).await.ok_or("it does not listen")?);
        }
        let mut given_up = 0;
        for client in &mut clients {
            world.servers[0]
                .node()
                .expect("it lives")
                .faults
                .inject(Target::Store, Fault::Stall(Duration::from_secs(5)));
            let told = client.ask(vec![add.clone(), get.clone()], Duration::from_secs(10)).await;
            let is = |told: &Told, code| matches!(told, Told::Reply(Reply::Error(text)) if text.starts_with(code));
            given_up += usize::from(is(&told[0], "UNCERTAIN") && is(&told[1], "TRYAGAIN"));
            // It waits for this when the worker goes on.
            let told = client.ask(vec![get.clone()], Duration::from_secs(10)).await;
            assert!(matches!(&told[..], [Told::Reply(Reply::Bulk(_) | Reply::Null)]), "{told:?}");
            world.pass(Duration::from_secs(8)).await?;
        }
        assert_eq!(given_up, 1);
        Ok(())
    });
}
