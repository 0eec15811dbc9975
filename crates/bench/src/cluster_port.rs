//! A cluster-aware client, which sends each key to the node that owns it: three nodes against clusters of three primaries and three
//! replicas. All servers share one core.

use super::cluster;
use super::compare::KEYS;
use super::contest::{case, contest};
use super::replicated::{by_cluster_ports, fill, targets};
use super::results::Results;
use super::servers::{Folder, Peer};
use super::setups::{self, APPEND_ONLY, GET_AND_SET, wait_until_idle};
use super::stage::Stage;

/// The name of this part in results files.
pub(super) const PART: &str = "cluster";

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let (cores, folder) = (results.cores.clone(), Folder::new()?);
    let peers = start(stage, &folder, results)?;
    let keys = if stage.quick { 5_000 } else { KEYS };
    peers.iter().try_for_each(|peer| fill(peer, keys, &cores))?;
    for (what, verb, shape) in GET_AND_SET {
        let case = case(PART, what, shape);
        if stage.wants(&case.title()) {
            wait_until_idle(&peers)?;
            let entries = setups::entries(&peers, verb, shape, |peer| targets(peer, verb, keys))?;
            results.cases.push(contest(stage, &entries, case, &cores)?);
        }
    }
    Ok(())
}

fn start(stage: &Stage, folder: &Folder, results: &mut Results) -> Result<Vec<Peer>, String> {
    stage.progress("starting three nodes, and a cluster of each peer")?;
    let meshes = setups::meshes(stage, folder, &[], &results.cores)?;
    let mut peers: Vec<Peer> = meshes.into_iter().map(by_cluster_ports).collect();
    for name in stage.others(&["valkey", "redis"]) {
        match cluster::of_primaries(name, 3, 1, &APPEND_ONLY, folder, &results.cores)? {
            Some(mut peer) => {
                peer.name = name.to_owned();
                peers.push(peer);
            }
            None => results.lacks(&cluster::missing(name)),
        }
    }
    peers.iter().for_each(|peer| results.met(peer));
    Ok(peers)
}
