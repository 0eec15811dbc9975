//! A drone joins a mesh that holds much: how fast its share reaches it, and what clients notice.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::load::order::Order;
use super::load::words::{Dialect, Verb};
use super::load::{Aim, Load, Probe, Seen, Span};
use super::machine::{self, Cores};
use super::peers::{self, Folder, Mesh};
use super::results::{Move, Results};
use super::stage::Stage;
use crate::cli::local::nodes::{self, Running};
use crate::messages::status::Nodes;

const VALUE: usize = 1_024;

/// Between two looks at how much was sent.
const LOOK: Duration = Duration::from_millis(50);

/// The same where a budget spares clients. A look takes the nodes half a millisecond: twenty a second would make the p99 that is measured.
const RARE_LOOK: Duration = Duration::from_millis(500);

/// The budget that is none.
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
            let moved = join(stage, budget, thousands * 1_000, &folder, &cores)?;
            results.moves.push(moved);
        }
    }
    Ok(())
}

/// Two nodes hold so many keys, and a third joins.
fn join(stage: &Stage, budget: &str, keys: u32, folder: &Folder, cores: &Cores) -> Result<Move, String> {
    stage.progress(format_args!("two nodes are given {keys} keys of 1 KiB, budget {budget}"))?;
    let settings = [("node.workers", "1"), ("placement.budget", budget)];
    let mut mesh = Mesh::start(folder, (3, 2), 1, &settings, cores)?;
    let doors: Vec<String> = mesh.described.iter().map(|node| node.client.clone()).collect();
    let fill = Order::Each { verb: Verb::Set, first: 0, count: keys, step: 1 };
    load(&doors[..1], fill, (2, 16), keys).run_through(&mesh.cpu(), cores)?;
    let asking =
        Probe { door: doors[0].clone(), dialect: Dialect::resp(VALUE, keys), order: Order::even(Verb::Get, keys) };
    let asking = Load { probe: Some(asking), ..load(&doors, Order::even(Verb::Get, keys), (0, 1), keys) };
    let span = Span { warm_up: stage.warm_up(), measured: stage.measured * 2 };
    let before = asking.run(span, &mesh.cpu(), cores)?;

    stage.progress(format_args!("a third joins, budget {budget}"))?;
    let (going, cpu) = (AtomicBool::new(true), mesh.cpu());
    let (seen, sent) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| asking.run_while(&going, &cpu, cores));
        let sent = third(&mut mesh, &doors, if budget == UNTHROTTLED { LOOK } else { RARE_LOOK }, cores);
        going.store(false, Ordering::Relaxed);
        let seen = clients.join().map_err(|_| "the load's thread has ended by panic".to_owned());
        (seen.and_then(|seen| seen), sent)
    });
    let (seen, sent) = (seen?, sent?);
    let (bytes, span) = sent.span;
    let moved = Move {
        budget: budget.to_owned(),
        held_mb: f64::from(keys) * VALUE as f64 / 1e6,
        moved_mb: sent.bytes as f64 / 1e6,
        seconds: span.as_secs_f64(),
        rate_mb_s: bytes as f64 / 1e6 / span.as_secs_f64(),
        p99_us: p99_us(&seen),
        p99_before_us: p99_us(&before),
    };
    stage.say(format_args!(
        "budget {budget}: of {:.0} MB {:.0} MB were sent in {:.2} s, {:.0} MB/s; p99 of clients {:.0} us, {:.0} us before",
        moved.held_mb, moved.moved_mb, moved.seconds, moved.rate_mb_s, moved.p99_us, moved.p99_before_us
    ));
    Ok(moved)
}

/// What was sent for the third node.
struct Sent {
    bytes: u64,
    /// Between the first look that found more and the last: how much, and how long.
    span: (u64, Duration),
    _joiner: Running,
}

/// Starts the third node, which runs on, and waits until all has moved.
fn third(mesh: &mut Mesh, doors: &[String], look: Duration, cores: &Cores) -> Result<Sent, String> {
    let before = streamed(doors)?;
    let joiner = peers::on(&cores.server, || nodes::start(&mesh.nodes[2..], Some(1)))?;
    mesh.described.extend(joiner.described());
    let name = &mesh.nodes[2].name;
    let mut first = None;
    let mut last = (before, Instant::now());
    peers::until_every(look, LIMIT, || {
        let now = (streamed(doors)?, Instant::now());
        if now.0 > last.0 {
            last = now;
            first.get_or_insert(now);
        }
        if last.1.elapsed() <= peers::STILL {
            return Err("it has only just ended".to_owned());
        }
        is_done(doors, name)
    })?;
    let first = first.ok_or("nothing was sent to the third node")?;
    Ok(Sent { bytes: last.0 - before, span: (last.0 - first.0, last.1 - first.1), _joiner: joiner })
}

fn load(doors: &[String], order: Order, (connections, pipeline): (usize, usize), keys: u32) -> Load {
    let aims = doors.iter().map(|door| Aim { door: door.clone(), order: order.clone() }).collect();
    Load { aims, dialect: Dialect::resp(VALUE, keys), connections, pipeline, probe: None }
}

fn p99_us(seen: &Seen) -> f64 {
    seen.probe.value_at_percentile(99.0) as f64 / 1e3
}

/// Bytes that these nodes have sent of ranges.
fn streamed(doors: &[String]) -> Result<u64, String> {
    let of = |door: &String| {
        let info = peers::text(peers::ask(door, &["INFO", "replication"])?);
        let field = peers::field(&info, "chain_bytes_streamed");
        field.parse::<u64>().map_err(|_| format!("{door}: chain_bytes_streamed is {field:?}"))
    };
    doors.iter().map(of).sum()
}

/// Whether the joiner holds ranges, and nothing is on its way.
fn is_done(doors: &[String], joiner: &str) -> Result<(), String> {
    let status = peers::status(&doors[0])?;
    let nodes: Nodes = peers::json(&doors[0], "NODES")?;
    let holds = nodes.nodes.iter().find(|node| node.name == joiner).map_or(0, |node| node.holds);
    match status.ranges.loading + status.ranges.leaving {
        0 if holds > 0 && status.progress.is_none() => Ok(()),
        moving => Err(format!("{joiner} holds {holds} ranges, {moving} are on their way")),
    }
}
