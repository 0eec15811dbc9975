//! One keyval node against Redis and Valkey: a base case, varied in one dimension at a time.
//!
//! Also measures the cost of idle connections, and an echo server as the upper bound for the runtime.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::contest::{Entry, case, contest};
use super::load::protocol::{Codec, KEY, Verb};
use super::load::sequence::Sequence;
use super::load::{Load, Target};
use super::machine::{self, Cores};
use super::memory::settled;
use super::results::{Case, Idle, Results};
use super::servers::{self, Folder, Peer};
use super::stage::Stage;

/// The number of keys, which are all written before the measurement.
pub(super) const KEYS: u32 = 100_000;

/// Pipeline, connections, bytes of a value.
pub(super) type Shape = (usize, usize, usize);

/// The connection count and value size of the base case.
const CONNECTIONS: usize = 50;
const VALUE: usize = 64;

/// The number of idle connections.
const IDLE: usize = 10_000;

/// The workload of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Only(Verb),
    /// Nine reads for each write, on Zipf-distributed keys.
    Mixed,
}

impl Work {
    const ALL: [(&'static str, Self); 6] = [
        ("GET", Self::Only(Verb::Get)),
        ("SET", Self::Only(Verb::Set)),
        ("INCR", Self::Only(Verb::Incr)),
        ("MGET of 10", Self::Only(Verb::Mget)),
        ("SET with EX", Self::Only(Verb::SetEx)),
        ("90/10 Zipf", Self::Mixed),
    ];

    fn sequence(self) -> Sequence {
        match self {
            Self::Only(verb) => Sequence::even(verb, KEYS),
            Self::Mixed => Sequence::mixed(KEYS),
        }
    }
}

/// The cases.
fn shapes(quick: bool) -> Vec<(&'static str, Work, Shape)> {
    let mut shapes = Vec::new();
    for (name, work) in Work::ALL {
        let is_base = matches!(work, Work::Only(Verb::Get | Verb::Set));
        let pipelines: &[usize] = if quick && !is_base { &[16] } else { &[1, 16, 64] };
        for pipeline in pipelines.iter().copied() {
            shapes.push((name, work, (pipeline, CONNECTIONS, VALUE)));
        }
    }
    for (name, work) in &Work::ALL[..2] {
        let pipelines: &[usize] = if quick { &[16] } else { &[1, 16] };
        // All keys are rewritten for each size, which is slow for the largest.
        let values: &[usize] = if quick { &[1_024] } else { &[16, 1_024, 16_384] };
        for (pipeline, value) in pipelines.iter().flat_map(|pipeline| values.iter().map(|value| (*pipeline, *value))) {
            shapes.push((name, *work, (pipeline, CONNECTIONS, value)));
        }
        let more: &[usize] = if quick { &[1] } else { &[1, 16] };
        for (pipeline, connections) in more.iter().flat_map(|pipeline| [(*pipeline, 1), (*pipeline, 1_000)]) {
            shapes.push((name, *work, (pipeline, connections, VALUE)));
        }
    }
    // Group the cases by value size, so that the keys are rewritten only when it changes.
    shapes.sort_by_key(|(_, _, (_, _, value))| (*value != VALUE, *value));
    shapes
}

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let cores = results.cores.clone();
    let folder = Folder::new()?;
    let peers = start(stage, &folder, 1, &cores, results)?;
    let mut filled = 0;
    for (what, work, shape) in shapes(stage.quick) {
        let case = case("compare", what, shape);
        if !stage.wants(&case.title()) {
            continue;
        }
        if filled != shape.2 {
            peers.iter().try_for_each(|peer| fill(stage, peer, shape.2, &cores))?;
            filled = shape.2;
        }
        results.cases.push(round(stage, &peers, case, work, &cores)?);
    }
    drop(peers);
    if stage.wants("idle") {
        // Fresh servers, whose allocators retain nothing yet.
        let (peers, twins) = (start(stage, &folder, 1, &cores, results)?, start(stage, &folder, 1, &cores, results)?);
        for (peer, twin) in peers.iter().zip(&twins) {
            results.idle.push(idle(stage, peer, twin, &cores)?);
        }
    }
    more_workers(stage, &folder, results)
}

/// Measures several workers, if there are enough cores for them and the client.
fn more_workers(stage: &Stage, folder: &Folder, results: &mut Results) -> Result<(), String> {
    for workers in 2..=machine::allowed()?.len() / 2 {
        let cores = Cores::split(workers)?;
        let peers = start(stage, folder, workers, &cores, results)?;
        peers.iter().try_for_each(|peer| fill(stage, peer, VALUE, &cores))?;
        for (what, work) in &Work::ALL[..2] {
            let mut case = case("compare", what, (16, CONNECTIONS, VALUE));
            case.workers = workers;
            if stage.wants(&case.title()) {
                results.cases.push(round(stage, &peers, case, *work, &cores)?);
            }
        }
    }
    Ok(())
}

fn round(stage: &Stage, peers: &[Peer], case: Case, work: Work, cores: &Cores) -> Result<Case, String> {
    let sequence = work.sequence();
    let entry = |peer| Entry::of(peer, load(peer, sequence.clone(), (case.pipeline, case.connections, case.value)));
    let entries: Vec<Entry<'_>> = peers.iter().map(entry).collect();
    contest(stage, &entries, case, cores)
}

/// Starts one node of each keyval binary and each installed peer, all without persistence.
pub(super) fn start(
    stage: &Stage,
    folder: &Folder,
    workers: usize,
    cores: &Cores,
    results: &mut Results,
) -> Result<Vec<Peer>, String> {
    let mut peers = Vec::new();
    for program in stage.programs() {
        let workers = workers.to_string();
        let mut settings = vec![("node.workers", workers.as_str())];
        // A measurement is too short to activate workers. A baseline may be too old for the setting.
        settings.extend(program.is_none().then_some(("node.activate_workers_at", "0%")));
        peers.push(servers::alone(program, folder, &settings, cores)?);
    }
    for name in stage.others(&["redis", "valkey"]) {
        match servers::redis(name, folder, &[], cores)? {
            Some(peer) => peers.push(peer),
            None => results.lacks(&format!("{name}-server")),
        }
    }
    peers.iter().for_each(|peer| results.met(peer));
    Ok(peers)
}

pub(super) fn load(peer: &Peer, sequence: Sequence, (pipeline, connections, value): Shape) -> Load {
    Load::at(peer, sequence, Codec::resp(value, KEYS), pipeline, connections)
}

/// Writes every key with a value of this size.
pub(super) fn fill(stage: &Stage, peer: &Peer, value: usize, cores: &Cores) -> Result<(), String> {
    stage.progress(format_args!("{}: loading {KEYS} keys of {value} bytes", peer.name))?;
    let sequence = Sequence::Each { verb: Verb::Set, first: 0, count: KEYS, step: 1 };
    load(peer, sequence, (16, 8, value)).run_through(&peer.cpu, cores).map(drop)
}

/// Measures the cost of idle connections. A second server has none, so that rounds with and without them can alternate.
fn idle(stage: &Stage, peer: &Peer, twin: &Peer, cores: &Cores) -> Result<Idle, String> {
    [peer, twin].into_iter().try_for_each(|peer| fill(stage, peer, VALUE, cores))?;
    let before = settled(&peer.cpu)?;
    let files = keyval_os::limits::raise_open_file_limit();
    let count = IDLE.min(files.saturating_sub(500) as usize);
    stage.progress(format_args!("{}: {count} idle connections", peer.name))?;
    let idle = (0..count).map(|_| connect_and_use(&peer.addresses[0])).collect::<Result<Vec<_>, _>>()?;
    let grown = settled(&peer.cpu)?.saturating_sub(before);
    let shape = (1, CONNECTIONS, VALUE);
    let entry = |name, peer| Entry { name, peer, load: load(peer, Sequence::even(Verb::Get, KEYS), shape) };
    let busy = case("compare", &format!("{}, {count} idle, GET", peer.name), shape);
    let busy = contest(stage, &[entry("with", peer), entry("without", twin)], busy, cores)?;
    drop(idle);
    let (with, without, bytes_each) = (&busy.peers["with"], &busy.peers["without"], grown as f64 / count as f64);
    stage.say(format_args!("    an idle connection takes {bytes_each:.0} bytes"));
    Ok(Idle {
        peer: peer.name.clone(),
        connections: count,
        bytes_each,
        rate_without: without.rate.median,
        rate_with: with.rate.median,
        cpu_ns_without: without.cpu_ns.median,
        cpu_ns_with: with.cpu_ns.median,
        cpu_ratio: Some(busy.ratios["without"].cpu),
    })
}

/// Opens a connection and uses it once, like a connection in a pool.
fn connect_and_use(address: &str) -> Result<TcpStream, String> {
    let failed = |error| format!("{address}: {error}");
    let mut stream = TcpStream::connect(address).map_err(failed)?;
    let mut pong = [0; 7];
    stream.write_all(b"*1\r\n$4\r\nPING\r\n").and_then(|()| stream.read_exact(&mut pong)).map_err(failed)?;
    if &pong == b"+PONG\r\n" { Ok(stream) } else { Err(format!("{address}: no PONG")) }
}

/// Measures the upper bound: a server on the same runtime that parses nothing.
pub(super) fn echo(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let cores = results.cores.clone();
    let folder = Folder::new()?;
    let keyval = servers::alone(None, &folder, &[("node.workers", "1")], &cores)?;
    fill(stage, &keyval, VALUE, &cores)?;
    results.met(&keyval);
    for (what, verb) in [("GET", Verb::Get), ("SET", Verb::Set)] {
        let (request, reply) = lengths(verb);
        let echo = servers::echo(request, reply, &folder, &cores)?;
        for pipeline in [1, 16, 64] {
            let case = case("echo", what, (pipeline, CONNECTIONS, VALUE));
            if !stage.wants(&case.title()) {
                continue;
            }
            let shape = (pipeline, CONNECTIONS, VALUE);
            let ours = load(&keyval, Sequence::even(verb, KEYS), shape);
            let bare = of_echo(&echo, verb, shape);
            let entries =
                [Entry { name: "keyval", peer: &keyval, load: ours }, Entry { name: "echo", peer: &echo, load: bare }];
            results.cases.push(contest(stage, &entries, case, &cores)?);
        }
    }
    Ok(())
}

/// A load for an echo server, with requests and replies as long as those of `verb`.
pub(super) fn of_echo(echo: &Peer, verb: Verb, (pipeline, connections, _): Shape) -> Load {
    let (request, reply) = lengths(verb);
    let targets = echo
        .addresses
        .iter()
        .map(|address| Target { address: address.clone(), sequence: Sequence::even(verb, KEYS) })
        .collect();
    Load { targets, codec: Codec::Fixed { request: vec![b'.'; request], reply }, connections, pipeline, probe: None }
}

/// The lengths of a command with the default value size, and of its reply.
pub(super) fn lengths(verb: Verb) -> (usize, usize) {
    let bulk = |length: usize| format!("${length}\r\n").len() + length + 2;
    let word = "$3\r\nGET\r\n".len();
    match verb {
        Verb::Get => (4 + word + bulk(KEY), bulk(VALUE)),
        _ => (4 + word + bulk(KEY) + bulk(VALUE), "+OK\r\n".len()),
    }
}
