//! Estimates whether the drones have the memory for further replicas of every range, for one packed
//! shard, or for their data without compression.

use futures_util::future::join_all;
use keyval_control::placement::shares;
use keyval_dictionary::Dictionary;
use keyval_dictionary::groups::{NodeLoad, show_bytes};
use keyval_dictionary::memory_rules::Scope;
use keyval_messages::node::load::GetLoad;
use keyval_messages::ownership::Member;
use keyval_types::Database;

use super::exchange;
use crate::actors::state::node::Node;

/// Refuses a replication factor under which some drone's share would exceed its memory limit. What cannot be measured is allowed.
pub async fn check_room(node: &Node, dictionary: &Dictionary, factor: u8) -> Result<(), String> {
    let drones: Vec<&Member> = dictionary.drones().filter(|drone| drone.serves()).collect();
    let asked = drones.iter().map(|drone| exchange::call(node, drone.node.id, GetLoad));
    let Some(loads) = join_all(asked).await.into_iter().collect::<Option<Vec<NodeLoad>>>() else { return Ok(()) };
    let bytes = bytes_of_one_copy(&loads, dictionary.settings.factor);
    let weights: Vec<u32> = drones.iter().map(|drone| if drone.drains { 0 } else { drone.weight() }).collect();
    for ((drone, load), share) in drones.iter().zip(&loads).zip(shares(&weights, factor)) {
        let needed = (bytes as f64 * share) as u64;
        if load.memory_limit > 0 && needed > load.memory_limit {
            return Err(format!(
                "replication.factor {factor} needs about {} on {}, whose memory.max is {}; raise that limit, or add nodes",
                show_bytes(needed),
                drone.node.name,
                show_bytes(load.memory_limit)
            ));
        }
    }
    Ok(())
}

/// Refuses to keep all keys in one shard unless each drone could hold them, because any drone may
/// have to take over a replica.
pub async fn check_packed_fit(node: &Node, dictionary: &Dictionary) -> Result<(), String> {
    let drones: Vec<&Member> = dictionary.drones().filter(|drone| drone.serves()).collect();
    let asked = drones.iter().map(|drone| exchange::call(node, drone.node.id, GetLoad));
    let answers = drones.iter().zip(join_all(asked).await).map(|(drone, load)| {
        load.ok_or_else(|| {
            format!("{} does not answer, so the size of the data is unknown; try again", drone.node.name)
        })
    });
    let loads: Vec<NodeLoad> = answers.collect::<Result<_, _>>()?;
    let staying = drones.iter().zip(&loads).filter(|(drone, load)| !drone.drains && load.memory_limit > 0);
    let needed = bytes_of_one_copy(&loads, dictionary.settings.factor);
    if let Some((drone, load)) = staying.min_by_key(|(_, load)| load.memory_limit)
        && needed > load.memory_limit
    {
        return Err(format!(
            "the data does not fit one node: it takes about {}, and the memory.max of {} is {}; raise that limit, or delete keys",
            show_bytes(needed),
            drone.node.name,
            show_bytes(load.memory_limit)
        ));
    }
    let needed: u64 = loads.iter().map(|load| load.sharded.bytes).sum();
    match dictionary.memory_rules().get(Scope::Database(Database::ZERO)).and_then(|rule| rule.limit) {
        Some(limit) if needed > limit => Err(format!(
            "database 0 does not fit one node: it takes about {}, and its memory rule allows {} on each; raise that limit",
            show_bytes(needed),
            show_bytes(limit)
        )),
        _ => Ok(()),
    }
}

/// Refuses to turn compression off if a drone's plain data would exceed its memory limit. A silent
/// drone is no obstacle, because values that do not fit stay compressed.
pub async fn check_plain_fit(node: &Node, dictionary: &Dictionary) -> Result<(), String> {
    let drones: Vec<&Member> = dictionary.drones().filter(|drone| drone.serves()).collect();
    let asked = drones.iter().map(|drone| exchange::call(node, drone.node.id, GetLoad));
    for (drone, load) in drones.iter().zip(join_all(asked).await) {
        let Some(load) = load else { continue };
        let would_grow = load.compression.is_on && load.compression.saved_bytes > 0;
        if would_grow && load.memory_limit > 0 && load.plain_memory() > load.memory_limit {
            return Err(format!(
                "with memory.compress off, the data needs about {} on {}, whose memory.max is {}; raise that limit, or delete keys",
                show_bytes(load.plain_memory()),
                drone.node.name,
                show_bytes(load.memory_limit)
            ));
        }
    }
    Ok(())
}

/// The memory of one replica of every range. The heads' keys give too little, because replicas have overhead, and so does the
/// memory in use while ranges lack replicas. So the larger counts.
fn bytes_of_one_copy(loads: &[NodeLoad], factor: u8) -> u64 {
    let headed = |load: &NodeLoad| load.sharded.bytes + load.ranges.iter().map(|range| range.bytes).sum::<u64>();
    let used: u64 = loads.iter().map(|load| load.memory_used).sum();
    let copies = loads.len().min(usize::from(factor)).max(1) as u64;
    loads.iter().map(headed).sum::<u64>().max(used / copies)
}
