//! Commands that are forwarded in batches, and faults while a batch is in flight.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_settings::OnTerm;
use keyval_sim::network::Host;
use keyval_sim::world::RequestOutcome;
use keyval_store::router::{GRACE, hold_time};
use keyval_types::RangeId;
use tokio::task::{JoinHandle, spawn_local};

use super::client::Connection;
use super::tests::{key_headed_by, scenario};
use super::world::{Plan, RANGES, RECOVERY_TIMEOUT, World};

const IDLE: Plan = Plan { clients: 0, ..Plan::DEFAULT };

const PATIENCE: Duration = Duration::from_secs(10);

/// Long enough for heads to be spread over the nodes.
const SPREADING: Duration = Duration::from_secs(5);

/// Long enough for a batch to be sent, and too short for anyone to be suspected.
const MOMENT: Duration = Duration::from_millis(40);

fn commands(lines: &[String]) -> Vec<Vec<Bytes>> {
    lines.iter().map(|line| line.split(' ').map(|it| Bytes::from(it.to_owned())).collect()).collect()
}

/// A value, or the code of an error.
fn shown(told: &RequestOutcome) -> String {
    match told {
        RequestOutcome::Reply(Reply::Error(text)) => text.split(' ').next().unwrap_or_default().to_owned(),
        RequestOutcome::Reply(Reply::Bulk(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
        RequestOutcome::Reply(Reply::Integer(number)) => number.to_string(),
        other => format!("{other:?}"),
    }
}

async fn connect(world: &World) -> Connection {
    Connection::to(&world.network, 0, world.servers[0].settings.client.listen).await.expect("it listens")
}

/// Sends a pipeline to the first node, and does not wait for the replies.
async fn send(world: &World, lines: &[String]) -> JoinHandle<Vec<String>> {
    let (mut connection, commands) = (connect(world).await, commands(lines));
    spawn_local(async move { connection.ask(commands, PATIENCE).await.iter().map(shown).collect() })
}

async fn replies(world: &mut World, pipeline: JoinHandle<Vec<String>>) -> Result<Vec<String>, String> {
    world.until("the pipeline is answered", RECOVERY_TIMEOUT, |_| pipeline.is_finished()).await?;
    pipeline.await.map_err(|error| error.to_string())
}

async fn ask(world: &mut World, lines: &[String]) -> Result<Vec<String>, String> {
    let pipeline = send(world, lines).await;
    replies(world, pipeline).await
}

/// A key with the value 1 on each of the three nodes.
async fn counters(world: &mut World) -> Result<[String; 3], String> {
    world.advance(SPREADING).await?;
    let mut keys = [const { String::new() }; 3];
    for (index, key) in keys.iter_mut().enumerate() {
        *key = key_headed_by(world, &format!("n{}", index + 1), |_| true).await;
        assert_eq!(ask(world, &[format!("INCR {key}")]).await?, ["1"]);
    }
    Ok(keys)
}

#[test]
fn with_read_any_a_write_behind_a_read_of_its_range_keeps_its_place() {
    scenario(Plan { servers: 2, workers: 1, read_any: true, ..IDLE }, async |world| {
        world.advance(SPREADING).await?;
        let first = key_headed_by(world, "n2", |_| true).await;
        let range_of_first = RangeId::of_key(first.as_bytes(), usize::from(RANGES));
        let second = key_headed_by(world, "n2", |range| range != range_of_first).await;
        // The first write is queued, so that the read does not run directly.
        let pipeline = send(world, &[format!("INCR {first}"), format!("GET {second}"), format!("INCR {second}")]).await;
        world.advance(MOMENT * 4).await?;
        assert!(pipeline.is_finished(), "the pipeline waits");
        assert_eq!(replies(world, pipeline).await?, ["1", "Reply(Null)", "1"]);
        Ok(())
    });
}

/// The replies to a pipeline whose only write is for a head that is killed before it reads it.
async fn replies_with_a_killed_head(world: &mut World) -> Result<Vec<String>, String> {
    let [local, healthy, doomed] = counters(world).await?;
    world.servers[2].pause(true);
    let lines = [("GET", &doomed), ("GET", &local), ("INCR", &doomed), ("GET", &healthy), ("GET", &doomed)];
    let pipeline = send(world, &lines.map(|(name, key)| format!("{name} {key}"))).await;
    world.advance(MOMENT).await?;
    world.servers[2].kill();
    replies(world, pipeline).await
}

#[test]
fn the_commands_of_a_killed_head_run_at_the_next_one_in_their_order() {
    scenario(IDLE, async |world| {
        assert_eq!(replies_with_a_killed_head(world).await?, ["1", "1", "2", "1", "2"]);
        Ok(())
    });
}

/// The replies to an increment and a read, whose first replies are lost with the link.
async fn replies_with_a_broken_link(world: &mut World) -> Result<Vec<String>, String> {
    let [_, _, key] = counters(world).await?;
    world.network.cut(Host(2), Host(0));
    let pipeline = send(world, &[format!("INCR {key}"), format!("GET {key}")]).await;
    world.advance(MOMENT).await?;
    world.network.break_some(Host(2), 4);
    world.network.heal();
    replies(world, pipeline).await
}

#[test]
fn a_write_whose_reply_is_lost_with_the_link_gets_that_reply_and_is_applied_once() {
    scenario(IDLE, async |world| {
        assert_eq!(replies_with_a_broken_link(world).await?, ["2", "2"]);
        Ok(())
    });
}

#[test]
fn reads_at_a_frozen_head_follow_the_failover() {
    scenario(IDLE, async |world| {
        let keys = counters(world).await?;
        world.servers[2].pause(true);
        let reads = [format!("GET {}", keys[2]), format!("GET {}", keys[1]), format!("EXISTS {}", keys[2])];
        assert_eq!(ask(world, &reads).await?, ["1", "1", "1"]);
        Ok(())
    });
}

#[test]
fn a_write_at_a_frozen_head_runs_at_the_head_that_replaces_it() {
    scenario(IDLE, async |world| {
        let [_, _, key] = counters(world).await?;
        world.servers[2].pause(true);
        let timeout = world.history.now() + hold_time(world.servers[0].settings.client.park) + GRACE;
        assert_eq!(ask(world, &[format!("INCR {key}"), format!("GET {key}")]).await?, ["2", "2"]);
        assert!(world.history.now() < timeout);
        // The former head still has the write in its socket.
        world.servers[2].pause(false);
        world.advance(SPREADING).await?;
        assert_eq!(ask(world, &[format!("GET {key}")]).await?, ["2"]);
        Ok(())
    });
}

#[test]
fn pipelines_keep_their_order_while_ranges_move() {
    const KEYS: usize = 32;
    scenario(Plan { servers: 4, on_term: OnTerm::Leave, ..IDLE }, async |world| {
        world.advance(SPREADING).await?;
        let (mut connection, is_done) = (connect(world).await, Rc::new(Cell::new(false)));
        let lines: Vec<String> = (0..2 * KEYS).map(|number| format!("INCR moving:{}", number % KEYS)).collect();
        let stop = is_done.clone();
        let client = spawn_local(async move {
            let mut counts = [0; KEYS];
            while !stop.get() {
                for (number, told) in connection.ask(commands(&lines), PATIENCE).await.iter().enumerate() {
                    counts[number % KEYS] += 1;
                    assert_eq!(*told, RequestOutcome::Reply(Reply::Integer(counts[number % KEYS])));
                }
            }
            counts.map(|count| count.to_string()).to_vec()
        });
        world.servers[3].terminate();
        world.until("it has left", RECOVERY_TIMEOUT, |world| !world.terminations.is_empty()).await?;
        is_done.set(true);
        assert_ne!(replies(world, client).await?[0], "0");
        Ok(())
    });
}
