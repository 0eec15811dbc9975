//! What the strict order of pipelines costs in a spread mesh.
//!
//! The same loads run on a mesh with the default `client.ordering`, and on one with `"causal"`.

use super::contest::{Entry, case, contest};
use super::load::Load;
use super::load::protocol::{Codec, Verb};
use super::load::sequence::Sequence;
use super::load::template::{Exchange, Template};
use super::machine::Cores;
use super::results::{Case, Results};
use super::servers::{self, Folder, Mesh, Peer};
use super::setups::wait_until_idle;
use super::stage::Stage;

/// The name of this part in results files.
pub(super) const PART: &str = "ordering";

/// The name of the mesh with `client.ordering = "causal"`, and that value.
pub(super) const CAUSAL: &str = "causal";

/// The name of each mesh, its nodes and its copies.
const MESHES: [(&str, u16, u8); 2] = [("six nodes", 6, 2), ("one node", 1, 1)];

/// The name of each load, and the commands that it repeats.
const LOADS: [(&str, &[Exchange<'_>]); 4] = [
    ("SET", &[("SET key:<n> <value>", "+")]),
    ("EXISTS", &[("EXISTS key:<n>", ":")]),
    ("HSET and LPUSH", &[("HSET item:<n> data <value>", ":"), ("LPUSH list:<m> <n>", ":")]),
    ("SET and a hot INCR", &[("SET key:<n> <value>", "+"), ("INCR hot", ":")]),
];

/// The commands in a pipeline, and the connections.
const SHAPES: [(usize, usize); 3] = [(16, 50), (100, 50), (16, 1_000)];

/// The number of keys of each kind.
const KEYS: u32 = 10_000;

const VALUE_BYTES: usize = 64;

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let folder = Folder::new()?;
    let cores = results.cores.clone();
    for (mesh, nodes, copies) in MESHES {
        let mut cases = Vec::new();
        for (name, steps) in LOADS {
            let all = SHAPES
                .map(|(length, clients)| case(PART, &format!("{name} on {mesh}"), (length, clients, VALUE_BYTES)));
            cases.extend(all.into_iter().filter(|case| stage.wants(&case.title())).map(|case| (case, steps)));
        }
        if cases.is_empty() {
            continue;
        }
        stage.progress("starting two meshes")?;
        let start = |ordering| start_mesh(&folder, (nodes, copies), ordering, &cores);
        let mut peers = [start("strict")?, start(CAUSAL)?];
        peers[1].name = CAUSAL.to_owned();
        results.met(&peers[0]);
        for (case, steps) in cases {
            results.cases.push(measure(stage, &peers, case, steps, &cores)?);
        }
    }
    Ok(())
}

fn start_mesh(folder: &Folder, (nodes, copies): (u16, u8), ordering: &str, cores: &Cores) -> Result<Peer, String> {
    let settings = [("node.workers", "1"), ("archive.mode", "behind"), ("client.ordering", ordering)];
    Mesh::start(folder, (nodes, usize::from(nodes)), copies, &settings, cores).map(servers::by_client_port)
}

fn measure(stage: &Stage, peers: &[Peer], case: Case, steps: &[Exchange<'_>], cores: &Cores) -> Result<Case, String> {
    for peer in peers {
        servers::ask(&peer.addresses[0], &["FLUSHALL"])?;
    }
    wait_until_idle(peers)?;
    let lines: Vec<String> = steps.iter().map(|(line, _)| line.replace("<value>", &"x".repeat(VALUE_BYTES))).collect();
    let steps: Vec<Exchange<'_>> = lines.iter().zip(steps).map(|(line, (_, reply))| (line.as_str(), *reply)).collect();
    let load = |peer: &Peer| {
        let codec = Codec::Template(Template::new(&steps, KEYS));
        Load::at(peer, Sequence::even(Verb::Set, KEYS * KEYS), codec, case.pipeline / steps.len(), case.connections)
    };
    let entries: Vec<Entry<'_>> = peers.iter().map(|peer| Entry::of(peer, load(peer))).collect();
    contest(stage, &entries, case, cores)
}
