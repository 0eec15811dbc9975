//! A drone joins a loaded mesh: how fast it receives its share, and the latency that clients see meanwhile.
//!
//! The rate depends on the cost of page faults, so each round also sends the same amount to a `sink` and reshards a Redis Cluster.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::load::protocol::{Codec, Verb, key_name};
use super::load::sequence::Sequence;
use super::load::{Load, Measurement, Probe, Span, Target};
use super::machine::{self, Cores};
use super::results::{Move, Results};
use super::servers::{self, Cpu, Folder, Mesh};
use super::stage::Stage;
use super::{cluster, sink};
use keyval_local::nodes::{self, Running};
use keyval_messages::status::Nodes;

const VALUE: usize = 1_024;

/// The interval at which the bytes sent are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The interval for throttled moves. A poll takes the nodes half a millisecond, so twenty a second would set the measured p99.
const SLOW_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The `placement.budget` that means no limit.
pub(super) const UNTHROTTLED: &str = "0B";

/// Longer than any move should take.
const LIMIT: Duration = Duration::from_secs(300);

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let cores = Cores::split(machine::allowed()?.len() - 1)?;
    // Budget, and thousands of keys.
    let kinds: [(&str, u32); 2] =
        if stage.quick { [("8MiB", 60), (UNTHROTTLED, 150)] } else { [("8MiB", 250), (UNTHROTTLED, 1_000)] };
    let rounds = if stage.quick { 1 } else { stage.rounds.min(5) };
    for (budget, thousands) in kinds.into_iter().cycle().take(kinds.len() * rounds) {
        if stage.wants(&format!("moves budget={budget}")) {
            let folder = Folder::new()?;
            let mut moved = join(stage, budget, thousands * 1_000, &folder, &cores)?;
            if budget == UNTHROTTLED && stage.has_time_for("moves budget=0B beside redis") {
                moved.redis_mb_s = reshard(stage, thousands * 1_000, &folder, &cores, results)?;
            }
            stage.say(&moved);
            results.moves.push(moved);
        }
    }
    Ok(())
}

/// Measures a third node joining two that hold `keys` keys.
fn join(stage: &Stage, budget: &str, keys: u32, folder: &Folder, cores: &Cores) -> Result<Move, String> {
    stage.progress(format_args!("loading {keys} keys of 1 KiB into two nodes, budget {budget}"))?;
    let settings = [("node.workers", "1"), ("placement.budget", budget)];
    let mut mesh = Mesh::start(folder, (3, 2), 1, &settings, cores)?;
    let addresses: Vec<String> = mesh.described.iter().map(|node| node.client.clone()).collect();
    fill(&addresses[..1], keys, &mesh.cpu(), cores)?;
    let asking = Probe {
        address: addresses[0].clone(),
        codec: Codec::resp(VALUE, keys),
        sequence: Sequence::even(Verb::Get, keys),
    };
    let asking = Load { probe: Some(asking), ..load(&addresses, Sequence::even(Verb::Get, keys), (0, 1), keys) };
    let span = Span { warm_up: stage.warm_up(), measured: stage.measured * 2 };
    let before = asking.run(span, &mesh.cpu(), cores)?;

    stage.progress(format_args!("adding a third node, budget {budget}"))?;
    let (going, cpu) = (AtomicBool::new(true), mesh.cpu());
    let (seen, sent) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| asking.run_while(&going, &cpu, cores));
        let sent =
            third(&mut mesh, &addresses, if budget == UNTHROTTLED { POLL_INTERVAL } else { SLOW_POLL_INTERVAL }, cores);
        going.store(false, Ordering::Relaxed);
        let seen = clients.join().map_err(|_| "a load thread panicked".to_owned());
        (seen.and_then(|seen| seen), sent)
    });
    let (seen, sent) = (seen?, sent?);
    let (bytes, span) = sent.span;
    // Run this while the nodes still hold their memory, because recently freed pages are cheaper to fault in.
    let bare_mb_s = (budget == UNTHROTTLED).then(|| to_a_sink(sent.bytes, folder, cores)).transpose()?;
    Ok(Move {
        budget: budget.to_owned(),
        held_mb: f64::from(keys) * VALUE as f64 / 1e6,
        moved_mb: sent.bytes as f64 / 1e6,
        seconds: span.as_secs_f64(),
        rate_mb_s: mb_s(bytes, span),
        bare_mb_s,
        redis_mb_s: None,
        p99_us: p99_us(&seen),
        p99_before_us: p99_us(&before),
    })
}

/// The rate of sending `bytes` to a sink, with both ends on the servers' cores.
fn to_a_sink(bytes: u64, folder: &Folder, cores: &Cores) -> Result<f64, String> {
    let sink = servers::sink(bytes as usize, folder, cores)?;
    Ok(mb_s(bytes, servers::on(&cores.server, || sink::fill(&sink.addresses[0], bytes as usize))?))
}

/// The rate at which Redis Cluster moves a third of `keys` keys to a new node. None if it is not installed.
fn reshard(
    stage: &Stage,
    keys: u32,
    folder: &Folder,
    cores: &Cores,
    results: &mut Results,
) -> Result<Option<f64>, String> {
    stage.progress(format_args!("loading {keys} keys of 1 KiB into Redis Cluster and moving a third of them"))?;
    let Some(nodes) = cluster::with_a_new_node(folder, cores)? else {
        results.lacks(&cluster::missing("redis"));
        return Ok(None);
    };
    results.met(&nodes);
    fill(&nodes.addresses[..1], keys, &nodes.cpu, cores)?;
    let began = Instant::now();
    let moved = servers::on(&cores.client, || cluster::reshard(&nodes, folder))?;
    Ok(Some(mb_s(moved * (key_name(0).len() + VALUE) as u64, began.elapsed())))
}

fn fill(addresses: &[String], keys: u32, servers: &Cpu, cores: &Cores) -> Result<(), String> {
    let each = Sequence::Each { verb: Verb::Set, first: 0, count: keys, step: 1 };
    load(addresses, each, (2, 16), keys).run_through(servers, cores).map(drop)
}

fn mb_s(bytes: u64, span: Duration) -> f64 {
    bytes as f64 / 1e6 / span.as_secs_f64()
}

impl fmt::Display for Move {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { budget, held_mb, moved_mb, seconds, rate_mb_s, p99_us, p99_before_us, .. } = self;
        write!(out, "budget {budget}: moved {moved_mb:.0} of {held_mb:.0} MB in {seconds:.2} s, {rate_mb_s:.0} MB/s")?;
        for (name, rate) in [("plain copy", self.bare_mb_s), ("Redis Cluster", self.redis_mb_s)] {
            rate.map_or(Ok(()), |rate| write!(out, ", {name} {rate:.0}"))?;
        }
        write!(out, "; client p99 {p99_us:.0} us, {p99_before_us:.0} us before")
    }
}

/// What was sent for the third node.
struct Sent {
    bytes: u64,
    /// The bytes sent and the time taken between the first and the last poll that saw progress.
    span: (u64, Duration),
    _joiner: Running,
}

/// Starts the third node, and waits until all moves have finished.
fn third(mesh: &mut Mesh, addresses: &[String], look: Duration, cores: &Cores) -> Result<Sent, String> {
    let before = streamed(addresses)?;
    let joiner = servers::on(&cores.server, || nodes::start(&mesh.nodes[2..], Some(1)))?;
    mesh.described.extend(joiner.described());
    let name = &mesh.nodes[2].name;
    let mut first = None;
    let mut last = (before, Instant::now());
    servers::until_every(look, LIMIT, || {
        let now = (streamed(addresses)?, Instant::now());
        if now.0 > last.0 {
            last = now;
            first.get_or_insert(now);
        }
        if last.1.elapsed() <= servers::QUIET_PERIOD {
            return Err("the move has only just finished".to_owned());
        }
        is_done(addresses, name)
    })?;
    let first = first.ok_or("nothing was sent to the third node")?;
    Ok(Sent { bytes: last.0 - before, span: (last.0 - first.0, last.1 - first.1), _joiner: joiner })
}

fn load(addresses: &[String], sequence: Sequence, (connections, pipeline): (usize, usize), keys: u32) -> Load {
    let targets =
        addresses.iter().map(|address| Target { address: address.clone(), sequence: sequence.clone() }).collect();
    Load { targets, codec: Codec::resp(VALUE, keys), connections, pipeline, probe: None }
}

fn p99_us(seen: &Measurement) -> f64 {
    seen.probe.value_at_percentile(99.0) as f64 / 1e3
}

/// The bytes that these nodes have sent in copies of ranges.
fn streamed(addresses: &[String]) -> Result<u64, String> {
    let of = |address: &String| {
        let info = servers::text(servers::ask(address, &["INFO", "replication"])?);
        let field = servers::field(&info, "chain_bytes_streamed");
        field.parse::<u64>().map_err(|_| format!("{address}: chain_bytes_streamed is {field:?}"))
    };
    addresses.iter().map(of).sum()
}

/// Checks that the joiner holds ranges, and that no move is in progress.
fn is_done(addresses: &[String], joiner: &str) -> Result<(), String> {
    let status = servers::status(&addresses[0])?;
    let nodes: Nodes = servers::json(&addresses[0], "NODES")?;
    let holds = nodes.nodes.iter().find(|node| node.name == joiner).map_or(0, |node| node.holds);
    match status.ranges.loading + status.ranges.leaving {
        0 if holds > 0 && status.progress.is_none() => Ok(()),
        moving => Err(format!("{joiner} holds {holds} ranges, {moving} are still moving")),
    }
}
