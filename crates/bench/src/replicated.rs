//! Replicated writes: a mesh of three nodes, Redis Cluster with `WAIT`, and etcd.
//!
//! Each key goes to the node that owns it, as from a cluster-aware client. All servers share the server cores, and the CPU time of all
//! their processes counts. A further case measures clients that send any key to any node.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster;
use super::compare::{lengths, of_echo};
use super::contest::{Entry, case, contest};
use super::load::etcd::Etcd;
use super::load::order::Order;
use super::load::protocol::{Dialect, Verb, Wait, key_name};
use super::load::{Aim, Load};
use super::machine::{self, Cores};
use super::moves::UNTHROTTLED;
use super::results::Results;
use super::servers::{self, Folder, Mesh, Peer};
use super::stage::Stage;
use keyval_client::{ConnectOptions, SlotMap};
use keyval_types::Slot;

/// Written again and again.
const KEYS: u32 = 100_000;

const VALUE: usize = 64;

/// Connections to etcd; its gateway answers one request a connection at a time.
const TO_ETCD: usize = 64;

/// Pipeline and connections.
const SHAPES: [(usize, usize); 4] = [(1, 50), (16, 50), (64, 50), (1, 1)];

/// Ranges are spread as fast as may be: they are empty, and there is no client to be spared yet.
const HASTY: (&str, &str) = ("placement.budget", UNTHROTTLED);

/// While all nodes share one core that is never idle, a beacon may be late; nobody fails here.
const CALM: (&str, &str) = ("failure_timeout", "3s");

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
    at_plain_doors(stage, &folder, &cores, results)?;
    if stage.wants("etcd") { beside_etcd(stage, &folder, &cores, results) } else { Ok(()) }
}

fn what(copies: u8) -> String {
    format!("SET, {copies} {}", if copies == 1 { "copy" } else { "copies" })
}

fn with_copies(stage: &Stage, copies: u8, folder: &Folder, cores: &Cores, results: &mut Results) -> Result<(), String> {
    stage.progress(format_args!("starting three nodes, {copies} copies"))?;
    let mesh = mesh(copies, &[], folder, cores)?;
    let aims = aims(&mesh, Verb::Set)?;
    results.met(&mesh);
    stage.progress(format_args!("starting Redis Cluster, {} replicas each", copies - 1))?;
    let cluster = cluster::of_three(copies - 1, folder, cores)?;
    let theirs = cluster.as_ref().map(|cluster| self::aims(cluster, Verb::Set)).transpose()?;
    match &cluster {
        Some(cluster) => results.met(cluster),
        None => results.lacks(cluster::missing()),
    }
    [Some(&mesh), cluster.as_ref()].into_iter().flatten().try_for_each(|peer| fill(peer, cores))?;
    // The limits: three processes on the same cores, which answer at once; and three that tell one other first.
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
        let load = |aims: &Vec<Aim>, dialect| Load { aims: aims.clone(), dialect, connections, pipeline, probe: None };
        let mut entries = vec![Entry { name: "keyval", peer: &mesh, load: load(&aims, Dialect::resp(VALUE, KEYS)) }];
        if let (Some(cluster), Some(aims)) = (&cluster, &theirs) {
            for (name, wait) in waits(copies - 1, pipeline) {
                let dialect = wait.map_or(Dialect::resp(VALUE, KEYS), |wait| Dialect::waiting(VALUE, KEYS, wait));
                entries.push(Entry { name, peer: cluster, load: load(aims, dialect) });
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

/// How Redis is told to wait for replicas: after each write; and where there are batches, also once for all of a batch, which
/// leaves the client in doubt about more, but is the best it can do.
fn waits(replicas: u8, pipeline: usize) -> Vec<(&'static str, Option<Wait>)> {
    let wait = |every| Some(Wait { replicas, every });
    match (replicas, pipeline) {
        (0, _) => vec![("redis cluster", None)],
        (_, 1) => vec![("redis cluster, WAIT", wait(1))],
        _ => vec![("redis cluster, WAIT", wait(1)), ("redis cluster, WAIT a batch", wait(pipeline))],
    }
}

/// Clients that know nothing of heads, beside those that do: two of three commands are passed on.
fn at_plain_doors(stage: &Stage, folder: &Folder, cores: &Cores, results: &mut Results) -> Result<(), String> {
    let mut cases = Vec::new();
    for (verb, name) in [(Verb::Get, "GET"), (Verb::Set, "SET")] {
        let what = format!("{name}, plain door, 2 copies");
        cases.extend([1, 16].map(|pipeline| (verb, case("replicated", &what, (pipeline, 50, VALUE)))));
    }
    cases.retain(|(_, case)| stage.has_time_for(&case.title()));
    if cases.is_empty() {
        return Ok(());
    }
    stage.progress("starting three nodes and loading keys")?;
    let nodes = start(2, &[], folder, cores)?;
    let plain: Vec<String> = nodes.described.iter().map(|node| node.client.clone()).collect();
    let mesh = by_cluster_doors(nodes);
    fill(&mesh, cores)?;
    for (verb, case) in cases {
        let any = plain.iter().map(|door| Aim { door: door.clone(), order: Order::even(verb, KEYS) }).collect();
        let (pipeline, connections) = (case.pipeline, case.connections);
        let load = |aims| Load { aims, dialect: Dialect::resp(VALUE, KEYS), connections, pipeline, probe: None };
        let entry = |name, aims| Entry { name, peer: &mesh, load: load(aims) };
        let entries = [entry("keyval", any), entry("keyval, cluster door", aims(&mesh, verb)?)];
        results.cases.push(contest(stage, &entries, case, cores)?);
    }
    Ok(())
}

fn beside_etcd(stage: &Stage, folder: &Folder, cores: &Cores, results: &mut Results) -> Result<(), String> {
    stage.progress("starting three etcd members")?;
    let Some(etcd) = servers::etcd(3, folder, cores)? else {
        results.lacks("etcd");
        return Ok(());
    };
    let mesh = mesh(2, &[], folder, cores)?;
    results.met(&etcd);
    let ours = aims(&mesh, Verb::Set)?;
    let aim = |door: &String| Aim { door: door.clone(), order: Order::even(Verb::Set, KEYS) };
    let theirs: Vec<Aim> = etcd.doors.iter().map(aim).collect();
    for (pipeline, connections) in [(16, 50), (1, 1)] {
        let case = case("replicated", "SET, 2 copies, beside etcd", (pipeline, connections, VALUE));
        if !stage.wants(&case.title()) {
            continue;
        }
        let load = Load { aims: ours.clone(), dialect: Dialect::resp(VALUE, KEYS), connections, pipeline, probe: None };
        let slow = Load {
            aims: theirs.clone(),
            dialect: Dialect::Etcd(Etcd::new(&etcd.doors[0], VALUE)),
            connections: if connections == 1 { 1 } else { TO_ETCD },
            pipeline: 1,
            probe: None,
        };
        let entries = [Entry { name: "keyval", peer: &mesh, load }, Entry { name: "etcd", peer: &etcd, load: slow }];
        results.cases.push(contest(stage, &entries, case, cores)?);
    }
    Ok(())
}

/// Three nodes, one worker each, by their cluster doors.
pub(super) fn mesh(copies: u8, more: &[(&str, &str)], folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    start(copies, more, folder, cores).map(by_cluster_doors)
}

fn start(copies: u8, more: &[(&str, &str)], folder: &Folder, cores: &Cores) -> Result<Mesh, String> {
    let settings = [&[("node.workers", "1"), CALM, HASTY], more].concat();
    Mesh::start(folder, (3, 3), copies, &settings, cores)
}

fn by_cluster_doors(mesh: Mesh) -> Peer {
    let doors = mesh.described.iter().map(|node| node.cluster.clone()).collect();
    servers::of_mesh(mesh, doors)
}

/// Which node is to be told which keys.
pub(super) fn aims(peer: &Peer, verb: Verb) -> Result<Vec<Aim>, String> {
    aims_by(peer, |keys| Order::among(verb, keys))
}

/// Writes each key once. So rounds find all keys there, and no range of a young mesh is still in its quiet time.
fn fill(peer: &Peer, cores: &Cores) -> Result<(), String> {
    let aims = aims_by(peer, |keys| Order::once(Verb::Set, keys))?;
    let load = Load { connections: aims.len(), aims, dialect: Dialect::resp(VALUE, KEYS), pipeline: 64, probe: None };
    // Threads share out each order, and here each door has one connection.
    let alone = Cores { client: cores.client[..1].to_vec(), server: cores.server.clone() };
    load.run_through(&peer.cpu, &alone).map(drop)
}

fn aims_by(peer: &Peer, order: impl Fn(&[u32]) -> Order) -> Result<Vec<Aim>, String> {
    let route = SlotMap::new(peer.doors.clone(), ConnectOptions { password: None, patience: Duration::from_secs(5) });
    route.refresh(0, None);
    let mut keys: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for key in 0..KEYS {
        let door = route.door(Slot::of_key(&key_name(key)).0).1;
        keys.entry(door.ok_or_else(|| format!("{}: no node serves key {key}", peer.name))?).or_default().push(key);
    }
    Ok(keys.into_iter().map(|(door, keys)| Aim { door, order: order(&keys) }).collect())
}
