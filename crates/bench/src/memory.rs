//! Memory per key and per element of a large collection, and the longest stall while the keyspace grows.
//!
//! Memory is the resident set size, so it includes what the allocator retains.

use std::thread;
use std::time::Duration;

use rand::SeedableRng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

use super::load::protocol::{Codec, KEY, Op, Verb};
use super::load::sequence::Sequence;
use super::load::template::Template;
use super::load::{Load, Probe, Target};
use super::machine::Cores;
use super::results::{CollectionMemory, Memory, Results, Stall};
use super::servers::{self, Cpu, Folder, Peer};
use super::stage::Stage;

/// The size of the values that overwrite the first ones.
const OVERWRITE_BYTES: usize = 40;

/// The value size of each case, and whether its keys have an expiry.
const KINDS: [(usize, bool); 4] = [(16, false), (64, false), (16, true), (64, true)];

const ELEMENTS: u32 = 1_000_000;

/// A description, the command that adds an element, and whether the elements are shuffled. `<n>` becomes twelve digits.
type Shape = (&'static str, &'static str, bool);

const COLLECTIONS: [Shape; 6] = [
    ("list, 8-byte elements", "RPUSH key job:1234", false),
    ("list, 64-byte elements", "LPUSH key job:<n>:<n>:<n>:<n>:12345678", false),
    ("sorted set, 19-byte members, ascending scores", "ZADD key <n> member:<n>", false),
    ("sorted set, 19-byte members, random scores", "ZADD key <n> member:<n>", true),
    ("sorted set, 36-byte members, random scores", "ZADD key <n> <n><n><n>", true),
    ("hashes of three short fields that expire", "HSETEX h:<n> EX 3600 FIELDS 3 a 1 b 2 c 3", false),
];

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let counts: &[u32] = if stage.quick { &[300_000] } else { &[1_000_000, 5_000_000, 10_000_000] };
    let kinds = if stage.quick { vec![KINDS[0], KINDS[3]] } else { KINDS.to_vec() };
    for (value, expiry) in kinds {
        let title = format!("memory {} value={value}", if expiry { "expiry" } else { "plain" });
        if stage.wants(&title) {
            each_peer(results, |peer, results| {
                let mut filling = Filling { stage, peer, cores: results.cores.clone(), value, expiry, empty: 0 };
                filling.empty()?;
                filling.fill(counts, &mut results.memory)
            })?;
        }
    }
    for shape in COLLECTIONS {
        if stage.wants(&format!("memory collection {}", shape.0)) {
            each_peer(results, |peer, results| {
                let memory = collection(stage, peer, shape, &results.cores)?;
                results.collections.push(memory);
                Ok(())
            })?;
        }
    }
    let most = counts.last().copied().unwrap_or_default();
    if stage.wants("memory stall") {
        for _ in 0..if stage.quick { 1 } else { stage.rounds.min(5) } {
            each_peer(results, |peer, results| {
                let before = results.stalls.iter().rfind(|stall| stall.peer == peer.name);
                let stall = stall(stage, peer, most, before, &results.cores)?;
                results.stalls.push(stall);
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Starts each server in turn, fresh and alone, and calls `act` on it.
fn each_peer(results: &mut Results, act: impl Fn(&Peer, &mut Results) -> Result<(), String>) -> Result<(), String> {
    let cores = results.cores.clone();
    for name in ["keyval", "redis", "valkey"] {
        let folder = Folder::new()?;
        let peer = match name {
            "keyval" => Some(servers::alone(None, &folder, &[("node.workers", "1")], &cores)?),
            _ => servers::redis(name, &folder, &[], &cores)?,
        };
        match peer {
            Some(peer) => {
                results.met(&peer);
                act(&peer, results)?;
            }
            None => results.lacks(&format!("{name}-server")),
        }
    }
    Ok(())
}

/// A server that is being filled with keys.
struct Filling<'a> {
    stage: &'a Stage,
    peer: &'a Peer,
    cores: Cores,
    value: usize,
    expiry: bool,
    /// The server's memory while it was empty.
    empty: u64,
}

impl Filling<'_> {
    /// Measures the baseline memory, after a little use.
    fn empty(&mut self) -> Result<(), String> {
        let verb = if self.expiry { Verb::SetEx } else { Verb::Set };
        self.each(verb, self.value, (0, 1_000, 1))?;
        self.each(Verb::Del, self.value, (0, 1_000, 1))?;
        self.empty = settled(&self.peer.cpu)?;
        Ok(())
    }

    fn fill(&self, counts: &[u32], memory: &mut Vec<Memory>) -> Result<(), String> {
        let verb = if self.expiry { Verb::SetEx } else { Verb::Set };
        let mut there = 0;
        for count in counts {
            self.each(verb, self.value, (there, count - there, 1))?;
            there = *count;
            memory.push(self.look("filled", there, self.value)?);
        }
        self.each(verb, OVERWRITE_BYTES, (0, there, 1))?;
        memory.push(self.look("overwritten with 40 bytes", there, OVERWRITE_BYTES)?);
        (1..10).try_for_each(|first| self.each(Verb::Del, OVERWRITE_BYTES, (first, there / 10, 10)))?;
        memory.push(self.look("nine of ten deleted", there / 10, OVERWRITE_BYTES)?);
        Ok(())
    }

    /// Runs one command on each of `count` keys, `step` apart.
    fn each(&self, verb: Verb, value: usize, (first, count, step): (u32, u32, u32)) -> Result<(), String> {
        self.stage.progress(format_args!("{}: {verb:?} of {count} keys, {value} bytes", self.peer.name))?;
        let sequence = Sequence::Each { verb, first, count, step };
        let targets = vec![Target { address: self.peer.addresses[0].clone(), sequence }];
        let load = Load { targets, codec: Codec::resp(value, u32::MAX), connections: 8, pipeline: 64, probe: None };
        load.run_through(&self.peer.cpu, &self.cores).map(drop)
    }

    fn look(&self, moment: &str, keys: u32, value: usize) -> Result<Memory, String> {
        let bytes = settled(&self.peer.cpu)?.saturating_sub(self.empty);
        let payload = f64::from(keys) * (KEY + value) as f64;
        let overhead = (bytes as f64 - payload) / f64::from(keys);
        let Self { peer, expiry, .. } = self;
        let expires = if *expiry { ", expiry" } else { "" };
        self.stage.say(format_args!(
            "{}: {keys} keys, {value} bytes{expires}, {moment}: {:.0} MB, {overhead:.1} bytes of overhead per key",
            peer.name,
            bytes as f64 / 1e6
        ));
        let (peer, moment, keys) = (peer.name.clone(), moment.to_owned(), u64::from(keys));
        Ok(Memory { peer, moment, keys, value, expiry: *expiry, overhead, bytes })
    }
}

/// Measures the growth of a server while it adds [`ELEMENTS`] elements to one key, or as many small collections.
fn collection(stage: &Stage, peer: &Peer, shape: Shape, cores: &Cores) -> Result<CollectionMemory, String> {
    let (what, command, is_shuffled) = shape;
    stage.progress(format_args!("{}: filling a {what}", peer.name))?;
    let add = |count| {
        let mut adds: Vec<Op> = (0..count).map(|key| Op { verb: Verb::Set, key }).collect();
        if is_shuffled {
            adds.shuffle(&mut ChaCha8Rng::seed_from_u64(1));
        }
        let codec = Codec::Template(Template::new(&[(command, ":")], ELEMENTS));
        Load::at(peer, Sequence::Listed(adds), codec, 64, 1).run_through(&peer.cpu, cores)
    };
    add(1_000)?;
    servers::ask(&peer.addresses[0], &["DEL", "key"])?;
    let empty = settled(&peer.cpu)?;
    add(ELEMENTS)?;
    let bytes = settled(&peer.cpu)?.saturating_sub(empty);
    let each = bytes as f64 / f64::from(ELEMENTS);
    stage.say(format_args!("{}: {what}: {each:.1} bytes for each of {ELEMENTS} elements", peer.name));
    Ok(CollectionMemory { peer: peer.name.clone(), what: what.to_owned(), elements: ELEMENTS, bytes })
}

/// Measures GET latency while two connections write `keys` keys at pipeline 16. `before` is this server's previous round.
fn stall(stage: &Stage, peer: &Peer, keys: u32, before: Option<&Stall>, cores: &Cores) -> Result<Stall, String> {
    stage.progress(format_args!("{}: measuring stalls while writing {keys} keys", peer.name))?;
    let (address, codec) = (peer.addresses[0].clone(), Codec::resp(64, u32::MAX));
    let write = |count, connections, probe| Load {
        targets: vec![Target {
            address: address.clone(),
            sequence: Sequence::Each { verb: Verb::Set, first: 0, count, step: 1 },
        }],
        codec: codec.clone(),
        connections,
        pipeline: 16,
        probe,
    };
    write(1, 1, None).run_through(&peer.cpu, cores)?;
    let probe = Probe { address: address.clone(), codec: codec.clone(), sequence: Sequence::one(Verb::Get, 0) };
    let seen = write(keys, 2, Some(probe)).run_through(&peer.cpu, cores)?;
    let us = |percentile| seen.probe.value_at_percentile(percentile) as f64 / 1e3;
    let mut recurring = seen.longest.clone();
    let earlier = before.into_iter().flat_map(|before| &before.recurring);
    recurring.iter_mut().zip(earlier).for_each(|(wait, earlier)| *wait = (*wait).min(*earlier));
    let stall = Stall {
        peer: peer.name.clone(),
        keys: u64::from(keys),
        rate: seen.rate(),
        asked: seen.probe.len(),
        p50_us: us(50.0),
        p99_us: us(99.0),
        longest_us: seen.probe.max() as f64 / 1e3,
        recurring_us: before.and(recurring.iter().max()).map(|wait| *wait as f64 / 1e3),
        recurring,
    };
    stage.say(format_args!(
        "{}: while {keys} keys were written at {:.0}/s, {} GETs took {:.0} us (p50), {:.0} us (p99), {:.0} us at most",
        stall.peer, stall.rate, stall.asked, stall.p50_us, stall.p99_us, stall.longest_us
    ));
    Ok(stall)
}

/// The resident memory, once it has stopped changing.
pub(super) fn settled(cpu: &Cpu) -> Result<u64, String> {
    let mut last = cpu.memory()?;
    for _ in 0..50 {
        thread::sleep(Duration::from_millis(100)); // polling interval
        let now = cpu.memory()?;
        if now == last {
            break;
        }
        last = now;
    }
    Ok(last)
}
