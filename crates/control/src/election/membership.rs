//! Plans the Raft membership: which nodes vote and which are learners, one change at a time.
//!
//! Every roster member receives the log, at least as a learner, and up to `election.voters` of them vote. A learner can be promoted once
//! it has caught up and responds. A voter that is dead or leaving is swapped for such a learner in one joint change (Ongaro's thesis,
//! chapter 4), so that no intermediate configuration is weaker than the old one.
//!
//! **Odd numbers.** Four voters need a larger majority than three and tolerate no more failures. So voters are added in pairs, and an
//! even number is topped up as soon as a learner is ready. In a mesh of two nodes both vote, so that the dictionary survives on either.
//! No voter is demoted only to make the number odd.
//!
//! **Witnesses** cannot act as commander, so a majority of witnesses alone is useless. They are kept below a majority of the voters as
//! long as there are enough drones, and a surplus witness is swapped for a drone that is ready.
//!
//! **Dead voters without a replacement** stay, unless the mesh tolerates more failures without them. With one of four voters dead, all
//! three others must agree; without it, two of three suffice. This never leaves fewer than three voters, so every commit stays on at
//! least two nodes.
//!
//! **Stopping voters** (`stops`) keep their votes, because they may be back in seconds. Only if the
//! others are no majority are they all demoted, in one change, while they still run. Dead voters go
//! with them, because the others might otherwise still be no majority.
//!
//! The plan is a pure function of the commander's view, so a new commander continues where the last one stopped.

use std::collections::BTreeMap;

use keyval_messages::election::{Membership, MembershipChange};
use keyval_types::NodeId;

/// The commander's view of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeStatus {
    /// The node is on the roster.
    pub on_roster: bool,
    /// The node is about to be removed, or an operator has made it a learner. It must give up its vote.
    pub leaving: bool,
    /// The node is moving its ranges away in order to leave. It gives up its vote only if a learner can replace it as voter.
    pub draining: bool,
    /// The node has announced a planned stop, and may have exited.
    pub stopping: bool,
    /// An operator wants the node to vote.
    pub wanted: bool,
    /// The node has responded within the failure timeout.
    pub reachable: bool,
    /// The node is fit to vote: reachable, and not suspect, leaving, draining or stopping.
    pub live: bool,
    /// The node has responded within the last two heartbeat intervals.
    pub responsive: bool,
    /// The node has been silent for so long that it should be replaced as a voter.
    pub dead: bool,
    /// The node lacks at most a few log entries.
    pub caught_up: bool,
    /// The node is a witness, so it cannot act as commander.
    pub witness: bool,
    /// The node was removed from the roster, and either has learned of its removal or cannot be informed of it.
    pub knows_removal: bool,
}

/// The commander's next step towards the planned membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MembershipStep {
    /// Propose this change of voters and learners.
    Change(MembershipChange),
    /// The commander itself is leaving, so it must transfer leadership first.
    HandOver,
}

/// What the commander knows when it plans the Raft membership. `nodes` has every roster member and every Raft member, including
/// this node.
pub(super) struct View<'a> {
    pub me: NodeId,
    pub seats: &'a Membership,
    pub max_voters: usize,
    pub nodes: &'a BTreeMap<NodeId, NodeStatus>,
    /// No further node has announced a stop lately. Otherwise the whole mesh may be stopping, and
    /// should keep its voters.
    pub have_stops_settled: bool,
}

/// Returns the commander's next change to the Raft membership, or `None` if it needs none.
pub(super) fn plan(view: &View<'_>) -> Option<MembershipStep> {
    if !view.seats.outgoing.is_empty() {
        return Some(MembershipStep::Change(MembershipChange::default()));
    }
    if view.must_hand_over() && view.successor().is_some() {
        return Some(MembershipStep::HandOver);
    }
    let change = view
        .demote_leaving_voter()
        .or_else(|| view.demote_stopping_voters())
        .or_else(|| view.drop_removed_learner())
        .or_else(|| view.add_learner())
        .or_else(|| view.promote_wanted())
        .or_else(|| view.replace_dead())
        .or_else(|| view.replace_surplus_witness())
        .or_else(|| view.promote())
        .or_else(|| view.demote())
        .or_else(|| view.shrink());
    change.map(MembershipStep::Change)
}

impl View<'_> {
    fn status(&self, node: NodeId) -> NodeStatus {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    fn must_leave(&self, node: NodeId) -> bool {
        let status = self.status(node);
        !status.on_roster || status.leaving
    }

    /// Whether this node should transfer leadership as soon as there is a successor.
    fn must_hand_over(&self) -> bool {
        let me = self.status(self.me);
        self.must_leave(self.me) || me.draining || me.stopping
    }

    fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.seats.voters.iter().copied()
    }

    /// Another voter that could become the commander.
    fn successor(&self) -> Option<NodeId> {
        self.voters().find(|node| {
            let status = self.status(*node);
            *node != self.me && status.live && status.caught_up && !status.witness
        })
    }

    /// The learners that are ready to vote. Those that an operator chose come first, then drones, then witnesses.
    fn promotable(&self) -> Vec<NodeId> {
        let ready = |node: &NodeId| {
            let status = self.status(*node);
            // Require a recent response. Promoting a node that has just failed could cost the majority that is needed to demote it
            // again.
            status.on_roster && status.live && status.responsive && status.caught_up
        };
        let mut promotable: Vec<NodeId> = self.seats.learners.iter().copied().filter(ready).collect();
        promotable.sort_by_key(|node| (!self.status(*node).wanted, self.status(*node).witness, *node));
        promotable
    }

    /// Whether every majority of `voters` includes a drone. Dead drones count, since they may return with their logs.
    fn every_majority_has_drone(&self, voters: &[NodeId]) -> bool {
        voters.iter().filter(|node| self.status(**node).witness).count() < majority(voters.len())
    }

    /// The voters after a change.
    fn voters_after(&self, change: &MembershipChange) -> Vec<NodeId> {
        let stays = |node: &NodeId| !change.learners.contains(node) && !change.gone.contains(node);
        self.voters().filter(stays).chain(change.voters.iter().copied()).collect()
    }

    /// Demotes a voter that is leaving or off the roster, and promotes a learner in its place if one is ready.
    fn demote_leaving_voter(&self) -> Option<MembershipChange> {
        let replacement: Vec<NodeId> = self.promotable().into_iter().take(1).collect();
        let is_leaving = |node: &NodeId| *node != self.me && (self.must_leave(*node) || self.status(*node).draining);
        if let Some(change) =
            self.voters().filter(is_leaving).find_map(|leaver| self.demote_leaver(leaver, replacement.clone()))
        {
            return Some(change);
        }
        // If the commander itself is leaving and has no successor, a learner must be promoted first.
        let alone = self.must_hand_over() && self.successor().is_none() && !replacement.is_empty();
        alone.then(|| MembershipChange {
            voters: replacement,
            why: "the commander is leaving".into(),
            ..Default::default()
        })
    }

    fn demote_leaver(&self, leaver: NodeId, replacement: Vec<NodeId>) -> Option<MembershipChange> {
        // A draining node keeps its vote until there is a replacement.
        if !self.must_leave(leaver) && replacement.is_empty() {
            return None;
        }
        let mut change =
            MembershipChange { voters: replacement, why: format!("{leaver} is leaving"), ..Default::default() };
        // The node stays a learner while it is on the roster or has not learned of its removal.
        if self.status(leaver).on_roster || !self.status(leaver).knows_removal {
            change.learners.push(leaver);
        } else {
            change.gone.push(leaver);
        }
        // The leaving node keeps its vote if the remaining voters would have no reachable majority. This holds even if it is silent
        // itself: the change could commit later, when the leaving node is back and another voter is not.
        self.has_reachable_majority(&self.voters_after(&change)).then_some(change)
    }

    /// Demotes the stopping and the dead voters if the others are no majority, and promotes learners
    /// in their place.
    fn demote_stopping_voters(&self) -> Option<MembershipChange> {
        if !self.have_stops_settled || self.status(self.me).stopping {
            return None;
        }
        let stopping: Vec<NodeId> = self.voters().filter(|node| self.status(*node).stopping).collect();
        let staying = self.voters().filter(|node| self.status(*node).live).count();
        if stopping.is_empty() || staying >= majority(self.seats.voters.len()) {
            return None;
        }
        let learners: Vec<NodeId> =
            self.voters().filter(|node| stopping.contains(node) || self.status(*node).dead).collect();
        let change = MembershipChange {
            voters: self.promotable().into_iter().take(learners.len()).collect(),
            learners,
            why: "too many voters are stopping".into(),
            ..Default::default()
        };
        self.has_reachable_majority(&self.voters_after(&change)).then_some(change)
    }

    /// Whether a majority of `voters` is reachable.
    fn has_reachable_majority(&self, voters: &[NodeId]) -> bool {
        voters.iter().filter(|node| **node == self.me || self.status(**node).reachable).count()
            >= majority(voters.len())
    }

    /// Drops a learner that is off the roster and has learned of its removal.
    fn drop_removed_learner(&self) -> Option<MembershipChange> {
        let gone = self
            .seats
            .learners
            .iter()
            .copied()
            .find(|node| !self.status(*node).on_roster && self.status(*node).knows_removal)?;
        Some(MembershipChange { gone: vec![gone], why: format!("{gone} is off the roster"), ..Default::default() })
    }

    /// Adds a roster member that is not in the Raft configuration yet as a learner.
    fn add_learner(&self) -> Option<MembershipChange> {
        let is_member = |node: &NodeId| self.seats.voters.contains(node) || self.seats.learners.contains(node);
        let new =
            self.nodes.iter().find(|(node, status)| status.on_roster && !is_member(node)).map(|(node, _)| *node)?;
        Some(MembershipChange { learners: vec![new], why: format!("{new} is on the roster"), ..Default::default() })
    }

    /// Promotes a learner that an operator wants to vote, and demotes another voter if the limit requires it.
    fn promote_wanted(&self) -> Option<MembershipChange> {
        let replacement = self.promotable().into_iter().find(|replacement| self.status(*replacement).wanted)?;
        let mut change = MembershipChange {
            voters: vec![replacement],
            why: format!("an operator wants {replacement} to vote"),
            ..Default::default()
        };
        if self.seats.voters.len() >= self.max_voters {
            let others = self.voters().filter(|node| *node != self.me && !self.status(*node).wanted);
            let rank = |node: &NodeId| (self.status(*node).dead, self.status(*node).witness, *node);
            change.learners.push(others.max_by_key(rank)?);
        }
        self.every_majority_has_drone(&self.voters_after(&change)).then_some(change)
    }

    fn replace_dead(&self) -> Option<MembershipChange> {
        let dead = self.voters().find(|node| *node != self.me && self.status(*node).dead)?;
        let replacement = self.promotable().into_iter().next()?;
        let why = format!("{dead} has been unreachable for too long; {replacement} votes instead");
        let change = MembershipChange { voters: vec![replacement], learners: vec![dead], why, ..Default::default() };
        self.every_majority_has_drone(&self.voters_after(&change)).then_some(change)
    }

    /// Swaps a witness for a drone if witnesses make up a majority of the voters.
    fn replace_surplus_witness(&self) -> Option<MembershipChange> {
        if self.every_majority_has_drone(&self.seats.voters) {
            return None;
        }
        let witness = self.voters().find(|node| *node != self.me && self.status(*node).witness)?;
        let replacement = self.promotable().into_iter().find(|replacement| !self.status(*replacement).witness)?;
        let why = format!("{witness} is a witness and cannot be the commander; {replacement} votes instead");
        Some(MembershipChange { voters: vec![replacement], learners: vec![witness], why, ..Default::default() })
    }

    fn promote(&self) -> Option<MembershipChange> {
        let (count, promotable) = (self.seats.voters.len(), self.promotable());
        let room = self.max_voters.saturating_sub(count);
        let roster_size = self.nodes.values().filter(|status| status.on_roster).count();
        let expected = self.nodes.values().filter(|status| status.on_roster && status.live).count();
        let wanted = match count % 2 {
            0 => 1,
            _ if promotable.len() >= 2 && room >= 2 => 2,
            // Voters are normally added in pairs, but a single voter gets a second one if only two nodes exist or are reachable.
            _ if count == 1 && (roster_size == 2 || expected == 2) => 1,
            _ => 0,
        };
        let promoted: Vec<NodeId> = promotable.into_iter().take(wanted.min(room)).collect();
        let change = MembershipChange { voters: promoted, why: "caught up".into(), ..Default::default() };
        (!change.voters.is_empty() && self.every_majority_has_drone(&self.voters_after(&change))).then_some(change)
    }

    /// Demotes the surplus voters after `election.voters` was lowered.
    fn demote(&self) -> Option<MembershipChange> {
        let surplus = self.seats.voters.len().saturating_sub(self.max_voters.max(1));
        let mut last: Vec<NodeId> = self.voters().filter(|node| *node != self.me).collect();
        last.sort_by_key(|node| {
            let status = self.status(*node);
            (status.wanted, !status.dead, !status.witness, std::cmp::Reverse(*node))
        });
        last.truncate(surplus);
        let why = format!("election.voters is {}", self.max_voters);
        (!last.is_empty()).then(|| MembershipChange { learners: last, why, ..Default::default() })
    }

    /// Demotes dead voters if the smaller set of voters can then tolerate more failures.
    fn shrink(&self) -> Option<MembershipChange> {
        let is_alive = |node: &NodeId| *node == self.me || !self.status(*node).dead;
        let (mut alive, dead): (Vec<NodeId>, Vec<NodeId>) = self.voters().partition(is_alive);
        // Sort by who should stay a voter: the commander first, then the other drones, then witnesses.
        alive.sort_by_key(|node| (*node != self.me, self.status(*node).witness, *node));
        let left = if alive.len() % 2 == 1 { alive.len() } else { alive.len().saturating_sub(1) };
        let now = (alive.len() + 1).saturating_sub(majority(self.seats.voters.len()));
        if dead.is_empty() || left < 3 || (left - majority(left)) < now {
            return None;
        }
        let why = format!("{} voters have been unreachable for too long; {left} remain", dead.len());
        let learners = dead.into_iter().chain(alive.split_off(left)).collect();
        let change = MembershipChange { learners, why, ..Default::default() };
        self.every_majority_has_drone(&self.voters_after(&change)).then_some(change)
    }
}

/// The size of a majority of `of` voters.
pub(super) fn majority(of: usize) -> usize {
    of / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(nodes: &[u64]) -> Vec<NodeId> {
        nodes.iter().map(|node| NodeId(*node)).collect()
    }

    /// Plans for commander 1. `nodes` has one letter per node, in the order of ids: `l` live and caught up, `b` behind, `u` just became
    /// unresponsive, `s` silent, `d` dead, `w` live witness, `g` leaving, `q` leaving and silent, `p` draining, `v` live and chosen to vote by
    /// an operator, `x` off the roster, `t` stopping, `e` stopping and silent.
    fn next(voters: &[u64], learners: &[u64], nodes: &str, max_voters: usize) -> Option<MembershipStep> {
        let seats = Membership { voters: ids(voters), learners: ids(learners), ..Membership::default() };
        let status = |letter| NodeStatus {
            on_roster: letter != 'x',
            leaving: matches!(letter, 'g' | 'q'),
            draining: letter == 'p',
            stopping: matches!(letter, 't' | 'e'),
            wanted: letter == 'v',
            reachable: matches!(letter, 'l' | 'b' | 'u' | 'w' | 'v' | 'g' | 'p' | 't'),
            live: matches!(letter, 'l' | 'b' | 'u' | 'w' | 'v'),
            responsive: matches!(letter, 'l' | 'b' | 'w' | 'v' | 'g' | 'p'),
            dead: letter == 'd',
            caught_up: matches!(letter, 'l' | 'u' | 'w' | 'g' | 'v' | 'p'),
            witness: letter == 'w',
            knows_removal: letter == 'x',
        };
        let nodes =
            nodes.chars().enumerate().map(|(index, letter)| (NodeId(index as u64 + 1), status(letter))).collect();
        plan(&View { me: NodeId(1), seats: &seats, max_voters, nodes: &nodes, have_stops_settled: true })
    }

    fn change(voters: &[u64], learners: &[u64], gone: &[u64]) -> Option<(Vec<NodeId>, Vec<NodeId>, Vec<NodeId>)> {
        Some((ids(voters), ids(learners), ids(gone)))
    }

    fn changed(step: Option<MembershipStep>) -> Option<(Vec<NodeId>, Vec<NodeId>, Vec<NodeId>)> {
        match step? {
            MembershipStep::Change(change) => Some((change.voters, change.learners, change.gone)),
            MembershipStep::HandOver => panic!("hands over"),
        }
    }

    #[test]
    fn a_new_node_starts_as_a_learner() {
        assert_eq!(changed(next(&[1], &[], "lb", 5)), change(&[], &[2], &[]));
        assert_eq!(next(&[1], &[2], "lb", 5), None, "not before it has caught up");
    }

    #[test]
    fn voters_are_added_in_pairs() {
        assert_eq!(changed(next(&[1], &[2], "ll", 5)), change(&[2], &[], &[]), "two nodes both vote");
        assert_eq!(changed(next(&[1, 2], &[3], "lll", 5)), change(&[3], &[], &[]));
        assert_eq!(changed(next(&[1], &[2, 3], "lll", 5)), change(&[2, 3], &[], &[]));
        assert_eq!(next(&[1], &[2, 3], "llb", 5), None, "the third is on its way");
        assert_eq!(changed(next(&[1], &[2, 3], "lls", 5)), change(&[2], &[], &[]), "the only two reachable nodes");
        assert_eq!(next(&[1, 2, 3], &[4], "llll", 5), None);
        assert_eq!(changed(next(&[1, 2, 3], &[4, 5], "lllll", 5)), change(&[4, 5], &[], &[]));
        assert_eq!(next(&[1, 2, 3], &[4, 5], "lllll", 3), None);
        assert_eq!(next(&[1, 2, 3], &[4, 5], "lllll", 4), None);
        assert_eq!(
            changed(next(&[1, 2], &[3, 4], "llwl", 3)),
            change(&[4], &[], &[]),
            "a drone is preferred to a witness"
        );
    }

    #[test]
    fn dead_voters_are_replaced_or_demoted_only_if_that_helps() {
        assert_eq!(changed(next(&[1, 2, 3], &[4], "ldll", 5)), change(&[4], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[4], "lslb", 5), None);
        assert_eq!(next(&[1, 2, 3], &[4], "ldlb", 5), None, "the replacement is not ready");
        assert_eq!(next(&[1, 2, 3], &[4], "ldlu", 5), None, "the replacement may have just failed");
        assert_eq!(next(&[1, 2, 3], &[], "ldl", 5), None, "never below three");
        assert_eq!(
            next(&[1, 2, 3, 4, 5], &[], "ldlll", 5),
            None,
            "five with one dead survive one more, as three would"
        );
        assert_eq!(changed(next(&[1, 2, 3, 4, 5], &[], "lddll", 5)), change(&[], &[2, 3], &[]));
        assert_eq!(changed(next(&[1, 2, 3, 4], &[], "ldll", 5)), change(&[], &[2], &[]));
    }

    #[test]
    fn witnesses_are_fewer_than_drones_among_voters() {
        assert_eq!(changed(next(&[1], &[2, 3], "llw", 5)), change(&[2, 3], &[], &[]));
        assert_eq!(changed(next(&[1], &[2], "lw", 5)), change(&[2], &[], &[]), "both must agree to anything");
        assert_eq!(next(&[1, 2], &[3], "lww", 5), None);
        assert_eq!(next(&[1], &[2, 3], "lww", 5), None);
        assert_eq!(next(&[1, 2, 3], &[4, 5], "llwww", 5), None);
        assert_eq!(next(&[1, 2, 3], &[4], "ldww", 5), None, "the dead one may return and become the commander");
        assert_eq!(next(&[1, 2, 3, 4, 5], &[], "lddww", 5), None);
        // Witnesses become a majority only when drones leave. One of them is then swapped for a drone that is ready.
        assert_eq!(next(&[1, 2, 3], &[4], "lwwb", 3), None);
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lwwl", 3)), change(&[4], &[2], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lgww", 3)), change(&[4], &[2], &[]));
    }

    /// For every combination of node states, the commander stays a voter, and a majority of live voters does not get harder to reach.
    #[test]
    fn no_step_makes_a_live_majority_harder_to_reach() {
        let letters = ['l', 'b', 's', 'd', 'w', 'g', 'x'];
        for code in 0..7usize.pow(5) {
            let nodes: String =
                std::iter::once('l').chain((0..5).map(|at| letters[code / 7usize.pow(at) % 7])).collect();
            for voters in [&[1u64][..], &[1, 2], &[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 3, 4, 5]] {
                let learners: Vec<u64> = (1..=6).filter(|node| !voters.contains(node)).collect();
                let Some(MembershipStep::Change(step)) = next(voters, &learners, &nodes, 5) else { continue };
                let mut voters_after: Vec<NodeId> = ids(voters);
                voters_after.retain(|node| !step.learners.contains(node) && !step.gone.contains(node));
                voters_after.extend(&step.voters);
                let living = |voters: &[NodeId]| {
                    voters
                        .iter()
                        .filter(|node| matches!(nodes.as_bytes()[node.0 as usize - 1], b'l' | b'b' | b'w'))
                        .count()
                };
                let spare = |voters: &[NodeId]| living(voters) as i64 - majority(voters.len()) as i64;
                let context = format!("{nodes} {voters:?} {step:?}");
                assert!(voters_after.contains(&NodeId(1)), "{context}");
                // A change must not make a majority of live voters harder to reach, unless a node is leaving or was removed.
                let leaves = nodes.chars().any(|letter| matches!(letter, 'g' | 'x'));
                assert!(leaves || spare(&voters_after) >= spare(&ids(voters)).min(0), "{context}");
                assert!(
                    leaves
                        || voters.len() < 2
                        || spare(&voters_after) >= spare(&ids(voters)) - i64::from(voters.len() == 2),
                    "{context}"
                );
            }
        }
    }

    #[test]
    fn a_leaving_voter_is_demoted_if_a_majority_remains() {
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lgll", 5)), change(&[4], &[2], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[], "lgl", 5)), change(&[], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[], "lgd", 5), None, "the remaining two would have no majority");
        assert_eq!(next(&[1, 2, 3], &[], "lqd", 5), None, "it may be back before the other");
        assert_eq!(changed(next(&[1, 2, 3], &[], "lql", 5)), change(&[], &[2], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lgdl", 5)), change(&[4], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[], "lgs", 5), None);
        // Voter 2 is leaving but cannot be demoted yet. That does not block the removal of voter 3, which is off the roster.
        assert_eq!(changed(next(&[1, 2, 3], &[], "lgx", 5)), change(&[], &[], &[3]));
    }

    #[test]
    fn a_draining_voter_keeps_its_vote_until_it_has_a_replacement() {
        assert_eq!(next(&[1, 2, 3], &[], "lpl", 5), None);
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lpll", 5)), change(&[4], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[], "pll", 5), Some(MembershipStep::HandOver));
        assert_eq!(next(&[1, 2, 3], &[], "ppp", 5), None, "all are to leave, and none can");
        assert_eq!(next(&[1, 2], &[], "lp", 5), None);
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lxll", 5)), change(&[4], &[], &[2]));
        assert_eq!(changed(next(&[1, 3], &[2], "lxl", 5)), change(&[], &[], &[2]));
        assert_eq!(next(&[1, 2, 3], &[], "gll", 5), Some(MembershipStep::HandOver));
        assert_eq!(changed(next(&[1], &[2], "gl", 5)), change(&[2], &[], &[]), "a successor is promoted first");
        assert_eq!(next(&[1, 2], &[], "gw", 5), None, "a witness cannot be the successor");
    }

    #[test]
    fn stopping_voters_are_demoted_only_if_the_others_are_no_majority() {
        assert_eq!(next(&[1, 2, 3], &[], "llt", 5), None);
        assert_eq!(next(&[1, 2, 3, 4, 5], &[], "llltt", 5), None);
        assert_eq!(changed(next(&[1, 2], &[], "lt", 5)), change(&[], &[2], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[], "lte", 5)), change(&[], &[2, 3], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lttl", 3)), change(&[4], &[2, 3], &[]));
        assert_eq!(next(&[1, 2, 3], &[], "lts", 5), None, "the remaining two would have no majority");
        assert_eq!(changed(next(&[1, 2, 3], &[], "ltd", 5)), change(&[], &[2, 3], &[]));
        assert_eq!(changed(next(&[1, 2, 3, 4, 5], &[], "lltdd", 5)), change(&[], &[3, 4, 5], &[]));
        assert_eq!(next(&[1, 2, 3, 4, 5], &[], "llltd", 5), None);
        assert_eq!(next(&[1, 2, 3], &[], "ttl", 5), Some(MembershipStep::HandOver));
        assert_eq!(next(&[1, 2, 3], &[], "ttt", 5), None, "the whole mesh is stopping");
    }

    #[test]
    fn an_operators_choice_of_voter_overrides_the_odd_count() {
        assert_eq!(
            changed(next(&[1, 2, 3], &[4], "lllv", 5)),
            change(&[4], &[], &[]),
            "four vote, if an operator asks for it"
        );
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lllv", 3)), change(&[4], &[3], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[4], "ldlv", 3)), change(&[4], &[2], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[4], "llvv", 3)), change(&[4], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[4], "lvvv", 3), None, "nobody has to go");
        assert_eq!(next(&[1, 2, 3, 4], &[], "lllv", 3).map(|step| changed(Some(step))), Some(change(&[], &[3], &[])));
    }

    #[test]
    fn a_joint_change_is_completed_first() {
        let seats = Membership { voters: ids(&[1, 2]), outgoing: ids(&[1, 3]), ..Membership::default() };
        let view =
            View { me: NodeId(1), seats: &seats, max_voters: 5, nodes: &BTreeMap::new(), have_stops_settled: true };
        assert_eq!(plan(&view), Some(MembershipStep::Change(MembershipChange::default())));
    }
}
