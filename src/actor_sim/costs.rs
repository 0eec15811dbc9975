//! What a command costs on a mesh of three nodes, in counts over all nodes that no noise can change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use keyval_dictionary::Dictionary;
use keyval_dictionary::spread::Spread;
use keyval_messages::client::Reply;
use keyval_sim::world::RequestOutcome;
use keyval_types::RangeId;
use tokio::task::spawn_local;
use tokio::time::interval;

use super::client::Connection;
use super::world::{Plan, RECOVERY_TIMEOUT, World, run_simulation};
use crate::actors::state::stats::WorkerStats;

const MESH: Plan = Plan { clients: 0, workers: 1, ranges: 1024, ..Plan::DEFAULT };

const CLIENTS: usize = 50;

/// Every client sends one command in each turn.
const TURN: Duration = Duration::from_millis(20);
const TURNS: usize = 20;

const PATIENCE: Duration = Duration::from_secs(30);

const VALUE: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// Runs `steps` once the mesh has reached its layout.
fn on_settled_mesh<T>(plan: Plan, steps: impl AsyncFnOnce(&mut World) -> T) -> T {
    let settle = async |world: &mut World| {
        world.until("the mesh is healthy", RECOVERY_TIMEOUT, World::is_healthy).await.unwrap();
        let mut version = None;
        while version.replace(dictionary(world).version) != Some(dictionary(world).version) {
            world.advance(Duration::from_secs(3)).await.unwrap();
        }
        assert_eq!(shards_of(world, &keys("key", 1_000)) >= 3, plan.spread == Spread::Always, "the layout is wrong");
        steps(world).await
    };
    run_simulation(7, |_| plan, settle)
}

fn dictionary(world: &World) -> Arc<Dictionary> {
    world.servers[0].node().expect("it runs").adopted().expect("it has joined").dictionary.clone()
}

fn range_of(key: &str) -> RangeId {
    RangeId::of_key(key.as_bytes(), usize::from(MESH.ranges))
}

fn shards_of(world: &World, keys: &[String]) -> u64 {
    let dictionary = dictionary(world);
    keys.iter().map(|key| dictionary.shard_of(range_of(key))).collect::<BTreeSet<_>>().len() as u64
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}:{number}")).collect()
}

/// Keys that the first node forwards.
fn remote_keys(world: &World, prefix: &str, count: usize) -> Vec<String> {
    let dictionary = dictionary(world);
    let first = world.servers[0].node().expect("it runs").me.id;
    let is_remote = |key: &String| dictionary.chain(range_of(key)).head().expect("a head").node != first;
    (0..).map(|number| format!("{prefix}:{number}")).filter(is_remote).take(count).collect()
}

/// A command with the arguments for each key.
fn command(name: &str, keys: &[String]) -> Vec<Bytes> {
    let value = name.ends_with("SET").then_some(VALUE);
    let arguments = keys.iter().flat_map(|key| [Some(key.as_str()), value]).flatten();
    std::iter::once(name).chain(arguments).map(|word| Bytes::from(word.to_owned())).collect()
}

fn encoded(reply: &Reply) -> Vec<u8> {
    let mut bytes = bytes::BytesMut::new();
    keyval_resp::encode(reply, keyval_resp::Protocol::Resp2, &mut bytes);
    bytes.to_vec()
}

async fn connect(world: &World, name: usize) -> Connection {
    Connection::to(&world.network, name, world.servers[0].settings.client.listen).await.expect("it listens")
}

async fn ask(connection: &mut Connection, commands: Vec<Vec<Bytes>>) -> Reply {
    match connection.ask(commands, PATIENCE).await.pop() {
        Some(RequestOutcome::Reply(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

/// The sum of a counter over all nodes, once they have published it.
async fn total(world: &mut World, counter: fn(&WorkerStats) -> &AtomicU64) -> u64 {
    world.advance(Duration::from_secs(1)).await.unwrap();
    let nodes = world.servers.iter().map(|server| server.node().expect("it runs"));
    nodes.map(|node| node.stats.iter().map(|stats| counter(stats).load(Ordering::Relaxed)).sum::<u64>()).sum()
}

/// The allocations of a whole run, in which each client sends a command in each of the first `busy` turns.
fn allocations_of_run(name: &str, width: usize, reply: &Reply, busy: usize) -> u64 {
    let load = async |world: &mut World| {
        let mut clients = Vec::new();
        for client in 0..CLIENTS {
            let prefix = format!("client{client}");
            let keys =
                if width == 1 { remote_keys(world, &prefix, 2 * TURNS) } else { keys(&prefix, width * 2 * TURNS) };
            let mut connection = connect(world, client).await;
            assert_eq!(ask(&mut connection, vec![command("MSET", &keys)]).await, Reply::ok());
            let request = |keys| encoded(&Reply::Array(command(name, keys).into_iter().map(Reply::Bulk).collect()));
            clients.push((connection, keys.chunks(width).map(request).collect::<Vec<_>>()));
        }
        world.advance(Duration::from_secs(1)).await.unwrap();
        let run = |(mut connection, requests): (Connection, Vec<Vec<u8>>)| {
            let expected = encoded(reply);
            spawn_local(async move {
                let mut response = vec![0; expected.len()];
                // All runs are equally long, so the background work allocates the same in each.
                let mut turns = interval(TURN);
                for (turn, request) in requests.iter().enumerate() {
                    turns.tick().await;
                    if turn < busy {
                        connection.exchange(request, &mut response).await.expect("the node replies");
                        assert_eq!(response, expected);
                    }
                }
            })
        };
        for client in clients.into_iter().map(run).collect::<Vec<_>>() {
            client.await.expect("the client gets its replies");
        }
        world.advance(Duration::from_secs(1)).await.unwrap();
    };
    allocation_counter::measure(|| on_settled_mesh(MESH, load)).count_total
}

/// The allocations of one command with `width` keys, once the buffers have grown.
fn allocations(name: &str, width: usize, reply: &Reply) -> f64 {
    let [short, long] = [TURNS, 2 * TURNS].map(|busy| allocations_of_run(name, width, reply, busy));
    let each = (long as f64 - short as f64) / (CLIENTS * TURNS) as f64;
    eprintln!("{name} of {width}: {each:.1} allocations");
    assert!(each > 0.0, "the commands are not counted");
    each
}

#[test]
fn a_forwarded_get_makes_at_most_4_allocations() {
    assert!(allocations("GET", 1, &Reply::text(VALUE)) <= 4.0);
}

#[test]
fn a_forwarded_set_makes_at_most_8_allocations() {
    assert!(allocations("SET", 1, &Reply::ok()) <= 8.0);
}

#[test]
fn an_mget_of_ten_keys_makes_at_most_30_allocations() {
    assert!(allocations("MGET", 10, &Reply::Array(vec![Reply::text(VALUE); 10])) <= 30.0);
}

#[test]
fn an_mset_of_ten_keys_makes_at_most_120_allocations() {
    assert!(allocations("MSET", 10, &Reply::ok()) <= 120.0);
}

/// Before its reply, a transaction of `n` rounds sends each shard `n` requests. A probe for durability and the apply follow the reply.
#[test]
fn a_write_that_needs_no_other_shards_data_takes_one_round_and_two_writes_in_each_shard() {
    on_settled_mesh(MESH, async |world| {
        let mut connection = connect(world, 0).await;
        for (count, commands) in [(10, 20), (20_000, 4)] {
            let keys = keys("key", count);
            let mset = command("MSET", &keys);
            let shards = shards_of(world, &keys);
            let expire = |key: &String| vec!["EXPIRE".into(), key.clone().into(), "100".into()];
            let queued = [vec!["MULTI".into()], mset.clone()].into_iter().chain(keys[..5].iter().map(expire));
            let exec: Vec<_> = queued.chain([vec!["EXEC".into()]]).collect();
            let ones = std::iter::repeat_n(Reply::Integer(1), 5);
            let round = [
                (vec![mset], Reply::ok()),
                (vec![command("DEL", &keys)], Reply::Integer(count as i64)),
                (exec, Reply::Array(std::iter::once(Reply::ok()).chain(ones).collect())),
                (vec![command("UNLINK", &keys)], Reply::Integer(count as i64)),
            ];
            let requests = total(world, |stats| &stats.transaction_requests).await;
            let writes = total(world, |stats| &stats.transaction_writes).await;
            for (request, reply) in round.iter().cycle().take(commands as usize) {
                assert_eq!(ask(&mut connection, request.clone()).await, *reply);
            }
            let requests = total(world, |stats| &stats.transaction_requests).await - requests;
            let writes = total(world, |stats| &stats.transaction_writes).await - writes;
            // The last decisions find no further write to their shards, and are deleted by one of their own.
            let expected = (shards * (3 * commands + 1), shards * (2 * commands + 1));
            assert_eq!((requests, writes), expected, "{count} keys in {shards} shards");
        }
    });
}

#[test]
fn a_forwarded_set_changes_its_thread_at_most_twice_with_four_workers() {
    const WORKERS: usize = 4;
    on_settled_mesh(Plan { workers: WORKERS, ..MESH }, async |world| {
        // Clients are assigned to workers in turn.
        for client in 0..WORKERS {
            let mut connection = connect(world, client).await;
            let dictionary = dictionary(world);
            let by_shard =
                remote_keys(world, "key", 500).into_iter().map(|key| (dictionary.shard_of(range_of(&key)), key));
            for (shard, key) in by_shard.collect::<BTreeMap<_, _>>() {
                let changes = |world: &World| -> u64 {
                    let nodes = world.servers.iter().map(|server| server.node().expect("it runs"));
                    nodes.map(|node| node.sum(|stats| &stats.thread_changes)).sum()
                };
                let before = changes(world);
                assert_eq!(ask(&mut connection, vec![command("SET", &[key])]).await, Reply::ok());
                world.advance(TURN).await.unwrap();
                let count = changes(world) - before;
                assert!(count <= 2, "{count} changes of thread for client {client} and shard {shard}");
            }
        }
        assert!(total(world, |stats| &stats.thread_changes).await > 0, "the changes are not counted");
    });
}

/// The network's deliveries, and the wake-ups of one worker by another, for a mix of commands from every node.
fn sends_and_wake_ups(spread: Spread, workers: usize) -> (u64, u64) {
    on_settled_mesh(Plan { workers, uses_all_workers: false, spread, ..MESH }, async |world| {
        let before = world.network.digest().1;
        for client in 0..21 {
            let address = world.servers[client % 3].settings.client.listen;
            let mut connection = Connection::to(&world.network, client, address).await.expect("it listens");
            let keys = keys(&format!("client{client}"), 10);
            for key in keys.chunks(1) {
                assert_eq!(ask(&mut connection, vec![command("SET", key)]).await, Reply::ok());
                assert_eq!(ask(&mut connection, vec![command("GET", key)]).await, Reply::text(VALUE));
            }
            assert_eq!(ask(&mut connection, vec![command("MSET", &keys)]).await, Reply::ok());
            assert_eq!(ask(&mut connection, vec![command("DEL", &keys)]).await, Reply::Integer(10));
        }
        let sends = world.network.digest().1 - before;
        assert!(world.servers.iter().all(|server| server.node().expect("it runs").workers_in_use() == 1));
        (sends, total(world, |stats| &stats.thread_changes).await)
    })
}

#[test]
fn inactive_workers_cause_no_wake_ups_and_no_further_sends() {
    for spread in [Spread::Auto, Spread::Always] {
        let (with_one, _) = sends_and_wake_ups(spread, 1);
        let (with_seven, wake_ups) = sends_and_wake_ups(spread, 7);
        eprintln!("{spread}: {with_one} sends with one worker, and {with_seven} with seven");
        assert_eq!(wake_ups, 0, "{spread}");
        assert!(with_one > 1_000 && with_seven * 10 <= with_one * 11, "{spread}: {with_seven} against {with_one}");
    }
}
