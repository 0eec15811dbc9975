//! Decides whether the state of the mesh allows splits and merges.
//!
//! Both wait while a drone has left so recently that it may come back. It would need a full copy of
//! any shard that was regrouped meanwhile, and its return would undo the regroup. The exception
//! is a split that shares its load among the others (`head_sharing`).

use keyval_messages::ownership::Member;
use keyval_types::{Instant, NodeId};

use super::liveness::Liveness;
use super::plan::Plan;
use super::restarts::PlannedRestarts;
use keyval_dictionary::Dictionary;
use keyval_dictionary::spread::gains_memory_by_spreading;

/// For how many times `replication.repair_after` an absent drone holds up splits and merges. A
/// restarted node keeps its archived copies for as long.
const RETURN_PATIENCE: u32 = 4;

/// Which regroups may begin. By default none may.
#[derive(Clone, Copy, Default)]
pub(super) struct AllowedRegroups {
    pub splits: bool,
    pub merges: bool,
    /// Regroups wait for a drone that may return. That wait ends without any input.
    pub is_on_hold: bool,
}

impl AllowedRegroups {
    pub fn new(
        now: Instant,
        dictionary: &Dictionary,
        liveness: &Liveness,
        restarting: &PlannedRestarts,
        plan: &Plan,
    ) -> Self {
        // A packed mesh gives a returning drone nothing back, and its clients gain from every merge.
        if dictionary.is_packed() {
            return Self { splits: false, merges: restarting.is_empty(), is_on_hold: false };
        }
        let is_up = |node: NodeId| dictionary.member(node).is_some_and(|member| is_up(member, liveness));
        let is_on_hold = dictionary.drones().any(|member| restarting.contains(member.node.id))
            || awaited_drones(now, dictionary, liveness).next().is_some();
        // A drone that replaces the absent one should not stand idle meanwhile.
        let has_newcomer = || restarting.is_empty() && plan.has_underused_drone(dictionary, is_up);
        // Writes may be waiting for room that the other drones have.
        let makes_room =
            || restarting.is_empty() && dictionary.is_spreading_urgently() && gains_memory_by_spreading(dictionary);
        let shares_heads = plan.sharing.is_active();
        let splits = plan.shards.has_splits() && (!is_on_hold || shares_heads || has_newcomer() || makes_room());
        let mut drones = dictionary.drones().map(|member| member.node.id);
        let knows_workers = drones.all(|node| !is_up(node) || dictionary.workers_of(node).is_some());
        Self { splits, merges: knows_workers && !is_on_hold, is_on_hold }
    }
}

/// The drones that have left so recently that regroups wait for them.
pub(super) fn awaited_drones<'a>(
    now: Instant,
    dictionary: &'a Dictionary,
    liveness: &'a Liveness,
) -> impl Iterator<Item = &'a Member> {
    let settings = &dictionary.settings;
    let patience = (settings.repair_after * RETURN_PATIENCE).max(settings.timing.voter_timeout());
    dictionary.drones().filter(move |member| !is_up(member, liveness) && liveness.absent_for(now, member) < patience)
}

fn is_up(member: &Member, liveness: &Liveness) -> bool {
    !member.is_dead() && liveness.is_confirmed_alive(member.node.id, member.node.incarnation)
}
