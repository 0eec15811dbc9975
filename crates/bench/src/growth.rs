//! What a further drone costs: a default mesh grows from three nodes, one at a time and under load.
//!
//! At some sizes it is measured beside a Valkey cluster with as many primaries, each with a replica.
//! All servers share one core, so the figures are CPU per command and not throughput.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use keyval_client::{Client, command};
use keyval_messages::client::Reply;

use super::cluster;
use super::load::protocol::{Codec, Verb};
use super::load::{Load, Span};
use super::machine::{self, Cores};
use super::replicated::{fill, targets};
use super::results::{Growth, Results, Spread};
use super::servers::{self, Cpu, Folder, Mesh, Peer};
use super::setups::{APPEND_ONLY, GROWN, VALUE};
use super::stage::Stage;

const SIZES: [u16; 4] = [4, 6, 12, 24];
const QUICK_SIZES: usize = 2;
const KEYS: u32 = 20_000;
const CONNECTIONS_PER_NODE: usize = 12;

const WRITE_INTERVAL: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let mut sizes = SIZES[..if stage.quick { QUICK_SIZES } else { SIZES.len() }].to_vec();
    sizes.retain(|size| stage.wants(&format!("nodes={size}")));
    let Some(&most) = sizes.last() else { return Ok(()) };
    let cores = results.cores.clone();
    let folder = Folder::new()?;
    let mut mesh = Mesh::of_nodes(Mesh::lay_out(&folder, most, &GROWN)?, 3, 2, &cores)?;
    fill(&mesh.by_cluster_ports(), KEYS, &cores)?;
    let mut ledger = Ledger { address: mesh.described[0].client.clone(), sent: 0, acknowledged: Vec::new() };
    for size in sizes {
        stage.progress(format_args!("growing to {size} nodes"))?;
        ledger.write_during(|| mesh.grow_to(size.into(), &cores))?;
        ledger.check()?;
        let chains = servers::shards(&ledger.address)?;
        let mut peers = vec![(mesh.by_cluster_ports(), chains)];
        stage.progress(format_args!("starting a Valkey cluster of {size} primaries"))?;
        match cluster::of_primaries("valkey", size.into(), 1, &APPEND_ONLY, &folder, &cores)? {
            Some(mut valkey) => {
                "valkey".clone_into(&mut valkey.name);
                fill(&valkey, KEYS, &cores)?;
                peers.push((valkey, size.into()));
            }
            None => results.lacks(&cluster::missing("valkey")),
        }
        peers.iter().for_each(|(peer, _)| results.met(peer));
        for row in measure(stage, &peers, size, &ledger.address, &cores)? {
            stage.say(&row);
            results.growth.push(row);
        }
    }
    stage.say(format_args!("all {} acknowledged writes of {} are there", ledger.acknowledged.len(), ledger.sent));
    Ok(())
}

/// The writes that a client has made while the mesh grew.
struct Ledger {
    address: String,
    sent: u64,
    acknowledged: Vec<u64>,
}

impl Ledger {
    fn connect(&self) -> Result<Client, String> {
        Client::connect(&self.address, None, TIMEOUT).map_err(|error| error.to_string())
    }

    fn write_during(&mut self, work: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
        let mut client = self.connect()?;
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    self.sent += 1;
                    let number = self.sent.to_string();
                    let reply = client.ask(&["SET", &format!("written:{number}"), &number]);
                    if reply.map_err(|error| error.to_string())? == Reply::ok() {
                        self.acknowledged.push(self.sent);
                    }
                    std::thread::sleep(WRITE_INTERVAL); // deliberate delay: the nodes need the core
                }
                Ok(())
            });
            let done = work();
            is_over.store(true, Ordering::Relaxed);
            done.and(writer.join().map_err(|_| "the writer panicked".to_owned())?)
        })
    }

    fn check(&self) -> Result<(), String> {
        if self.acknowledged.is_empty() {
            return Err("no write was acknowledged while the mesh grew".into());
        }
        let mut client = self.connect()?;
        for numbers in self.acknowledged.chunks(500) {
            let reads = numbers.iter().flat_map(|number| command(&["GET", &format!("written:{number}")]));
            client.send(&reads.collect::<Vec<u8>>()).map_err(|error| error.to_string())?;
            for number in numbers {
                let reply = client.receive().map_err(|error| error.to_string())?;
                if reply != Reply::bulk(number.to_string()) {
                    return Err(format!("the acknowledged write of written:{number} is lost: {reply:?}"));
                }
            }
        }
        Ok(())
    }
}

/// A row for each peer, which comes with its number of chains. The first is the mesh, with this client port.
fn measure(
    stage: &Stage,
    peers: &[(Peer, usize)],
    nodes: u16,
    client_port: &str,
    cores: &Cores,
) -> Result<Vec<Growth>, String> {
    stage.progress(format_args!("{nodes} idle nodes"))?;
    let idle: Vec<f64> = peers.iter().map(|(peer, _)| idle_share(stage, &peer.cpu)).collect::<Result<_, _>>()?;
    let mut rounds = vec![Vec::new(); peers.len()];
    for round in 1..=stage.rounds {
        for ((peer, _), seen) in peers.iter().zip(&mut rounds) {
            stage.progress(format_args!("{nodes} nodes, round {round} of {}, {}", stage.rounds, peer.name))?;
            seen.push([set_cost(stage, peer, 1, cores)?, set_cost(stage, peer, 16, cores)?]);
        }
    }
    let mut rows = Vec::new();
    for (index, (peer, chains)) in peers.iter().enumerate() {
        let median =
            |figure: fn(&[(f64, f64); 2]) -> f64| Spread::of(rounds[index].iter().map(figure).collect()).median;
        let lone = |arguments: &dyn Fn(u32) -> Vec<String>| match index {
            0 => lone_cost(stage, client_port, (&peer.cpu, idle[0]), arguments).map(Some),
            _ => Ok(None),
        };
        rows.push(Growth {
            peer: peer.name.clone(),
            nodes,
            chains: *chains,
            set_ns: median(|[single, _]| single.0),
            busiest_set_ns: median(|[single, _]| single.1),
            pipelined_set_ns: median(|[_, pipelined]| pipelined.0),
            idle_share: idle[index] / f64::from(nodes),
            get_ns: lone(&|number| vec!["GET".into(), format!("written:{number}")])?,
            info_ns: lone(&|_| vec!["INFO".into()])?,
        });
    }
    Ok(rows)
}

/// The part of a core that the processes take together, once they have done what they had put off.
fn idle_share(stage: &Stage, cpu: &Cpu) -> Result<f64, String> {
    let share = |_| {
        let before = cpu.spent()?;
        let began = Instant::now();
        std::thread::sleep(stage.measured); // deliberate delay: the measurement
        Ok(cpu.spent()?.saturating_sub(before).div_duration_f64(began.elapsed()))
    };
    Ok(Spread::of((0..3).map(share).collect::<Result<_, String>>()?).median)
}

/// The CPU for one `SET` of a cluster client in nanoseconds: of all processes, and of the busiest.
fn set_cost(stage: &Stage, peer: &Peer, pipeline: usize, cores: &Cores) -> Result<(f64, f64), String> {
    let targets = targets(peer, Verb::Set, KEYS)?;
    let connections = CONNECTIONS_PER_NODE * targets.len();
    let load = Load { targets, codec: Codec::resp(VALUE, KEYS), connections, pipeline, probe: None };
    let each = || peer.cpu.0.iter().map(|pid| machine::cpu_of(*pid)).collect::<Result<Vec<Duration>, String>>();
    let before = each()?;
    let seen = load.run(Span { warm_up: stage.warm_up(), measured: stage.measured }, &peer.cpu, cores)?;
    let spent: Vec<Duration> = each()?.into_iter().zip(before).map(|(now, then)| now.saturating_sub(then)).collect();
    let busiest = spent.iter().max().copied().unwrap_or_default().div_duration_f64(spent.iter().sum());
    if seen.commands == 0 {
        return Err(format!("{}: no SET was completed", peer.name));
    }
    Ok((seen.cpu_ns(), seen.cpu_ns() * busiest))
}

/// The CPU for each command of one client in nanoseconds, beyond the servers' idle share of a core.
fn lone_cost(
    stage: &Stage,
    address: &str,
    (cpu, idle_share): (&Cpu, f64),
    arguments: &dyn Fn(u32) -> Vec<String>,
) -> Result<f64, String> {
    let mut client = Client::connect(address, None, TIMEOUT).map_err(|error| error.to_string())?;
    let before = cpu.spent()?;
    let began = Instant::now();
    let mut commands = 0;
    while commands == 0 || began.elapsed() < stage.measured {
        let arguments = arguments(commands);
        client.call(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).map_err(|error| error.to_string())?;
        commands += 1;
    }
    let spent = cpu.spent()?.saturating_sub(before).saturating_sub(began.elapsed().mul_f64(idle_share));
    Ok(spent.as_nanos() as f64 / f64::from(commands))
}

impl std::fmt::Display for Growth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { peer, nodes, chains, .. } = self;
        let [set, busiest, pipelined] = [self.set_ns, self.busiest_set_ns, self.pipelined_set_ns].map(|ns| ns / 1e3);
        write!(f, "nodes={nodes} {peer:<7} {chains:>3} chains  SET {set:.1} us CPU, {busiest:.2} on the busiest, ")?;
        write!(f, "{pipelined:.2} with pipeline 16  idle {:.2} % of a core a node", self.idle_share * 100.0)?;
        match self.get_ns.zip(self.info_ns) {
            Some((get, info)) => write!(f, "  INFO {:.0} us, or {:.1} GETs", info / 1e3, info / get),
            None => Ok(()),
        }
    }
}
