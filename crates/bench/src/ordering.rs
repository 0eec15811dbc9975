//! What the causal order of pipelines costs a bulk load that alternates values and references on one connection.
//!
//! The same load runs on a mesh with `client.ordering = "causal"`, and on one that orders only the commands of each range.

use super::contest::{Entry, case, contest};
use super::load::Load;
use super::load::protocol::{Codec, Verb};
use super::load::sequence::Sequence;
use super::load::template::Template;
use super::machine::Cores;
use super::results::{Case, Results};
use super::servers::{self, Folder, Mesh, Peer};
use super::setups::wait_until_idle;
use super::stage::Stage;

/// The name of this part in results files.
pub(super) const PART: &str = "ordering";

/// The name of the mesh with `client.ordering = "slot"`, and that value.
pub(super) const SLOT: &str = "slot";

/// The name of each case, its nodes and its copies.
const MESHES: [(&str, u16, u8); 2] = [("HSET and LPUSH on three nodes", 3, 2), ("HSET and LPUSH on one node", 1, 1)];

/// The pairs of commands in a pipeline.
const PIPELINES: [usize; 3] = [1, 50, 500];

/// The number of hashes, and of lists.
const KEYS: u32 = 10_000;

const VALUE_BYTES: usize = 64;

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let (folder, cores) = (Folder::new()?, results.cores.clone());
    for (what, nodes, copies) in MESHES {
        let all = PIPELINES.into_iter().map(|pipeline| case(PART, what, (pipeline, 1, VALUE_BYTES)));
        let cases: Vec<Case> = all.filter(|case| stage.wants(&case.title())).collect();
        if cases.is_empty() {
            continue;
        }
        stage.progress("starting two meshes")?;
        let start = |ordering| start_mesh(&folder, (nodes, copies), ordering, &cores);
        let mut peers = [start("causal")?, start(SLOT)?];
        peers[1].name = SLOT.to_owned();
        results.met(&peers[0]);
        for case in cases {
            results.cases.push(measure(stage, &peers, case, &cores)?);
        }
    }
    Ok(())
}

fn start_mesh(folder: &Folder, (nodes, copies): (u16, u8), ordering: &str, cores: &Cores) -> Result<Peer, String> {
    let settings = [("node.workers", "1"), ("archive.mode", "behind"), ("client.ordering", ordering)];
    Mesh::start(folder, (nodes, usize::from(nodes)), copies, &settings, cores).map(servers::by_client_port)
}

fn measure(stage: &Stage, peers: &[Peer], case: Case, cores: &Cores) -> Result<Case, String> {
    for peer in peers {
        servers::ask(&peer.addresses[0], &["FLUSHALL"])?;
    }
    wait_until_idle(peers)?;
    let store = format!("HSET item:<n> data {}", "x".repeat(VALUE_BYTES));
    let template = Template::new(&[(store.as_str(), ":"), ("LPUSH list:<m> <n>", ":")], KEYS);
    let load = |peer: &Peer| {
        Load::at(peer, Sequence::even(Verb::Set, KEYS * KEYS), Codec::Template(template.clone()), case.pipeline, 1)
    };
    let entries: Vec<Entry<'_>> = peers.iter().map(|peer| Entry::of(peer, load(peer))).collect();
    contest(stage, &entries, case, cores)
}
