//! Previews of the operator requests that have no dry run at the commander, computed from a node's own dictionary.
//!
//! They use the same placement algorithm as the commander, so on a settled mesh they list exactly the moves that follow. During a
//! repair the commander also knows which failed drones may return, and may choose other ranges.

use keyval_messages::ownership::{Member, PlacementOverrides};
use keyval_types::NodeId;

use crate::ownership::{current_replicas, describe_moves, may_step_down, place};
use crate::placement::Drone;
use keyval_dictionary::Published;
use keyval_dictionary::{Dictionary, check_placement_overrides};

/// Describes the range moves that would follow if a node got this placement weight. None stands for the weight in the node's own
/// settings.
///
/// # Errors
/// Why the commander would refuse the weight.
pub fn weight(dictionary: &Dictionary, node: NodeId, weight: Option<u32>) -> Result<Vec<String>, String> {
    let member = member(dictionary, node)?;
    let part = PlacementOverrides { weight, ..member.part.clone() };
    check_placement_overrides(member, &part)?;
    Ok(moves_with(dictionary, &Member { part, ..member.clone() }))
}

/// Describes the range moves that would follow if a node's drain were cancelled.
///
/// # Errors
/// If the node is not on the roster.
pub fn cancel_drain(dictionary: &Dictionary, node: NodeId) -> Result<Vec<String>, String> {
    Ok(moves_with(dictionary, &Member { drains: false, ..member(dictionary, node)?.clone() }))
}

/// What follows if the commander steps down, in favour of `to` or of the most suitable voter.
///
/// # Errors
/// Why the commander would refuse.
pub fn step_down(published: &Published, to: Option<NodeId>) -> Result<Vec<String>, String> {
    let commander = published.commander.ok_or("no commander is known")?;
    let lines = may_step_down(published, commander, to)?;
    if to == Some(commander) {
        return Ok(lines);
    }
    let name = |node| published.dictionary.name_of(node);
    let successor = to.map_or("the most suitable voter".into(), name);
    Ok(vec![format!("{} would hand over to {successor}; no range would move", name(commander))])
}

fn member(dictionary: &Dictionary, node: NodeId) -> Result<&Member, String> {
    dictionary.member(node).ok_or_else(|| format!("no node {node} is on the roster"))
}

/// Describes the range moves that would follow if `changed` replaced that node's entry in the roster.
fn moves_with(dictionary: &Dictionary, changed: &Member) -> Vec<String> {
    let drones: Vec<Drone> = dictionary
        .drones()
        .map(|member| if member.node.id == changed.node.id { changed } else { member })
        .filter(|member| member.serves() && !member.drains)
        .map(Drone::from)
        .collect();
    let ranges = dictionary.ranges().map(|(_, chain)| current_replicas(dictionary, chain)).collect();
    describe_moves(dictionary, &place(dictionary, &drones, ranges, false))
}
