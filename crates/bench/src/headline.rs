//! The set-up that users run: three nodes with two copies and the default archive, and a client that knows one client port.
//!
//! Valkey and Redis each have one replica, and both of their processes write an append-only file. All servers share one core.

use std::time::Duration;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::compare::{KEYS, fill, load};
use super::contest::{Entry, case, contest, contest_by};
use super::load::protocol::{Codec, Op, Verb, key_name};
use super::load::sequence::Sequence;
use super::load::template::Template;
use super::load::{Load, Measurement, Target};
use super::machine::Cores;
use super::results::{Case, Results};
use super::servers::{self, Folder, Mesh, Peer};
use super::setups::{self, CONNECTIONS, GET_AND_SET, VALUE, wait_until_idle, with_replica};
use super::stage::Stage;
use keyval_client::{Client, ClientError, ConnectOptions, SlotMap};
use keyval_messages::client::Reply;
use keyval_types::Slot;

/// The name of this part in results files.
pub(super) const PART: &str = "headline";

/// The names of the cases besides `GET` and `SET` on 50 connections.
pub(super) const SET_LATENCY: &str = "replicated SET";
pub(super) const TRANSACTION_LATENCY: &str = "MULTI/EXEC of two SETs on different nodes";
pub(super) const LOADING: &str = "load new keys";

const LOADED_VALUE: usize = 100;

/// Loading takes far longer than a timed round, so it has at most this many.
const LOADING_ROUNDS: usize = 3;

/// Transactions use the first keys only, so that two key numbers fit into one operation.
const TRANSACTION_KEYS: u32 = 10_000;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The addresses of the cluster ports of one mesh.
type ClusterPorts = Vec<String>;

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let (cores, folder) = (results.cores.clone(), Folder::new()?);
    let (peers, cluster_ports) = start(stage, &folder, results)?;
    for peer in &peers {
        fill(stage, peer, VALUE, &cores)?;
    }
    for (what, verb, shape) in GET_AND_SET.into_iter().chain([(SET_LATENCY, Verb::Set, (1, 1, VALUE))]) {
        let case = case(PART, what, shape);
        if stage.wants(&case.title()) {
            wait_until_idle(&peers)?;
            let entries = setups::entries(&peers, verb, shape, |peer| {
                Ok(vec![Target { address: peer.addresses[0].clone(), sequence: Sequence::even(verb, KEYS) }])
            })?;
            results.cases.push(contest(stage, &entries, case, &cores)?);
        }
    }
    results.cases.extend(transaction_latency(stage, &peers, cluster_ports, &cores)?);
    results.cases.extend(loading(stage, &peers, &cores)?);
    Ok(())
}

/// Starts the meshes and the installed peers. Also returns the cluster ports of each mesh.
fn start(stage: &Stage, folder: &Folder, results: &mut Results) -> Result<(Vec<Peer>, Vec<ClusterPorts>), String> {
    stage.progress("starting three nodes, and each peer with a replica")?;
    let meshes = setups::meshes(stage, folder, &[], &results.cores)?;
    let ports_of = |mesh: &Mesh| -> ClusterPorts { mesh.described.iter().map(|node| node.cluster.clone()).collect() };
    let cluster_ports = meshes.iter().map(ports_of).collect();
    let mut peers: Vec<Peer> = meshes.into_iter().map(servers::by_client_port).collect();
    for name in stage.others(&["valkey", "redis"]) {
        match with_replica(name, folder, &results.cores)? {
            Some(peer) => peers.push(peer),
            None => results.lacks(&format!("{name}-server")),
        }
    }
    peers.iter().for_each(|peer| results.met(peer));
    Ok((peers, cluster_ports))
}

/// Measures the transaction on each server that accepts it, and records the error of the others.
fn transaction_latency(
    stage: &Stage,
    peers: &[Peer],
    cluster_ports: Vec<ClusterPorts>,
    cores: &Cores,
) -> Result<Option<Case>, String> {
    let mut case = case(PART, TRANSACTION_LATENCY, (1, 1, VALUE));
    if !stage.wants(&case.title()) {
        return Ok(None);
    }
    // A hash tag keeps the slot of the name inside it, and keeps the mesh from learning a key group that would hold both keys.
    let set = |number: &str| format!("SET {{key:{number}}} {}", "x".repeat(VALUE));
    let (first, second, queued) = (set("<n>"), set("<m>"), "+QUEUED\r\n");
    let steps = [("MULTI", "+OK\r\n"), (&first, queued), (&second, queued), ("EXEC", "*2\r\n+OK\r\n+OK\r\n")];
    let template = Template::new(&steps, TRANSACTION_KEYS);
    let pairs = cluster_ports.into_iter().map(pairs_on_different_nodes).collect::<Result<Vec<_>, _>>()?;
    let mut request = Vec::new();
    template.encode(pairs[0][0].key, &mut request);
    let mut entries = Vec::new();
    for (index, peer) in peers.iter().enumerate() {
        if let Some(error) = first_error(peer, &request, steps.len()).map_err(|error| error.to_string())? {
            case.refused.insert(peer.name.clone(), error);
            continue;
        }
        // Each mesh has its own placement. The other servers get the keys of the first.
        let pairs = pairs.get(index).unwrap_or(&pairs[0]);
        let (sequence, codec) = (Sequence::Random(pairs.clone()), Codec::Template(template.clone()));
        entries.push(Entry::of(peer, Load::at(peer, sequence, codec, 1, 1)));
    }
    contest(stage, &entries, case, cores).map(Some)
}

/// Random pairs of keys whose ranges have different heads, as operations for a [`Template`].
fn pairs_on_different_nodes(cluster_ports: ClusterPorts) -> Result<Vec<Op>, String> {
    let slots = SlotMap::new(cluster_ports, ConnectOptions { password: None, patience: TIMEOUT });
    slots.refresh(0, None);
    let head = |key| slots.address_of(Slot::of_key(&key_name(key)).0).1;
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let pairs: Vec<Op> = (0..TRANSACTION_KEYS)
        .map(|n| (n, random.gen_range(0..TRANSACTION_KEYS)))
        .filter(|(n, m)| head(*n) != head(*m))
        .map(|(n, m)| Op { verb: Verb::Set, key: n + m * TRANSACTION_KEYS })
        .collect();
    if pairs.is_empty() { Err("all keys have the same head".to_owned()) } else { Ok(pairs) }
}

/// Sends `request` once, and returns the first error among its replies.
fn first_error(peer: &Peer, request: &[u8], replies: usize) -> Result<Option<String>, ClientError> {
    let mut client = Client::connect(&peer.addresses[0], None, TIMEOUT)?;
    client.send(request)?;
    for _ in 0..replies {
        if let Reply::Error(error) = client.receive()? {
            return Ok(Some(error.to_string()));
        }
    }
    Ok(None)
}

/// Each round adds new keys. Its CPU time includes the work that a server leaves for after its last reply.
fn loading(stage: &Stage, peers: &[Peer], cores: &Cores) -> Result<Option<Case>, String> {
    let count = if stage.quick { 50_000 } else { 500_000 };
    let shape = (64, CONNECTIONS, LOADED_VALUE);
    let case = Case { commands: Some(count), ..case(PART, LOADING, shape) };
    if !stage.wants(&case.title()) {
        return Ok(None);
    }
    wait_until_idle(peers)?;
    let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
    let measure = |index: usize, round: usize| {
        let peer = &peers[index];
        let sequence = Sequence::Each { verb: Verb::Set, first: KEYS + round as u32 * count, count, step: 1 };
        stage.counted(&peer.cpu, || {
            let before = peer.cpu.spent()?;
            let seen = load(peer, sequence, shape).run_through(&peer.cpu, cores)?;
            wait_until_idle(std::slice::from_ref(peer))?;
            Ok(Measurement { server_cpu: peer.cpu.spent()?.saturating_sub(before), ..seen })
        })
    };
    contest_by(stage, &names, stage.rounds.min(LOADING_ROUNDS), case, measure).map(Some)
}
