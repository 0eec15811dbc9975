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
//! The plan is a pure function of the commander's view, so a new commander continues where the last one stopped.

use std::collections::BTreeMap;

use keyval_messages::election::{Seats, SeatsChange};
use keyval_types::NodeId;

/// The commander's view of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seat {
    /// The node is on the roster.
    pub rostered: bool,
    /// The node is about to be removed, or an operator has made it a learner. It must give up its vote.
    pub leaving: bool,
    /// The node is still moving its ranges away. It gives up its vote only if a learner can take it.
    pub parting: bool,
    /// An operator wants the node to vote.
    pub wanted: bool,
    /// The node has responded within the failure timeout.
    pub heard: bool,
    /// The node is fit to vote: reachable, and not suspect, leaving or draining.
    pub live: bool,
    /// The node has responded within the last two heartbeat intervals.
    pub answers: bool,
    /// The node has been silent for so long that it should be replaced as a voter.
    pub dead: bool,
    /// The node lacks at most a few log entries.
    pub caught_up: bool,
    /// The node is a witness, so it cannot act as commander.
    pub witness: bool,
    /// The node is off the roster and has learned that, or cannot be informed.
    pub told: bool,
}

/// The commander's next step towards the planned membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Propose this change.
    Change(SeatsChange),
    /// The commander itself is leaving, so it must transfer leadership first.
    HandOver,
}

/// The input of the plan. `nodes` has every roster member and every Raft member, including this node.
pub(super) struct View<'a> {
    pub me: NodeId,
    pub seats: &'a Seats,
    pub max_voters: usize,
    pub nodes: &'a BTreeMap<NodeId, Seat>,
}

/// Returns the next step, or `None` if the membership needs no change.
pub(super) fn plan(view: &View<'_>) -> Option<Step> {
    if !view.seats.outgoing.is_empty() {
        return Some(Step::Change(SeatsChange::default()));
    }
    if view.must_hand_over() && view.successor().is_some() {
        return Some(Step::HandOver);
    }
    let change = view
        .take_seat_of_leaver()
        .or_else(|| view.forget())
        .or_else(|| view.teach())
        .or_else(|| view.seat_wanted())
        .or_else(|| view.replace_dead())
        .or_else(|| view.relieve())
        .or_else(|| view.promote())
        .or_else(|| view.demote())
        .or_else(|| view.shrink());
    change.map(Step::Change)
}

impl View<'_> {
    fn seat(&self, node: NodeId) -> Seat {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    fn must_go(&self, node: NodeId) -> bool {
        let seat = self.seat(node);
        !seat.rostered || seat.leaving
    }

    /// Whether this node should transfer leadership as soon as there is a successor.
    fn must_hand_over(&self) -> bool {
        self.must_go(self.me) || self.seat(self.me).parting
    }

    fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.seats.voters.iter().copied()
    }

    /// Another voter that could become the commander.
    fn successor(&self) -> Option<NodeId> {
        self.voters().find(|node| {
            let seat = self.seat(*node);
            *node != self.me && seat.live && seat.caught_up && !seat.witness
        })
    }

    /// The learners that are ready to vote. Those that an operator chose come first, then drones, then witnesses.
    fn heirs(&self) -> Vec<NodeId> {
        let ready = |node: &NodeId| {
            let seat = self.seat(*node);
            // A promotion can only be undone by a majority, so a node that may have just failed must not get one.
            seat.rostered && seat.live && seat.answers && seat.caught_up
        };
        let mut heirs: Vec<NodeId> = self.seats.learners.iter().copied().filter(ready).collect();
        heirs.sort_by_key(|node| (!self.seat(*node).wanted, self.seat(*node).witness, *node));
        heirs
    }

    /// Whether every majority of `voters` includes a drone. Dead drones count, since they may return with their logs.
    fn can_always_rule(&self, voters: &[NodeId]) -> bool {
        voters.iter().filter(|node| self.seat(**node).witness).count() < majority(voters.len())
    }

    /// The voters after a change.
    fn after(&self, change: &SeatsChange) -> Vec<NodeId> {
        let stays = |node: &NodeId| !change.learners.contains(node) && !change.gone.contains(node);
        self.voters().filter(stays).chain(change.voters.iter().copied()).collect()
    }

    /// Demotes a voter that is leaving or off the roster, and promotes a learner in its place if one is ready.
    fn take_seat_of_leaver(&self) -> Option<SeatsChange> {
        let heir: Vec<NodeId> = self.heirs().into_iter().take(1).collect();
        let goes = |node: &NodeId| *node != self.me && (self.must_go(*node) || self.seat(*node).parting);
        if let Some(change) = self.voters().filter(goes).find_map(|leaver| self.take_seat_of(leaver, heir.clone())) {
            return Some(change);
        }
        // If the commander itself is leaving and has no successor, a learner must be promoted first.
        let alone = self.must_hand_over() && self.successor().is_none() && !heir.is_empty();
        alone.then(|| SeatsChange { voters: heir, why: "the commander is to leave".into(), ..Default::default() })
    }

    fn take_seat_of(&self, leaver: NodeId, heir: Vec<NodeId>) -> Option<SeatsChange> {
        // A draining node keeps its vote until there is a replacement.
        if !self.must_go(leaver) && heir.is_empty() {
            return None;
        }
        let mut change = SeatsChange { voters: heir, why: format!("{leaver} leaves"), ..Default::default() };
        // The node stays a learner while it is on the roster or has not learned of its removal.
        if self.seat(leaver).rostered || !self.seat(leaver).told {
            change.learners.push(leaver);
        } else {
            change.gone.push(leaver);
        }
        // The node keeps its vote if the remaining voters would have no reachable majority. This holds even if it is silent itself: the
        // change could commit later, when this node is back and another voter is not.
        self.can_decide(&self.after(&change)).then_some(change)
    }

    /// Whether a majority of `voters` is reachable.
    fn can_decide(&self, voters: &[NodeId]) -> bool {
        voters.iter().filter(|node| **node == self.me || self.seat(**node).heard).count() >= majority(voters.len())
    }

    /// Drops a learner that is off the roster and has learned of its removal.
    fn forget(&self) -> Option<SeatsChange> {
        let gone =
            self.seats.learners.iter().copied().find(|node| !self.seat(*node).rostered && self.seat(*node).told)?;
        Some(SeatsChange { gone: vec![gone], why: format!("{gone} is off the roster"), ..Default::default() })
    }

    /// Adds a roster member that is not in the Raft configuration yet as a learner.
    fn teach(&self) -> Option<SeatsChange> {
        let seated = |node: &NodeId| self.seats.voters.contains(node) || self.seats.learners.contains(node);
        let new = self.nodes.iter().find(|(node, seat)| seat.rostered && !seated(node)).map(|(node, _)| *node)?;
        Some(SeatsChange { learners: vec![new], why: format!("{new} is on the roster"), ..Default::default() })
    }

    /// Promotes a learner that an operator wants to vote, and demotes another voter if the limit requires it.
    fn seat_wanted(&self) -> Option<SeatsChange> {
        let heir = self.heirs().into_iter().find(|heir| self.seat(*heir).wanted)?;
        let mut change =
            SeatsChange { voters: vec![heir], why: format!("an operator wants {heir} to vote"), ..Default::default() };
        if self.seats.voters.len() >= self.max_voters {
            let others = self.voters().filter(|node| *node != self.me && !self.seat(*node).wanted);
            let rank = |node: &NodeId| (self.seat(*node).dead, self.seat(*node).witness, *node);
            change.learners.push(others.max_by_key(rank)?);
        }
        self.can_always_rule(&self.after(&change)).then_some(change)
    }

    fn replace_dead(&self) -> Option<SeatsChange> {
        let dead = self.voters().find(|node| *node != self.me && self.seat(*node).dead)?;
        let heir = self.heirs().into_iter().next()?;
        let why = format!("{dead} has been silent for long; {heir} votes instead");
        let change = SeatsChange { voters: vec![heir], learners: vec![dead], why, ..Default::default() };
        self.can_always_rule(&self.after(&change)).then_some(change)
    }

    /// Swaps a witness for a drone if witnesses make up a majority of the voters.
    fn relieve(&self) -> Option<SeatsChange> {
        if self.can_always_rule(&self.seats.voters) {
            return None;
        }
        let witness = self.voters().find(|node| *node != self.me && self.seat(*node).witness)?;
        let heir = self.heirs().into_iter().find(|heir| !self.seat(*heir).witness)?;
        let why = format!("{witness} never stands; {heir} votes instead");
        Some(SeatsChange { voters: vec![heir], learners: vec![witness], why, ..Default::default() })
    }

    fn promote(&self) -> Option<SeatsChange> {
        let (count, heirs) = (self.seats.voters.len(), self.heirs());
        let room = self.max_voters.saturating_sub(count);
        let on_roster = self.nodes.values().filter(|seat| seat.rostered).count();
        let expected = self.nodes.values().filter(|seat| seat.rostered && seat.live).count();
        let wanted = match count % 2 {
            0 => 1,
            _ if heirs.len() >= 2 && room >= 2 => 2,
            // Two nodes both vote, and so do the only two that are heard.
            _ if count == 1 && (on_roster == 2 || expected == 2) => 1,
            _ => 0,
        };
        let promoted: Vec<NodeId> = heirs.into_iter().take(wanted.min(room)).collect();
        let change = SeatsChange { voters: promoted, why: "caught up".into(), ..Default::default() };
        (!change.voters.is_empty() && self.can_always_rule(&self.after(&change))).then_some(change)
    }

    /// Demotes the surplus voters after `election.voters` was lowered.
    fn demote(&self) -> Option<SeatsChange> {
        let surplus = self.seats.voters.len().saturating_sub(self.max_voters.max(1));
        let mut last: Vec<NodeId> = self.voters().filter(|node| *node != self.me).collect();
        last.sort_by_key(|node| {
            let seat = self.seat(*node);
            (seat.wanted, !seat.dead, !seat.witness, std::cmp::Reverse(*node))
        });
        last.truncate(surplus);
        let why = format!("{} nodes vote at most", self.max_voters);
        (!last.is_empty()).then(|| SeatsChange { learners: last, why, ..Default::default() })
    }

    /// Demotes dead voters if the rest then tolerate more failures.
    fn shrink(&self) -> Option<SeatsChange> {
        let is_alive = |node: &NodeId| *node == self.me || !self.seat(*node).dead;
        let (mut alive, dead): (Vec<NodeId>, Vec<NodeId>) = self.voters().partition(is_alive);
        // The commander has the first claim to stay a voter, then the other drones.
        alive.sort_by_key(|node| (*node != self.me, self.seat(*node).witness, *node));
        let left = if alive.len() % 2 == 1 { alive.len() } else { alive.len().saturating_sub(1) };
        let now = (alive.len() + 1).saturating_sub(majority(self.seats.voters.len()));
        if dead.is_empty() || left < 3 || (left - majority(left)) < now {
            return None;
        }
        let why = format!("{} voters have been silent for long; {left} vote without them", dead.len());
        let learners = dead.into_iter().chain(alive.split_off(left)).collect();
        let change = SeatsChange { learners, why, ..Default::default() };
        self.can_always_rule(&self.after(&change)).then_some(change)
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
    /// an operator, `x` off the roster.
    fn next(voters: &[u64], learners: &[u64], nodes: &str, max_voters: usize) -> Option<Step> {
        let seats = Seats { voters: ids(voters), learners: ids(learners), ..Seats::default() };
        let seat = |letter| Seat {
            rostered: letter != 'x',
            leaving: matches!(letter, 'g' | 'q'),
            parting: letter == 'p',
            wanted: letter == 'v',
            heard: matches!(letter, 'l' | 'b' | 'u' | 'w' | 'v' | 'g' | 'p'),
            live: matches!(letter, 'l' | 'b' | 'u' | 'w' | 'v'),
            answers: matches!(letter, 'l' | 'b' | 'w' | 'v' | 'g' | 'p'),
            dead: letter == 'd',
            caught_up: matches!(letter, 'l' | 'u' | 'w' | 'g' | 'v' | 'p'),
            witness: letter == 'w',
            told: letter == 'x',
        };
        let nodes = nodes.chars().enumerate().map(|(place, letter)| (NodeId(place as u64 + 1), seat(letter))).collect();
        plan(&View { me: NodeId(1), seats: &seats, max_voters, nodes: &nodes })
    }

    fn change(voters: &[u64], learners: &[u64], gone: &[u64]) -> Option<(Vec<NodeId>, Vec<NodeId>, Vec<NodeId>)> {
        Some((ids(voters), ids(learners), ids(gone)))
    }

    fn changed(step: Option<Step>) -> Option<(Vec<NodeId>, Vec<NodeId>, Vec<NodeId>)> {
        match step? {
            Step::Change(change) => Some((change.voters, change.learners, change.gone)),
            Step::HandOver => panic!("hands over"),
        }
    }

    #[test]
    fn who_is_new_learns_first() {
        assert_eq!(changed(next(&[1], &[], "lb", 5)), change(&[], &[2], &[]));
        assert_eq!(next(&[1], &[2], "lb", 5), None, "not before it has caught up");
    }

    #[test]
    fn seats_are_added_in_pairs() {
        assert_eq!(changed(next(&[1], &[2], "ll", 5)), change(&[2], &[], &[]), "two nodes both vote");
        assert_eq!(changed(next(&[1, 2], &[3], "lll", 5)), change(&[3], &[], &[]));
        assert_eq!(changed(next(&[1], &[2, 3], "lll", 5)), change(&[2, 3], &[], &[]));
        assert_eq!(next(&[1], &[2, 3], "llb", 5), None, "the third is on its way");
        assert_eq!(changed(next(&[1], &[2, 3], "lls", 5)), change(&[2], &[], &[]), "the only two that are heard");
        assert_eq!(next(&[1, 2, 3], &[4], "llll", 5), None);
        assert_eq!(changed(next(&[1, 2, 3], &[4, 5], "lllll", 5)), change(&[4, 5], &[], &[]));
        assert_eq!(next(&[1, 2, 3], &[4, 5], "lllll", 3), None);
        assert_eq!(next(&[1, 2, 3], &[4, 5], "lllll", 4), None);
        assert_eq!(
            changed(next(&[1, 2], &[3, 4], "llwl", 3)),
            change(&[4], &[], &[]),
            "one that can rule before a witness"
        );
    }

    #[test]
    fn the_dead_are_replaced_and_else_stay_unless_that_is_worse() {
        assert_eq!(changed(next(&[1, 2, 3], &[4], "ldll", 5)), change(&[4], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[4], "lslb", 5), None);
        assert_eq!(next(&[1, 2, 3], &[4], "ldlb", 5), None, "the heir is not ready");
        assert_eq!(next(&[1, 2, 3], &[4], "ldlu", 5), None, "the heir may have just been lost");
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
        assert_eq!(next(&[1, 2, 3], &[4], "ldww", 5), None, "the dead one may come back, and rule");
        assert_eq!(next(&[1, 2, 3, 4, 5], &[], "lddww", 5), None);
        // Witnesses become a majority only when drones leave. One of them is then swapped for a drone that is ready.
        assert_eq!(next(&[1, 2, 3], &[4], "lwwb", 3), None);
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lwwl", 3)), change(&[4], &[2], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lgww", 3)), change(&[4], &[2], &[]));
    }

    /// For every combination of node states, the commander stays a voter, and a majority of live voters does not get harder to reach.
    #[test]
    fn no_plan_weakens_the_living() {
        let letters = ['l', 'b', 's', 'd', 'w', 'g', 'x'];
        for code in 0..7usize.pow(5) {
            let nodes: String =
                std::iter::once('l').chain((0..5).map(|at| letters[code / 7usize.pow(at) % 7])).collect();
            for voters in [&[1u64][..], &[1, 2], &[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 3, 4, 5]] {
                let learners: Vec<u64> = (1..=6).filter(|node| !voters.contains(node)).collect();
                let Some(Step::Change(step)) = next(voters, &learners, &nodes, 5) else { continue };
                let mut after: Vec<NodeId> = ids(voters);
                after.retain(|node| !step.learners.contains(node) && !step.gone.contains(node));
                after.extend(&step.voters);
                let living = |voters: &[NodeId]| {
                    voters
                        .iter()
                        .filter(|node| matches!(nodes.as_bytes()[node.0 as usize - 1], b'l' | b'b' | b'w'))
                        .count()
                };
                let spare = |voters: &[NodeId]| living(voters) as i64 - majority(voters.len()) as i64;
                let context = format!("{nodes} {voters:?} {step:?}");
                assert!(after.contains(&NodeId(1)), "{context}");
                // Only a leaving node may reduce the margin of live voters.
                let leaves = nodes.chars().any(|letter| matches!(letter, 'g' | 'x'));
                assert!(leaves || spare(&after) >= spare(&ids(voters)).min(0), "{context}");
                assert!(
                    leaves || voters.len() < 2 || spare(&after) >= spare(&ids(voters)) - i64::from(voters.len() == 2),
                    "{context}"
                );
            }
        }
    }

    #[test]
    fn who_leaves_gives_up_its_seat_and_a_commander_hands_over() {
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lgll", 5)), change(&[4], &[2], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[], "lgl", 5)), change(&[], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[], "lgd", 5), None, "the two that are left could decide nothing");
        assert_eq!(next(&[1, 2, 3], &[], "lqd", 5), None, "it may be back before the other");
        assert_eq!(changed(next(&[1, 2, 3], &[], "lql", 5)), change(&[], &[2], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lgdl", 5)), change(&[4], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[], "lgs", 5), None);
        // A leaving voter that cannot be demoted yet does not block the next one.
        assert_eq!(changed(next(&[1, 2, 3], &[], "lgx", 5)), change(&[], &[], &[3]));
    }

    #[test]
    fn who_still_gives_away_what_it_holds_votes_until_another_can() {
        assert_eq!(next(&[1, 2, 3], &[], "lpl", 5), None);
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lpll", 5)), change(&[4], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[], "pll", 5), Some(Step::HandOver));
        assert_eq!(next(&[1, 2, 3], &[], "ppp", 5), None, "all are to leave, and none can");
        assert_eq!(next(&[1, 2], &[], "lp", 5), None);
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lxll", 5)), change(&[4], &[], &[2]));
        assert_eq!(changed(next(&[1, 3], &[2], "lxl", 5)), change(&[], &[], &[2]));
        assert_eq!(next(&[1, 2, 3], &[], "gll", 5), Some(Step::HandOver));
        assert_eq!(changed(next(&[1], &[2], "gl", 5)), change(&[2], &[], &[]), "an heir first");
        assert_eq!(next(&[1, 2], &[], "gw", 5), None, "a witness never rules");
    }

    #[test]
    fn an_operators_wish_comes_before_numbers() {
        assert_eq!(
            changed(next(&[1, 2, 3], &[4], "lllv", 5)),
            change(&[4], &[], &[]),
            "four vote, if that is wished for"
        );
        assert_eq!(changed(next(&[1, 2, 3], &[4], "lllv", 3)), change(&[4], &[3], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[4], "ldlv", 3)), change(&[4], &[2], &[]));
        assert_eq!(changed(next(&[1, 2, 3], &[4], "llvv", 3)), change(&[4], &[2], &[]));
        assert_eq!(next(&[1, 2, 3], &[4], "lvvv", 3), None, "nobody has to go");
        assert_eq!(next(&[1, 2, 3, 4], &[], "lllv", 3).map(|step| changed(Some(step))), Some(change(&[], &[3], &[])));
    }

    #[test]
    fn a_change_under_way_is_completed_first() {
        let seats = Seats { voters: ids(&[1, 2]), outgoing: ids(&[1, 3]), ..Seats::default() };
        let view = View { me: NodeId(1), seats: &seats, max_voters: 5, nodes: &BTreeMap::new() };
        assert_eq!(plan(&view), Some(Step::Change(SeatsChange::default())));
    }
}
