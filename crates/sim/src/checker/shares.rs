//! In an idle mesh, each drone is head of its weighted share of the ranges, to within 5% or one range, whichever is more.

use std::collections::BTreeMap;

use super::{Checker, Fact};
use crate::clock::Time;
use keyval_dictionary::Dictionary;
use keyval_messages::ownership::{MemberState, Role};
use keyval_types::NodeId;

/// Checks that each drone of an idle mesh is head of a share of the ranges that matches its weight.
#[derive(Debug, Default)]
pub struct Balanced;

impl Checker for Balanced {
    fn name(&self) -> &'static str {
        "shares"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::Quiet(views) = fact else { return Ok(()) };
        let newest = views.iter().filter_map(|view| view.published.as_ref()).max_by_key(|it| it.dictionary.version);
        newest.and_then(|newest| find_avoidable_imbalance(&newest.dictionary)).map_or(Ok(()), Err)
    }
}

/// Like [`find_imbalance`], but excuses a mesh of shards with fewer drones than `min_copies`. It accepts no writes, and a split or
/// merge begins with one.
pub(crate) fn find_avoidable_imbalance(dictionary: &Dictionary) -> Option<String> {
    let can_write = dictionary.drones().count() >= usize::from(dictionary.settings.min_copies);
    find_imbalance(dictionary).filter(|_| can_write)
}

/// Describes a drone that heads more or fewer ranges than its share, if there is one.
pub fn find_imbalance(dictionary: &Dictionary) -> Option<String> {
    if dictionary.is_packed() {
        let shards = dictionary.shard_chains().count();
        return (shards > 1).then(|| format!("the mesh is packed, but has {shards} shards"));
    }
    let weights: BTreeMap<NodeId, f64> = dictionary
        .roster
        .iter()
        .filter(|(_, member)| member.node.role == Role::Drone && member.standing == MemberState::Up)
        .map(|(id, member)| (*id, f64::from(member.weight())))
        .collect();
    let total: f64 = weights.values().sum();
    let mut heads: BTreeMap<NodeId, usize> = BTreeMap::new();
    for head in dictionary.sharded().filter_map(|(_, chain)| chain.head()) {
        *heads.entry(head.node).or_default() += 1;
    }
    weights.iter().find_map(|(node, weight)| {
        let share = weight / total * dictionary.sharded_ranges() as f64;
        let held = heads.get(node).copied().unwrap_or(0) as f64;
        let slack = (share * 0.05).max(1.0);
        ((held - share).abs() > slack).then(|| {
            format!("{node:?} heads {held} ranges, its share is {share:.1}: weights {weights:?}, heads {heads:?}")
        })
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::same_dictionary::tests::dictionary;
    use super::*;

    #[test]
    fn an_unbalanced_mesh_is_found() {
        let mut uneven_one = dictionary(2);
        assert!(find_imbalance(&uneven_one).unwrap().contains("share is 8.0"));
        for chain in uneven_one.chains.iter_mut().step_by(2) {
            Arc::make_mut(chain).holders[0].node = NodeId(2);
        }
        assert_eq!(find_imbalance(&uneven_one), None);
    }

    #[test]
    fn only_a_mesh_that_lacks_drones_for_min_copies_is_excused() {
        let mut uneven = dictionary(2);
        uneven.settings.min_copies = 2;
        assert!(find_avoidable_imbalance(&uneven).is_some());
        uneven.settings.min_copies = 3;
        assert_eq!(find_avoidable_imbalance(&uneven), None);
    }
}
