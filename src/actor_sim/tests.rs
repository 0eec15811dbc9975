//! Random seeds, and scenarios with one kind of fault each.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use keyval_dictionary::spread::Spread;
use keyval_messages::client::Reply;
use keyval_messages::peer::PROTOCOL;
use keyval_settings::OnTerm;
use keyval_sim::network::Host;
use keyval_sim::world::RequestOutcome;
use keyval_types::RangeId;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::interval;

use super::client::Connection;
use super::server::Termination;
use super::world::{Plan, RANGES, RECOVERY_TIMEOUT, World, run_simulation};
use crate::actors::runtime::exit::Exit;
use crate::actors::runtime::faults::{Fault, Target};

/// How long each seed injects faults.
const FAULT_PERIOD: Duration = Duration::from_secs(20);

/// The result of a run, compared to check determinism.
#[derive(Debug, PartialEq, Eq)]
struct Run {
    digest: u64,
    events: u64,
    answered: u64,
    unanswered: u64,
    terminations: Vec<(Host, Termination)>,
}

fn run(seed: u64) -> Result<Run, String> {
    run_simulation(seed, Plan::draw, async |world: &mut World| {
        world.until("the mesh is healthy", RECOVERY_TIMEOUT, World::is_healthy).await?;
        world.start_clients();
        world.inject_faults(FAULT_PERIOD).await?;
        world.recover().await?;
        let (digest, events) = world.network.digest();
        let (answered, unanswered) = world.history.operations();
        Ok(Run { digest, events, answered, unanswered, terminations: std::mem::take(&mut world.terminations) })
    })
}

/// Runs these seeds, or only the one in `KEYVAL_SEED`.
fn seeds(seeds: std::ops::Range<u64>) {
    let requested = std::env::var("KEYVAL_SEED").ok().map(|seed| seed.parse::<u64>().expect("KEYVAL_SEED is a number"));
    let seeds = requested.map_or(seeds, |seed| seed..seed + 1);
    for seed in seeds {
        match run(seed) {
            Ok(run) if requested.is_some() => eprintln!("seed {seed}: {run:?}"),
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
fn the_same_seed_gives_the_same_run() {
    // Seeds 8 and 12 are quick to run.
    let first = run(8).expect("a good run");
    assert_eq!(first, run(8).expect("a good run"));
    assert_ne!(first.digest, run(12).expect("a good run").digest);
}

/// Starts a mesh with clients, runs the scenario once the mesh is healthy, and then checks that it recovers.
pub(super) fn scenario(plan: Plan, steps: impl AsyncFnOnce(&mut World) -> Result<(), String>) {
    let result = run_simulation(
        7,
        |_| plan,
        async |world: &mut World| {
            world.until("the mesh is healthy", RECOVERY_TIMEOUT, World::is_healthy).await?;
            world.start_clients();
            world.advance(Duration::from_secs(1)).await?;
            steps(world).await?;
            world.recover().await
        },
    );
    result.unwrap_or_else(|why| panic!("{why}"));
}

#[test]
fn sessions_and_shards_that_keep_changing_their_workers_break_no_rule() {
    for spread in [Spread::Auto, Spread::Always] {
        scenario(Plan { workers: 3, uses_all_workers: false, spread, ..Plan::DEFAULT }, async |world| {
            let mut most_connections = 0;
            let mut with_shards = BTreeSet::new();
            for _ in 0..60 {
                world.vary_workers();
                world.advance(Duration::from_millis(100)).await?;
                for node in world.servers.iter().map(|server| server.node().expect("it runs")) {
                    most_connections = most_connections.max(node.stats[2].connections.load(Ordering::Relaxed));
                    with_shards.insert(node.published().expect("it has joined").dictionary.workers_with_shards(3));
                }
            }
            assert!(most_connections > 0, "no session has moved");
            assert_eq!(with_shards.len() > 1, spread == Spread::Always, "{with_shards:?} workers had shards");
            Ok(())
        });
    }
}

#[test]
fn an_actor_that_stops_ends_its_node_and_no_other() {
    scenario(Plan::DEFAULT, async |world| {
        for (index, target) in Target::ALL.into_iter().enumerate().map(|(count, target)| (count % 3, target)) {
            world.may_fail[index] = true;
            world.servers[index].node().expect("the node is running").faults.inject(target, Fault::Stop);
            world
                .until("the actor's node has exited", RECOVERY_TIMEOUT, |world| !world.terminations.is_empty())
                .await?;
            let (host, termination) = world.terminations.pop().expect("an exit was just recorded");
            assert_eq!(host, Host(index), "{target:?}");
            assert!(matches!(termination, Termination::Exited(_, Exit::Error)), "{target:?}: {termination:?}");
            world.until("the mesh is healthy again", RECOVERY_TIMEOUT, World::is_healthy).await?;
        }
        assert_eq!(world.terminations, []);
        Ok(())
    });
}

#[test]
fn a_panic_of_an_actor_ends_its_node_at_once_and_no_other() {
    scenario(Plan::DEFAULT, async |world| {
        for (index, target) in Target::ALL.into_iter().enumerate().map(|(count, target)| (count % 3, target)) {
            world.servers[index].node().expect("the node is running").faults.inject(target, Fault::Panic);
            world.advance(Duration::from_millis(25)).await?;
            let (host, termination) = world.terminations.pop().expect("the node has exited");
            assert_eq!(host, Host(index), "{target:?}");
            assert!(matches!(termination, Termination::Panicked(_)), "{target:?}: {termination:?}");
            world.until("the mesh is healthy again", RECOVERY_TIMEOUT, World::is_healthy).await?;
        }
        assert_eq!(world.terminations, []);
        Ok(())
    });
}

#[test]
fn terminated_nodes_hand_over_and_exit_cleanly() {
    for on_term in [OnTerm::Restart, OnTerm::Leave] {
        scenario(Plan { on_term, servers: 4, ..Plan::DEFAULT }, async |world| {
            for index in 0..4 {
                world.servers[index].terminate();
                world.until("the node has exited", RECOVERY_TIMEOUT, |world| !world.terminations.is_empty()).await?;
                let (host, termination) = world.terminations.pop().expect("an exit was just recorded");
                assert_eq!(host, Host(index));
                let wanted = if on_term == OnTerm::Leave { Exit::Left } else { Exit::Clean };
                assert!(
                    matches!(termination, Termination::Exited(_, ending) if ending == wanted),
                    "{on_term:?}: {termination:?}"
                );
                world.until("the mesh is healthy again", RECOVERY_TIMEOUT, World::is_healthy).await?;
            }
            Ok(())
        });
    }
}

/// Stops a node gracefully, so that it restarts as a build with these peer protocol versions.
pub(super) async fn replace(world: &mut World, index: usize, versions: (u16, u16)) -> Result<(), String> {
    world.servers[index].versions = versions;
    world.servers[index].terminate();
    world.until("the node has exited", RECOVERY_TIMEOUT, |world| !world.terminations.is_empty()).await?;
    world.terminations.clear();
    Ok(())
}

#[test]
fn a_rolling_upgrade_crosses_a_protocol_version() {
    scenario(Plan { servers: 4, ..Plan::DEFAULT }, async |world| {
        // All nodes start with only the old version. Each is upgraded to support both, and then only the new one.
        let (old, new) = (PROTOCOL.1, PROTOCOL.1 + 1);
        for versions in [(old, new), (new, new)] {
            for index in 0..4 {
                replace(world, index, versions).await?;
                world.until("the mesh is healthy again", RECOVERY_TIMEOUT, World::is_healthy).await?;
            }
        }
        // A node rolled back to the old version cannot connect, and must not disturb the others.
        replace(world, 3, (old, old)).await?;
        world.advance(Duration::from_secs(10)).await?;
        assert!(!world.is_healthy(), "the old build must not connect");
        assert_eq!(world.terminations, []);
        replace(world, 3, (new, new + 1)).await?;
        world.until("the mesh is healthy again", RECOVERY_TIMEOUT, World::is_healthy).await
    });
}

#[test]
fn full_mailboxes_lose_nothing() {
    scenario(Plan { mailbox: 2, clients: 24, ..Plan::DEFAULT }, async |world| {
        for (count, target) in Target::ALL.into_iter().enumerate() {
            let node = world.servers[count % 3].node().expect("the node is running");
            node.faults.inject(target, Fault::Stall(Duration::from_millis(1500)));
            world.advance(Duration::from_secs(1)).await?;
            // Only heartbeats and chain frames arrive often enough to fill a mailbox in this time.
            let is_busy = matches!(target, Target::Heartbeat | Target::Store);
            assert!(!is_busy || node.faults.is_mailbox_full(target), "{target:?}");
            world.advance(Duration::from_secs(2)).await?;
        }
        Ok(())
    });
}

/// A key whose range is headed by the named node and satisfies the predicate.
pub(super) async fn key_headed_by(world: &World, name: &str, is_wanted: impl Fn(RangeId) -> bool) -> String {
    for key in (0..100).map(|number| format!("key:{number}")) {
        let result = world.ask(0, &["MESH".into(), "LOCATE".into(), key.clone()]).await;
        let RequestOutcome::Reply(Reply::Bulk(text)) = result else { panic!("{result:?}") };
        let location: serde_json::Value = serde_json::from_slice(&text).expect("JSON");
        if location["head"]["name"] == name && is_wanted(RangeId::of_key(key.as_bytes(), usize::from(RANGES))) {
            return key;
        }
    }
    panic!("{name} heads none");
}

#[test]
fn no_worker_acknowledges_a_write_that_its_follower_lacks() {
    // The four waits together must be shorter than the failure timeout, or the follower would be removed.
    const TIMEOUT: Duration = Duration::from_millis(80);
    scenario(Plan { servers: 2, clients: 0, ..Plan::DEFAULT }, async |world| {
        world.advance(Duration::from_secs(5)).await?;
        let mut writes = Vec::new();
        for worker in 0..2 {
            let key = key_headed_by(world, "n1", |range| range.worker(2) == worker).await;
            // Clients are assigned to workers in turn, so one of these writes directly and the other through its router.
            for name in 0..2 {
                let address = world.servers[0].settings.client.listen;
                let client = Connection::to(&world.network, name, address).await.ok_or("the node is not listening")?;
                writes.push((client, vec!["SET".into(), Bytes::from(key.clone()), "1".into()]));
            }
        }
        for (is_paused, expected) in [(false, RequestOutcome::Reply(Reply::ok())), (true, RequestOutcome::Nothing)] {
            world.servers[1].pause(is_paused);
            for (client, write) in &mut writes {
                assert_eq!(client.ask(vec![write.clone()], TIMEOUT).await[0], expected);
            }
        }
        Ok(())
    });
}

#[test]
fn a_write_to_a_frozen_head_gets_a_reply_without_other_traffic() {
    scenario(Plan { clients: 0, ..Plan::DEFAULT }, async |world| {
        // Heads are balanced gradually, so at first n3 may head no range.
        world.advance(Duration::from_secs(5)).await?;
        let write = ["SET".into(), key_headed_by(world, "n3", |_| true).await, "1".into()];
        world.servers[2].pause(true);
        assert_eq!(world.ask(0, &write).await, RequestOutcome::Reply(Reply::ok()));
        Ok(())
    });
}

#[test]
fn the_checkers_detect_keys_deleted_outside_the_workload() {
    for (kind, rule) in [("key", "registers"), ("counter", "counters")] {
        let verdict = run_simulation(
            7,
            |_| Plan { clients: 12, ..Plan::DEFAULT },
            async |world: &mut World| {
                world.until("the mesh is healthy", RECOVERY_TIMEOUT, World::is_healthy).await?;
                world.start_clients();
                world.advance(Duration::from_secs(3)).await?;
                for number in 0..12 {
                    world.ask(0, &["DEL".into(), format!("{kind}:{number}")]).await;
                }
                world.advance(Duration::from_secs(3)).await?;
                world.history.check_all()
            },
        );
        assert!(verdict.is_err_and(|why| why.contains(rule)), "{kind}");
    }
}

/// Counts the allocations of a node and its client in a run with 1,000 pipelines, each repeating `command` `times` times.
fn allocations(command: &str, reply: &str, (times, workers): (usize, usize)) -> u64 {
    let (request, expected) = (command.repeat(times), reply.repeat(times));
    let mut response = vec![0; expected.len()];
    let run_pipelines = async |world: &mut World| {
        world
            .until("the mesh is healthy", RECOVERY_TIMEOUT, World::is_healthy)
            .await
            .expect("a single node becomes healthy");
        world.advance(Duration::from_secs(2)).await.expect("no fault was injected");
        let set = world.ask(0, &["SET".into(), "k".into(), "value".into()]).await;
        assert!(matches!(set, RequestOutcome::Reply(Reply::Simple(_))), "{set:?}");
        let address = world.servers[0].settings.client.listen;
        let mut connection = Connection::to(&world.network, 0, address).await.expect("the node is listening");
        // All runs are equally long, so the node's background work allocates the same in each.
        let mut turns = interval(Duration::from_millis(10));
        for _ in 0..1_000 {
            turns.tick().await;
            connection.exchange(request.as_bytes(), &mut response).await.expect("the node replies");
            assert_eq!(response, expected.as_bytes());
        }
        turns.tick().await;
    };
    let plan = Plan { servers: 1, copies: 1, workers, ..Plan::DEFAULT };
    allocation_counter::measure(|| run_simulation(7, |_| plan, run_pipelines)).count_total
}

#[test]
fn a_get_does_not_allocate() {
    const GET: &str = "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
    let baseline = allocations("", "", (0, 1));
    for times in [1, 64] {
        let more = allocations(GET, "$5\r\nvalue\r\n", (times, 1)).saturating_sub(baseline);
        // The first commands allocate the buffers.
        assert!(more < 30, "{more} allocations for {times} thousand GETs");
    }
    let keys = "*2\r\n$4\r\nKEYS\r\n$1\r\n*\r\n";
    let routed = allocations(keys, "*1\r\n$1\r\nk\r\n", (1, 1)).saturating_sub(baseline);
    assert!(routed >= 1_000, "the allocations of a routed command are not counted: {routed}");
}

#[test]
fn any_command_of_one_slot_runs_without_allocating() {
    let baseline = allocations("", "", (0, 1));
    for (command, reply) in [
        ("*2\r\n$6\r\nSTRLEN\r\n$1\r\nk\r\n", ":5\r\n"),
        ("*2\r\n$5\r\nGETEX\r\n$1\r\nk\r\n", "$5\r\nvalue\r\n"),
        ("*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n$2\r\nNX\r\n", "$-1\r\n"),
    ] {
        let more = allocations(command, reply, (1, 1)).saturating_sub(baseline);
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
fn generic_commands_on_a_missing_key_do_not_allocate() {
    let baseline = allocations("", "", (0, 1));
    for (name, result) in [("DEL", ":0\r\n"), ("EXISTS", ":0\r\n"), ("TTL", ":-2\r\n")] {
        let request = format!("*2\r\n${}\r\n{name}\r\n$4\r\nnone\r\n", name.len());
        let more = allocations(&request, result, (1, 1)).saturating_sub(baseline);
        assert!(more < 30, "{more} allocations for a thousand of {name}");
    }
}

#[test]
fn bundles_allocate_per_worker_and_not_per_command() {
    let gets = (10..74).map(|key| format!("*2\r\n$3\r\nGET\r\n$3\r\nk{key}\r\n")).collect::<Vec<_>>().concat();
    let baseline = allocations("", "", (0, 2));
    let more = allocations(&gets, &"$-1\r\n".repeat(64), (1, 2)) - baseline;
    assert!(more < 32_000, "{more} allocations for 64 thousand GETs");
}

/// The replies to a fixed sequence of random pipelines, which should not depend on the shape of the mesh.
fn pipelines(plan: Plan) -> Vec<RequestOutcome> {
    let mut random = ChaCha8Rng::seed_from_u64(3);
    let (long, mut result) = ("v".repeat(2_000), Vec::new());
    scenario(Plan { clients: 0, ..plan }, async |world| {
        let address = world.servers[0].settings.client.listen;
        let mut connection = Connection::to(&world.network, 0, address).await.ok_or("the node is not listening")?;
        for _ in 0..120 {
            // `odd` is the percentage of commands drawn from the less common kinds, which may leave the fast path.
            let (count, odd) = (1 << random.gen_range(0..10), [0, 0, 2, 30][random.gen_range(0..4)]);
            // Some pipelines only read after their first few commands.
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
            result.extend(connection.ask((0..count).map(command).collect(), Duration::from_secs(10)).await);
        }
        Ok(())
    });
    result
}

#[test]
fn pipeline_replies_do_not_depend_on_the_number_of_workers_or_replicas() {
    let alone = pipelines(Plan { servers: 1, copies: 1, workers: 1, ..Plan::DEFAULT });
    assert!(alone.iter().all(|result| matches!(result, RequestOutcome::Reply(_))));
    for (servers, copies, read_any) in [(1, 1, false), (2, 2, false), (2, 2, true), (3, 2, true)] {
        let result = pipelines(Plan { servers, copies, workers: 3, read_any, ..Plan::DEFAULT });
        let other = alone.iter().zip(&result).position(|(alone, result)| alone != result);
        assert_eq!(other.map(|at| (at, &alone[at], &result[at])), None, "{servers} nodes, read_any {read_any}");
    }
}

#[test]
fn a_stalled_worker_times_out_and_its_late_replies_are_discarded() {
    let park = Some(Duration::from_millis(1_500));
    scenario(Plan { servers: 1, copies: 1, clients: 0, park, ..Plan::DEFAULT }, async |world| {
        let keys = (0..).map(|number| format!("k{number}"));
        let mut of_first = keys.filter(|key| RangeId::of_key(key.as_bytes(), usize::from(RANGES)).worker(2) == 0);
        let key = Bytes::from(of_first.next().expect("half of all keys belong to the first worker"));
        let (add, get) = (vec!["INCR".into(), key.clone()], vec!["GET".into(), key]);
        let address = world.servers[0].settings.client.listen;
        // Clients are assigned to workers in turn, so one of these two is not on the stalled worker.
        let mut clients = Vec::new();
        for name in 0..2 {
            clients.push(Connection::to(&world.network, name, address).await.ok_or("the node is not listening")?);
        }
        let mut given_up = 0;
        for client in &mut clients {
            world.servers[0]
                .node()
                .expect("the node is running")
                .faults
                .inject(Target::Store, Fault::Stall(Duration::from_secs(5)));
            let result = client.ask(vec![add.clone(), get.clone()], Duration::from_secs(10)).await;
            let is = |result: &RequestOutcome, code| matches!(result, RequestOutcome::Reply(Reply::Error(text)) if text.starts_with(code));
            given_up += usize::from(is(&result[0], "UNCERTAIN") && is(&result[1], "TRYAGAIN"));
            // The worker resumes while this read is waiting, and its late replies must not be taken for the read's.
            let result = client.ask(vec![get.clone()], Duration::from_secs(10)).await;
            assert!(matches!(&result[..], [RequestOutcome::Reply(Reply::Bulk(_) | Reply::Null)]), "{result:?}");
            world.advance(Duration::from_secs(8)).await?;
        }
        assert_eq!(given_up, 1);
        Ok(())
    });
}
