//! Everyday work of many kinds, on a packed or a grown mesh against Valkey with a replica and an append-only file.
//!
//! The other parts measure the commands that are tuned most. This one finds those that are not. A
//! round ends only when the servers are idle again, so the work that they put off counts too: the
//! archive, a rewrite of the append-only file, and the freeing of deleted elements.

mod cases;
mod clients;
mod pattern;

use std::time::{Duration, Instant};

use keyval_messages::status::Nodes;

use self::cases::Workload;
use self::clients::Clients;
use super::contest::{case, contest_by};
use super::load::Measurement;
use super::machine::Cores;
use super::results::{Case, Results};
use super::servers::{self, Folder, Mesh, Peer};
use super::setups;
use super::stage::Stage;

/// The names of this part in results files, for a packed and for a grown mesh.
pub(super) const PART: &str = "breadth";
pub(super) const GROWN_PART: &str = "breadth, grown";

/// With the long timeout, no failover comes of servers that share a core.
const SETTINGS: [(&str, &str); 2] = [("placement.spread", "never"), ("failure_timeout", "5s")];

/// A server is idle if each of its processes, or of three if it has fewer, takes less than this share of a core for one interval.
const IDLE_SHARE: f64 = 0.04 / 3.0;
const IDLE_INTERVAL: Duration = Duration::from_millis(220);
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    for (group, mut workloads) in cases::groups() {
        workloads.retain(|workload| stage.wants(&case_of(stage, group, workload).title()));
        if workloads.is_empty() {
            continue;
        }
        let folder = Folder::new()?;
        let mut bench = Bench::start(stage, &folder, results)?;
        for workload in &workloads {
            let case = bench.measure(group, workload).map_err(|why| format!("{}: {why}", workload.name))?;
            results.cases.push(case);
        }
    }
    let cases: Vec<&Case> = results.cases_of(part(stage)).collect();
    for other in ["valkey", "baseline"] {
        if let Some(mean) = mean_ratio(&cases, other) {
            stage.say(format_args!("CPU relative to {other}: {mean:.2}, the geometric mean of {} cases", cases.len()));
        }
    }
    Ok(())
}

/// The geometric mean of keyval's CPU over that of another server. None if that has not taken part.
pub(super) fn mean_ratio(cases: &[&Case], other: &str) -> Option<f64> {
    let ratios = cases.iter().filter_map(|case| case.ratios.get(other));
    let logarithms: Vec<f64> = ratios.map(|ratios| ratios.cpu.median.ln()).collect();
    (!logarithms.is_empty()).then(|| (logarithms.iter().sum::<f64>() / logarithms.len() as f64).exp())
}

fn part(stage: &Stage) -> &'static str {
    if stage.nodes.is_some() { GROWN_PART } else { PART }
}

fn case_of(stage: &Stage, group: &str, workload: &Workload) -> Case {
    case(part(stage), &format!("{group}: {}", workload.name), (1, workload.connections, workload.value_bytes))
}

/// The servers of one group of workloads.
struct Bench<'a> {
    stage: &'a Stage,
    cores: Cores,
    peers: Vec<Peer>,
    /// The share of a core that each peer takes without a load.
    idle_shares: Vec<f64>,
    /// The data that the peers have been given.
    filled: Vec<cases::Fill>,
}

impl<'a> Bench<'a> {
    fn start(stage: &'a Stage, folder: &Folder, results: &mut Results) -> Result<Self, String> {
        let cores = results.cores.clone();
        let grow = |nodes: u16, program| Mesh::of_program(program, folder, (nodes, 2), &setups::GROWN, &cores);
        let peers: Result<Vec<Peer>, String> = match stage.nodes {
            Some(nodes) => {
                stage.programs().into_iter().map(|it| grow(nodes, it).map(servers::by_client_port)).collect()
            }
            None => setups::meshes(stage, folder, &SETTINGS, &cores)?.into_iter().map(by_head).collect(),
        };
        let mut peers = peers?;
        for name in stage.others(&["valkey"]) {
            match setups::with_replica(name, folder, &cores)? {
                Some(peer) => peers.push(peer),
                None => results.lacks("valkey-server"),
            }
        }
        peers.iter().for_each(|peer| results.met(peer));
        let idle_shares = peers.iter().map(|peer| settle(peer).and_then(|()| busy_share(peer, 3 * IDLE_INTERVAL)));
        let idle_shares = idle_shares.collect::<Result<_, _>>()?;
        Ok(Self { stage, cores, peers, idle_shares, filled: Vec::new() })
    }

    fn measure(&mut self, group: &str, workload: &Workload) -> Result<Case, String> {
        for fill in &workload.data {
            if !self.filled.contains(fill) {
                self.peers.iter().try_for_each(|peer| clients::fill(peer, fill))?;
                self.filled.push(fill.clone());
            }
        }
        let names: Vec<&str> = self.peers.iter().map(|peer| peer.name.as_str()).collect();
        contest_by(self.stage, &names, self.stage.rounds, case_of(self.stage, group, workload), |index, round| {
            servers::on(&self.cores.client, || self.run_round(index, workload, round))
        })
    }

    fn run_round(&self, index: usize, workload: &Workload, round: usize) -> Result<Measurement, String> {
        let peer = &self.peers[index];
        let mut clients = Clients::connect(peer, workload, round as u64)?;
        settle(peer)?;
        let before = peer.cpu.spent()?;
        let began = Instant::now();
        let mut operations = 0;
        while operations == 0 || began.elapsed() < self.stage.measured && clients.may_go_on(operations) {
            operations += clients.run_once()?;
        }
        let elapsed = began.elapsed();
        settle(peer)?;
        let idle = began.elapsed().mul_f64(self.idle_shares[index]);
        let spent = peer.cpu.spent()?.saturating_sub(before);
        // An idle server's use varies, and must not hide a light load.
        let server_cpu = spent.saturating_sub(idle).max(spent / 2);
        Ok(Measurement { commands: operations, all_commands: operations, ..Measurement::new(elapsed, server_cpu) })
    }
}

/// Wraps a packed mesh, for clients of its head.
pub(super) fn by_head(mesh: Mesh) -> Result<Peer, String> {
    let roster: Nodes = servers::json(&mesh.described[0].client, "NODES")?;
    let head = roster.nodes.iter().max_by_key(|node| node.heads).ok_or("the mesh has no node")?;
    let described = mesh.described.iter().find(|node| node.name == head.name).ok_or("the head is unknown")?;
    let addresses = vec![described.client.clone()];
    Ok(servers::of_mesh(mesh, addresses))
}

fn busy_share(peer: &Peer, interval: Duration) -> Result<f64, String> {
    let before = peer.cpu.spent()?;
    let began = Instant::now();
    std::thread::sleep(interval); // polling interval
    Ok(peer.cpu.spent()?.saturating_sub(before).div_duration_f64(began.elapsed()))
}

/// Waits until a peer has done what it has put off, or for [`IDLE_TIMEOUT`] at most.
fn settle(peer: &Peer) -> Result<(), String> {
    let began = Instant::now();
    let idle_share = IDLE_SHARE * peer.cpu.0.len().max(3) as f64;
    while busy_share(peer, IDLE_INTERVAL)? > idle_share && began.elapsed() < IDLE_TIMEOUT {}
    Ok(())
}
