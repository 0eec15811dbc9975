//! The commander's placement plan: which drones should replicate each range, given the current chains.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::dictionary::Dictionary;
use crate::placement::{self, Drone, PlacementInput, Present};
use keyval_messages::ownership::{Chain, Former, Holder, HolderState, Member};
use keyval_types::{Instant, NodeId, RangeId, Version};

use super::drain::{may_leave, moves};
use super::homes::Homes;
use super::reign::Reign;

/// The plan and the inputs that it was computed from.
#[derive(Debug, Default)]
pub(super) struct Target {
    /// The eligible drones, the replication factor and the restarting nodes at the time of planning.
    of: Option<(Vec<Drone>, u8, Vec<NodeId>)>,
    /// The dictionary version against which the plan was last checked.
    version: Version,
    /// Each range's replicas at the time of planning, without those that have left it since.
    from: Vec<Vec<NodeId>>,
    /// Each range's target replicas, head first.
    pub plan: Vec<Vec<NodeId>>,
    /// The ranges that absent drones should get back.
    homes: Homes,
}

impl Target {
    /// The drones that were eligible to hold ranges at the time of planning.
    pub fn able(&self) -> &[Drone] {
        self.of.as_ref().map_or(&[], |(able, ..)| able)
    }

    /// Forgets replicas that have left a range, so that their return to it counts as a deviation from the plan.
    fn follow(&mut self, dictionary: &Dictionary) {
        if self.version == dictionary.version {
            return;
        }
        self.version = dictionary.version;
        for ((_, chain), from) in dictionary.ranges().zip(&mut self.from) {
            from.retain(|node| chain.holders.iter().any(|holder| holder.node == *node));
        }
    }

    /// Whether every current replica either held its range at the time of planning or is planned to hold it.
    fn is_approached(&self, dictionary: &Dictionary) -> bool {
        let is_expected =
            |range: usize, node: &NodeId| self.from[range].contains(node) || self.plan[range].contains(node);
        dictionary.chains.len() == self.from.len()
            && dictionary
                .ranges()
                .all(|(range, chain)| chain.holders.iter().all(|holder| is_expected(range.0.into(), &holder.node)))
    }
}

impl Reign {
    /// Recomputes the plan if the eligible drones have changed or the chains have deviated from it. Keeping it otherwise makes a
    /// drain match its preview, and spares parked heads the time that planning takes.
    pub(super) fn plan(&mut self, now: Instant, dictionary: &Dictionary) {
        let of = (self.able(now, dictionary, None), dictionary.settings.factor, self.resting.nodes());
        let is_same = self.target.of.as_ref() == Some(&of);
        if is_same && (self.target.version == dictionary.version || self.target.is_approached(dictionary)) {
            self.target.follow(dictionary);
            return;
        }
        let here = self.here(&of.0);
        self.target.homes.note(dictionary, &self.target.plan, |node| here.contains(&node));
        let plan = self.targets(dictionary, &of.0);
        let mut homes = std::mem::take(&mut self.target.homes);
        homes.forget_unplanned(&plan, |node| here.contains(&node));
        let holders = |(_, chain): (RangeId, &Arc<Chain>)| chain.holders.iter().map(|holder| holder.node).collect();
        let from = dictionary.ranges().map(holders).collect();
        self.target = Target { of: Some(of), version: dictionary.version, from, plan, homes };
        self.quiet.forget();
    }

    /// The drones eligible to hold ranges: the reachable ones, and absent ones that may return soon. Draining drones and `leaver` are
    /// excluded unless no other is left. A drone whose archive has failed keeps its share only if no healthy drone can take it.
    pub(super) fn able(&self, now: Instant, dictionary: &Dictionary, leaver: Option<NodeId>) -> Vec<Drone> {
        let has_healthy_drone = dictionary.drones().any(|member| {
            !member.drains
                && self.watch.can_be_given(dictionary, member)
                && self.watch.is_healthy(member.node.id, member.node.incarnation)
        });
        let is_there = |member: &&Member| {
            let (node, incarnation) = (member.node.id, member.node.incarnation);
            if self.watch.has_failed_archive(node, incarnation) {
                return !has_healthy_drone && self.watch.hears(dictionary, node, incarnation);
            }
            self.watch.can_be_given(dictionary, member)
                || self.watch.may_return(now, dictionary, member.node.id)
                || self.resting.contains(member.node.id)
        };
        let leaves = |member: &&Member| member.drains || leaver == Some(member.node.id);
        let (leaving, staying): (Vec<&Member>, Vec<&Member>) = dictionary.drones().filter(is_there).partition(leaves);
        let able = if staying.is_empty() { leaving } else { staying };
        let drone = |it: &Member| Drone { node: it.node.id, weight: it.weight(), zone: it.zone().to_owned() };
        able.into_iter().map(drone).collect()
    }

    /// The given drones without those that are restarting.
    fn here(&self, drones: &[Drone]) -> BTreeSet<NodeId> {
        drones.iter().map(|drone| drone.node).filter(|node| !self.resting.contains(*node)).collect()
    }

    /// Plans the replicas of each range among these drones, head first.
    fn targets(&self, dictionary: &Dictionary, drones: &[Drone]) -> Vec<Vec<NodeId>> {
        let (factor, here) = (usize::from(dictionary.settings.factor), self.here(drones));
        let present = |(range, chain): (RangeId, &Arc<Chain>)| {
            let mut present = present(dictionary, chain);
            // A former replica that is expected back, or is back but has not rejoined, still counts. Otherwise the plan would replace it.
            let keeps = |copy: &&Former| {
                !dictionary.is_dead(copy.node, copy.incarnation) && drones.iter().any(|drone| drone.node == copy.node)
            };
            let missing = factor.saturating_sub(present.holders.len());
            present.holders.extend(chain.former.iter().filter(keeps).map(|copy| copy.node).take(missing));
            self.target.homes.restore(range, &mut present, factor, |node| here.contains(&node));
            // Count a hand-over in progress as done. Otherwise a new plan might balance the heads by picking other ranges.
            if let Some(next) = self.evidence.next_head(range, chain.epoch) {
                present.holders.sort_by_key(|node| *node != next);
            }
            present
        };
        let mut plan = place(dictionary, drones, dictionary.ranges().map(present).collect());
        // A restarting node keeps its share, but holds no ranges until it is back.
        plan.iter_mut().for_each(|wanted| wanted.retain(|node| !self.resting.contains(*node)));
        if factor > 1 {
            self.relieve(dictionary, drones, &mut plan);
        }
        plan
    }

    /// Assigns each range whose planned replicas are all restarting to a drone that stays up, if there is one.
    fn relieve(&self, dictionary: &Dictionary, drones: &[Drone], plan: &mut [Vec<NodeId>]) {
        let can = |node: &NodeId| {
            dictionary.member(*node).is_some_and(|member| self.resting.can_relieve(member, dictionary, &self.watch))
        };
        let stay: Vec<NodeId> = drones.iter().map(|drone| drone.node).filter(can).collect();
        let alone = plan.iter_mut().filter(|wanted| wanted.is_empty());
        alone.zip(stay.iter().cycle()).for_each(|(wanted, node)| wanted.push(*node));
    }

    /// Describes the moves that draining `leaver` would cause or, without a leaver, the remaining moves of the current plan.
    pub fn preview(
        &self,
        now: Instant,
        dictionary: &Dictionary,
        leaver: Option<NodeId>,
    ) -> Result<Vec<String>, String> {
        let Some(leaver) = leaver else { return Ok(moves(dictionary, &self.target.plan)) };
        let member = dictionary.member(leaver).ok_or_else(|| format!("no node {leaver} is on the roster"))?;
        may_leave(member, dictionary, &self.watch)?;
        Ok(moves(dictionary, &self.targets(dictionary, &self.able(now, dictionary, Some(leaver)))))
    }
}

/// The replicas that each range should have, head first. Pinned ranges are balanced among themselves, because one of them may
/// outweigh all sharded ones.
pub(crate) fn place(dictionary: &Dictionary, drones: &[Drone], mut ranges: Vec<Present>) -> Vec<Vec<NodeId>> {
    let factor = usize::from(dictionary.settings.factor);
    let place = |present| placement::plan(&PlacementInput { drones: drones.to_vec(), factor, present });
    let pinned = ranges.split_off(dictionary.sharded_ranges().min(ranges.len()));
    let mut plan = place(ranges);
    if !pinned.is_empty() {
        plan.extend(place(pinned));
    }
    plan
}

/// A range's current replicas, as input to placement. Leaving and former replicas count only as preferred candidates.
pub(crate) fn present(dictionary: &Dictionary, chain: &Chain) -> Present {
    let alive = chain.holders.iter().filter(|holder| !dictionary.is_dead(holder.node, holder.incarnation));
    let (leaving, staying): (Vec<&Holder>, Vec<&Holder>) =
        alive.partition(|holder| holder.state == HolderState::Leaving);
    let former = chain.former.iter().filter(|copy| !dictionary.is_dead(copy.node, copy.incarnation));
    let traces = leaving.iter().map(|holder| holder.node).chain(former.map(|copy| copy.node));
    Present { holders: staying.iter().map(|holder| holder.node).collect(), traces: traces.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::tests::world::World;

    #[test]
    fn who_has_left_a_range_and_is_back_is_not_what_was_planned() {
        let holders = |dictionary: &Dictionary| -> Vec<Vec<NodeId>> {
            let nodes = |(_, chain): (RangeId, &Arc<Chain>)| chain.holders.iter().map(|it| it.node).collect();
            dictionary.ranges().map(nodes).collect()
        };
        let mut world = World::grown(4, 2);
        let before = Arc::clone(&world.dictionary);
        world.kill(2);
        world.settle();
        let after = Arc::clone(&world.dictionary);
        let mut target =
            Target { version: before.version, from: holders(&before), plan: holders(&after), ..Target::default() };
        assert!(target.is_approached(&before) && target.is_approached(&after));
        target.follow(&after);
        assert!(target.is_approached(&after) && !target.is_approached(&before));
    }
}
