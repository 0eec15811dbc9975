//! Transactions, scripts and multi-key commands whose keys lie in several ranges, in the set-up of [`headline`](super::headline).
//!
//! Three nodes are compared with Valkey. `MSET` also runs on a mesh that splits multi-key commands, and some loads again on a mesh whose
//! nodes are 1 ms apart. Each of those meshes runs only while it is needed, because all servers share one core.

mod delay;
mod large_copies;
pub(super) mod workloads;

use std::time::Duration;

use super::contest::{case, contest_by};
use super::load::protocol::{Codec, Verb, Wait};
use super::load::sequence::Sequence;
use super::load::{Load, Span};
use super::machine::Cores;
use super::results::{Case, Results};
use super::servers::{self, Folder, Mesh, Peer};
use super::setups::{WAITING, wait_until_idle, with_replica};
use super::stage::Stage;
use delay::DelayProxy;
use keyval_local::layout::{self, NodePlan};
use workloads::{KEYS, VALUE_BYTES, Workload};

/// The name of this part in results files.
pub(super) const PART: &str = "cross-range";

/// The time from one node to another in the delayed cases, and what their names end with.
const DELAY: Duration = Duration::from_millis(1);
const DELAYED: &str = " at 1 ms";

/// What the cases share.
pub(super) struct Bench<'a> {
    stage: &'a Stage,
    folder: Folder,
    cores: Cores,
}

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let bench = Bench::new(stage, results)?;
    let valkey = bench.start_valkey(results)?;
    bench.run_without_delay(valkey.as_ref(), results)?;
    bench.run_with_delay(valkey.as_ref(), results)
}

impl<'a> Bench<'a> {
    pub(super) fn new(stage: &'a Stage, results: &Results) -> Result<Self, String> {
        Ok(Self { stage, folder: Folder::new()?, cores: results.cores.clone() })
    }

    /// None if Valkey is not installed.
    pub(super) fn start_valkey(&self, results: &mut Results) -> Result<Option<Peer>, String> {
        let valkey = with_replica("valkey", &self.folder, &self.cores)?;
        match &valkey {
            Some(valkey) => results.met(valkey),
            None => results.lacks("valkey-server"),
        }
        Ok(valkey)
    }

    fn run_without_delay(&self, valkey: Option<&Peer>, results: &mut Results) -> Result<(), String> {
        let atomic = self.select(
            [vec![workloads::msetnx()], workloads::scripts_and_transactions(), vec![workloads::mget()]].concat(),
            "",
        );
        let multi_key = self.select(vec![workloads::mset()], "");
        if atomic.is_empty() && multi_key.is_empty() && !large_copies::is_wanted(self.stage) {
            return Ok(());
        }
        let mesh = self.start(self.lay_out(&[])?)?;
        results.met(&mesh);
        let peers: Vec<&Peer> = [&mesh].into_iter().chain(valkey).collect();
        self.measure_all(atomic, &peers, results)?;
        self.measure_all(multi_key, &peers, results)?;
        large_copies::run(self.stage, &peers, results)
    }

    fn run_with_delay(&self, valkey: Option<&Peer>, results: &mut Results) -> Result<(), String> {
        let delayed = self.select(workloads::scripts_and_transactions(), DELAYED);
        if delayed.is_empty() {
            return Ok(());
        }
        let mut nodes = self.lay_out(&[])?;
        let open = |node: &NodePlan| servers::on(&self.cores.client, || DelayProxy::open(&node.peer, DELAY));
        let proxies = nodes.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        layout::route_through_proxies(&mut nodes, &proxies.iter().map(DelayProxy::address).collect::<Vec<_>>());
        let mesh = self.start(nodes)?;
        results.met(&mesh);
        self.measure_all(delayed, &[&mesh].into_iter().chain(valkey).collect::<Vec<_>>(), results)
    }

    /// The workloads that the filter selects, each with its empty case, whose name ends with `suffix`.
    fn select(&self, workloads: Vec<Workload>, suffix: &str) -> Vec<(Workload, Case)> {
        let with_case = |workload: Workload| {
            let case = case(PART, &format!("{}{suffix}", workload.name), (1, workload.clients, VALUE_BYTES));
            (workload, case)
        };
        workloads.into_iter().map(with_case).filter(|(_, case)| self.stage.wants(&case.title())).collect()
    }

    pub(super) fn lay_out(&self, settings: &[(&str, &str)]) -> Result<Vec<NodePlan>, String> {
        // A learned key group would put the keys of a load into one range.
        let common = [("node.workers", "1"), ("archive.mode", "behind"), ("groups.auto", "false")];
        Mesh::lay_out(&self.folder, 3, &[&common[..], settings].concat())
    }

    pub(super) fn start(&self, nodes: Vec<NodePlan>) -> Result<Peer, String> {
        self.stage.progress("starting three nodes")?;
        Mesh::of_nodes(nodes, 3, 2, &self.cores).map(servers::by_client_port)
    }

    fn measure_all(&self, cases: Vec<(Workload, Case)>, peers: &[&Peer], results: &mut Results) -> Result<(), String> {
        for (workload, case) in cases {
            results.cases.push(self.measure(&workload, case, peers, None)?);
        }
        Ok(())
    }

    /// `waiting` is one of `peers`, which takes part a second time, as [`WAITING`].
    pub(super) fn measure(
        &self,
        workload: &Workload,
        case: Case,
        peers: &[&Peer],
        waiting: Option<&Peer>,
    ) -> Result<Case, String> {
        let mut sha = String::new();
        for peer in peers {
            sha = self.prepare(workload, peer).map_err(|why| format!("preparing {}: {why}", case.what))?;
        }
        wait_until_all_idle(peers)?;
        let span = Span { warm_up: self.stage.warm_up(), measured: self.stage.measured };
        let entrants: Vec<&Peer> = peers.iter().copied().chain(waiting).collect();
        let measure = |index: usize, round: usize| {
            let mut codec = Codec::Template(workload.template(&sha, round).accepting_errors());
            if index == peers.len() {
                codec = codec.waiting(Wait::after_each_batch(workload.pipeline));
            }
            let peer = entrants[index];
            let load = Load::at(peer, workload.sequence(), codec, workload.pipeline, workload.clients);
            load.run(span, &peer.cpu, &self.cores)
        };
        let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).chain(waiting.map(|_| WAITING)).collect();
        contest_by(self.stage, &names, self.stage.rounds, case, measure)
    }

    /// Leaves the server with only the keys that the workload needs. Returns the SHA-1 of the workload's script, if it has one.
    fn prepare(&self, workload: &Workload, peer: &Peer) -> Result<String, String> {
        servers::ask(&peer.addresses[0], &["FLUSHALL"])?;
        if let Some(template) = workload.setup() {
            let sequence = Sequence::Each { verb: Verb::Set, first: 0, count: KEYS, step: 1 };
            Load::at(peer, sequence, Codec::Template(template), 16, 8).run_through(&peer.cpu, &self.cores)?;
        }
        let Some(source) = workload.script else { return Ok(String::new()) };
        servers::ask(&peer.addresses[0], &["SCRIPT", "LOAD", source]).map(servers::text)
    }
}

fn wait_until_all_idle(peers: &[&Peer]) -> Result<(), String> {
    peers.iter().try_for_each(|peer| wait_until_idle(std::slice::from_ref(*peer)))
}
