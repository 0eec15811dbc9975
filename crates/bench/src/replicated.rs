//! Replicated writes: a mesh of three nodes, Redis Cluster with `WAIT`, and etcd.
//!
//! Each key goes to the node that owns it, as from a cluster-aware client. All servers share the server cores, and the CPU time of all
//! their processes counts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster;
use super::compare::{KEYS, lengths, of_echo};
use super::contest::{Entry, case, contest};
use super::load::etcd::Etcd;
use super::load::protocol::{Codec, Verb, Wait, key_name};
use super::load::sequence::Sequence;
use super::load::{Load, Target};
use super::machine::{self, Cores};
use super::moves::UNTHROTTLED;
use super::results::Results;
use super::servers::{self, Folder, Mesh, Peer};
use super::stage::Stage;
use keyval_client::{ConnectOptions, SlotMap};
use keyval_types::Slot;

const VALUE: usize = 64;

/// The number of connections to etcd, whose gateway does not pipeline.
const ETCD_CONNECTIONS: usize = 64;

/// Pipeline and connections.
const SHAPES: [(usize, usize); 4] = [(1, 50), (16, 50), (64, 50), (1, 1)];

/// Spreads the ranges without a limit, because they are empty and no client is connected yet.
const NO_MOVE_LIMIT: (&str, &str) = ("placement.budget", UNTHROTTLED);

/// Heartbeats can be late while all nodes share one saturated core, and no node fails in this benchmark.
const LONG_FAILURE_TIMEOUT: (&str, &str) = ("failure_timeout", "3s");

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let cores = Cores::split(machine::allowed()?.len() - 1)?;
    let folder = Folder::new()?;
    let copies: &[u8] = if stage.quick { &[2] } else { &[1, 2, 3] };
    for copies in copies {
        let titles =
            SHAPES.map(|(pipeline, connections)| case("replicated", &what(*copies), (pipeline, connections, VALUE)));
        if titles.iter().any(|case| stage.wants(&case.title())) {
            with_copies(stage, *copies, &folder, &cores, results)?;
        }
    }
    if stage.wants("etcd") { beside_etcd(stage, &folder, &cores, results) } else { Ok(()) }
}

fn what(copies: u8) -> String {
    format!("SET, {copies} {}", if copies == 1 { "copy" } else { "copies" })
}

fn with_copies(stage: &Stage, copies: u8, folder: &Folder, cores: &Cores, results: &mut Results) -> Result<(), String> {
    stage.progress(format_args!("starting three nodes, {copies} copies"))?;
    let mesh = mesh(copies, &[], folder, cores)?;
    let targets = targets(&mesh, Verb::Set, KEYS)?;
    results.met(&mesh);
    stage.progress(format_args!("starting Redis Cluster, {} replicas each", copies - 1))?;
    let cluster = cluster::of_primaries("redis", 3, copies - 1, &[], folder, cores)?;
    let theirs = cluster.as_ref().map(|cluster| self::targets(cluster, Verb::Set, KEYS)).transpose()?;
    match &cluster {
        Some(cluster) => results.met(cluster),
        None => results.lacks(&cluster::missing("redis")),
    }
    [Some(&mesh), cluster.as_ref()].into_iter().flatten().try_for_each(|peer| fill(peer, KEYS, cores))?;
    // The upper bounds: three processes on the same cores that reply at once, and three that first forward to another.
    let (request, reply) = lengths(Verb::Set);
    let echoes = (0..3).map(|_| servers::echo(request, reply, folder, cores)).collect::<Result<_, _>>()?;
    let mut limits = vec![("echo", servers::together("echo", echoes))];
    if copies == 2 {
        limits.push(("relay", servers::relays(3, (request, reply), folder, cores)?));
    }
    for (pipeline, connections) in SHAPES {
        let case = case("replicated", &what(copies), (pipeline, connections, VALUE));
        if !stage.wants(&case.title()) {
            continue;
        }
        let load =
            |targets: &Vec<Target>, codec| Load { targets: targets.clone(), codec, connections, pipeline, probe: None };
        let mut entries = vec![Entry { name: "keyval", peer: &mesh, load: load(&targets, Codec::resp(VALUE, KEYS)) }];
        if let (Some(cluster), Some(targets)) = (&cluster, &theirs) {
            for (name, wait) in waits(copies - 1, pipeline) {
                let codec = wait.map_or(Codec::resp(VALUE, KEYS), |wait| Codec::resp(VALUE, KEYS).waiting(wait));
                entries.push(Entry { name, peer: cluster, load: load(targets, codec) });
            }
        }
        if pipeline == 1 && connections > 1 {
            let load = |peer| of_echo(peer, Verb::Set, (1, connections, VALUE));
            entries.extend(limits.iter().map(|(name, peer)| Entry { name, peer, load: load(peer) }));
        }
        results.cases.push(contest(stage, &entries, case, cores)?);
    }
    Ok(())
}

/// The ways to make Redis wait for replicas: after each write, and with a pipeline also once per batch. The latter leaves more
/// writes in doubt after a failure, but is Redis's best case.
fn waits(replicas: u8, pipeline: usize) -> Vec<(&'static str, Option<Wait>)> {
    let wait = |every| Some(Wait { replicas, every });
    match (replicas, pipeline) {
        (0, _) => vec![("redis cluster", None)],
        (_, 1) => vec![("redis cluster, WAIT", wait(1))],
        _ => vec![("redis cluster, WAIT", wait(1)), ("redis cluster, WAIT a batch", wait(pipeline))],
    }
}

fn beside_etcd(stage: &Stage, folder: &Folder, cores: &Cores, results: &mut Results) -> Result<(), String> {
    stage.progress("starting three etcd members")?;
    let Some(etcd) = servers::etcd(3, folder, cores)? else {
        results.lacks("etcd");
        return Ok(());
    };
    let mesh = mesh(2, &[], folder, cores)?;
    results.met(&etcd);
    let ours = targets(&mesh, Verb::Set, KEYS)?;
    let target = |address: &String| Target { address: address.clone(), sequence: Sequence::even(Verb::Set, KEYS) };
    let theirs: Vec<Target> = etcd.addresses.iter().map(target).collect();
    for (pipeline, connections) in [(16, 50), (1, 1)] {
        let case = case("replicated", "SET, 2 copies, beside etcd", (pipeline, connections, VALUE));
        if !stage.wants(&case.title()) {
            continue;
        }
        let load = Load { targets: ours.clone(), codec: Codec::resp(VALUE, KEYS), connections, pipeline, probe: None };
        let slow = Load {
            targets: theirs.clone(),
            codec: Codec::Etcd(Etcd::new(&etcd.addresses[0], VALUE)),
            connections: if connections == 1 { 1 } else { ETCD_CONNECTIONS },
            pipeline: 1,
            probe: None,
        };
        let entries = [Entry { name: "keyval", peer: &mesh, load }, Entry { name: "etcd", peer: &etcd, load: slow }];
        results.cases.push(contest(stage, &entries, case, cores)?);
    }
    Ok(())
}

/// Starts three nodes with one worker each, addressed by their cluster ports.
pub(super) fn mesh(copies: u8, more: &[(&str, &str)], folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    let settings = [&[("node.workers", "1"), LONG_FAILURE_TIMEOUT, NO_MOVE_LIMIT], more].concat();
    Mesh::start(folder, (3, 3), copies, &settings, cores).map(by_cluster_ports)
}

/// Wraps a mesh, for cluster-aware clients.
pub(super) fn by_cluster_ports(mesh: Mesh) -> Peer {
    let addresses = mesh.described.iter().map(|node| node.cluster.clone()).collect();
    servers::of_mesh(mesh, addresses)
}

/// Assigns each of `count` keys to the node that owns it.
pub(super) fn targets(peer: &Peer, verb: Verb, count: u32) -> Result<Vec<Target>, String> {
    aims_by(peer, count, |keys| Sequence::among(verb, keys))
}

/// Writes `count` keys once, so that they exist and every range of a new mesh is serving before the first round.
pub(super) fn fill(peer: &Peer, count: u32, cores: &Cores) -> Result<(), String> {
    let targets = aims_by(peer, count, |keys| Sequence::once(Verb::Set, keys))?;
    let load = Load { connections: targets.len(), targets, codec: Codec::resp(VALUE, KEYS), pipeline: 64, probe: None };
    // Threads would divide each sequence among them, but here each address has one connection.
    let alone = Cores { client: cores.client[..1].to_vec(), server: cores.server.clone() };
    load.run_through(&peer.cpu, &alone).map(drop)
}

fn aims_by(peer: &Peer, count: u32, sequence: impl Fn(&[u32]) -> Sequence) -> Result<Vec<Target>, String> {
    let route =
        SlotMap::new(peer.addresses.clone(), ConnectOptions { password: None, patience: Duration::from_secs(5) });
    route.refresh(0, None);
    let mut keys: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for key in 0..count {
        let address = route.address_of(Slot::of_key(&key_name(key)).0).1;
        keys.entry(address.ok_or_else(|| format!("{}: no node serves key {key}", peer.name))?).or_default().push(key);
    }
    Ok(keys.into_iter().map(|(address, keys)| Target { address, sequence: sequence(&keys) }).collect())
}
