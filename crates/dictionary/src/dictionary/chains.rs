//! Validates and applies chain changes. A change must be one legal step from the epoch it was computed for, or it has no effect.
//!
//! The legal steps are those of docs/internals/protocol.md:
//!
//! - A node joins behind the tail as `Loading` (guard G18), or the loading replica is promoted.
//! - A replica is dropped. The others keep their order (guard G5), and one that is not known to be dead still serves (guard G19).
//! - The head hands over (guard G20), or a hand-over is cancelled.
//! - The range starts a new generation (guard G23), once all its serving replicas are known to be dead (guard G22).
//!
//! The `ownership` state machine checks what only the commander can know: that the joiner has caught up, that the head has paused
//! for its hand-over, and that a remaining replica has confirmed that it serves the range.

use std::collections::BTreeMap;

use crate::dictionary::Dictionary;
use crate::dictionary::settings::MAX_FACTOR;
use keyval_faults::planted::{self, Bug};
use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::{
    Cause, Chain, FormerReplica, Member, OnTotalLoss, Replica, ReplicaState, Role, SetChain,
};
use keyval_types::{FeatureLevel, NodeId, RangeId, Version};
use std::sync::Arc;

/// How many former replicas of a range are remembered. This is enough to find the newest copy.
pub const MAX_FORMER: usize = 8;

/// The longest chain: the largest replication factor, plus room for replicas that are joining or leaving.
const MAX_REPLICAS: usize = MAX_FACTOR as usize + 3;

/// A legal step from one chain to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A node joins as Loading.
    Join(Replica),
    /// The loading replica starts serving.
    Promote,
    /// A replica is removed.
    Drop(Replica),
    /// Another replica becomes the head.
    HandOver,
    /// The replicas and their order are unchanged. Only `Leaving` marks may differ.
    Relabel,
    /// All serving replicas are dead, and a single replica starts a new generation.
    Recreate,
}

impl Dictionary {
    pub(super) fn set_chains(&mut self, changes: &[SetChain]) -> Result<Vec<Event>, String> {
        let version = self.version.next();
        let mut done = Vec::new();
        let mut refusal = None;
        for change in changes {
            match self.classify(change) {
                Ok(step) => {
                    let chain = self.next_chain(change, step, version);
                    self.put_chain(self.shard_of(change.range), chain);
                    if let Cause::BegunAnew { damaged, .. } | Cause::Recalled { damaged, .. } = &change.cause {
                        Arc::make_mut(&mut self.operations).damaged_ranges.extend(damaged);
                    }
                    done.extend(self.shard_with(change.range).ranges().iter().map(|range| (*range, &change.cause)));
                }
                Err(reason) => refusal = refusal.or(Some(format!("range {}: {reason}", change.range))),
            }
        }
        if done.is_empty() {
            return Err(refusal.unwrap_or_else(|| "no chain was named".into()));
        }
        // The ranges of different shards interleave, and events list ranges as runs.
        if done.iter().any(|(range, _)| self.shard_of(*range).first_range() != *range) {
            done.sort_by_key(|(range, _)| *range);
        }
        Ok(self.events_for(&done))
    }

    /// Classifies a change as a legal step, or explains why it is not one.
    fn classify(&self, change: &SetChain) -> Result<Step, String> {
        let chain = self.chains.get(change.range.0 as usize).ok_or("there is no such range")?;
        if self.shard_of(change.range).first_range() != change.range {
            return Err(format!("it is part of shard {}", self.shard_of(change.range)));
        }
        // The change names the epoch that it was computed from, and has no effect on any other epoch (guard G2).
        if chain.epoch != change.expected {
            return Err(format!("computed from epoch {}, but it is {} now", change.expected, chain.epoch));
        }
        well_formed(&change.holders)?;
        if change.anew {
            return self.recreate(chain, change);
        }
        let old = &chain.holders;
        let new = &change.holders;
        let (kept, came): (Vec<Replica>, Vec<Replica>) = new.iter().partition(|replica| is_in(old, replica));
        let left: Vec<Replica> = old.iter().filter(|replica| !is_in(new, replica)).copied().collect();
        match (came.as_slice(), left.as_slice()) {
            ([joiner], []) => self.join(old, &kept, *joiner),
            ([], [lost]) => self.drop(&kept, old, *lost),
            ([], []) => self.reorder(old, new),
            _ => Err("that is more than one step".into()),
        }
    }

    fn join(&self, old: &[Replica], kept: &[Replica], joiner: Replica) -> Result<Step, String> {
        let node = joiner.node;
        if !same_roles(old, kept) {
            return Err("adding a member must not change anything else".into());
        }
        if joiner.state != ReplicaState::Loading {
            return Err(format!("node {node} has nothing of the range, so it joins as Loading"));
        }
        if old.iter().any(|replica| !replica.state.serves()) {
            return Err("another node is loading the range".into());
        }
        self.can_hold(&joiner)?;
        Ok(Step::Join(joiner))
    }

    fn drop(&self, kept: &[Replica], old: &[Replica], lost: Replica) -> Result<Step, String> {
        let before: Vec<Replica> = old.iter().filter(|replica| **replica != lost).copied().collect();
        if !same_roles(&before, kept) {
            return Err("the remaining members must keep their order and their states".into());
        }
        let survivor = kept.iter().any(|h| h.state.serves() && !self.is_dead(h.node, h.incarnation));
        if !survivor {
            return Err(format!("without node {} no live node would serve the range", lost.node));
        }
        Ok(Step::Drop(lost))
    }

    /// Classifies a change that keeps the same replicas: a promotion, a hand-over, or a change of `Leaving` marks.
    fn reorder(&self, old: &[Replica], new: &[Replica]) -> Result<Step, String> {
        if same_roles(old, new) {
            return Ok(Step::Relabel);
        }
        if same_order(old, new) {
            // In a valid chain only the last replica may be loading, so only the last one can have started or stopped serving.
            return match (old.last(), new.last()) {
                (Some(was), Some(is)) if !was.state.serves() && is.state.serves() => {
                    if self.is_dead(is.node, is.incarnation) {
                        return Err(format!("this incarnation of node {} has exited", is.node));
                    }
                    Ok(Step::Promote)
                }
                _ => Err("a serving member cannot go back to loading".into()),
            };
        }
        let head = new[0];
        let rest: Vec<Replica> = old.iter().filter(|replica| replica.node != head.node).copied().collect();
        if !is_serving_in(old, &head) || !same_roles(&rest, &new[1..]) {
            return Err("a hand-over moves one serving member to the front and changes nothing else".into());
        }
        if self.is_dead(head.node, head.incarnation) {
            return Err(format!("this incarnation of node {} has exited", head.node));
        }
        Ok(Step::HandOver)
    }

    fn recreate(&self, chain: &Chain, change: &SetChain) -> Result<Step, String> {
        let alive = chain.serving().find(|h| !self.is_dead(h.node, h.incarnation));
        // A range may recover from a restarted replica's archive while its other replicas are only silent. The commander checks
        // that it has waited long enough for them, since the dictionary cannot know that.
        let may_abandon =
            matches!(change.cause, Cause::Recalled { .. }) && self.recovery_sources(chain).next().is_some();
        if let Some(alive) = alive.filter(|_| !may_abandon && !planted::is(Bug::SilentDeath)) {
            return Err(format!("node {} is silent but not known to have exited", alive.node));
        }
        let [replica] = change.holders.as_slice() else {
            return Err("a new generation must start with one replica".into());
        };
        if replica.state != ReplicaState::Serving {
            return Err("the first replica of a new generation must be serving".into());
        }
        self.can_hold(replica)?;
        let from = match &change.cause {
            Cause::BegunAnew { from, .. } => from,
            // Accept the commander's choice of archive: the dictionary cannot know which archive is the newest.
            Cause::Recalled { from, .. } if *from == replica.node => return Ok(Step::Recreate),
            Cause::Recalled { .. } => return Err("the archive belongs to another node".into()),
            _ => return Err("a new generation must be recorded in the cause of the change".into()),
        };
        let newest = self.newest_copy(chain).map(|former| former.node);
        if *from != newest {
            return Err(match newest {
                Some(node) => format!("node {node} may still have the newest copy"),
                None => "no copy of it is left".into(),
            });
        }
        if from.is_some_and(|node| node != replica.node) {
            return Err("another node has the newest copy".into());
        }
        Ok(Step::Recreate)
    }

    /// The serving replicas that have restarted with an archive, from which a range may recover while the others stay silent.
    pub fn recovery_sources<'a>(&'a self, chain: &'a Chain) -> impl Iterator<Item = &'a Member> {
        let is_allowed =
            self.feature_level() >= FeatureLevel::KEY_GROUPS && self.settings.on_total_loss == OnTotalLoss::Recover;
        chain.serving().filter(move |_| is_allowed).filter_map(|replica| {
            self.member(replica.node)
                .filter(|member| member.node.incarnation > replica.incarnation && member.node.archives)
        })
    }

    /// The newest former replica that is not known to be dead (guard G22). A lost range must be recreated from its copy, so
    /// recovery waits while that node is unreachable.
    pub fn newest_copy(&self, chain: &Chain) -> Option<FormerReplica> {
        chain.former.iter().find(|former| !self.is_dead(former.node, former.incarnation)).copied()
    }

    /// Checks that this incarnation of a node may become a replica.
    pub(super) fn can_hold(&self, replica: &Replica) -> Result<(), String> {
        let node = replica.node;
        let member = self.roster.get(&node).ok_or_else(|| format!("node {node} is not on the roster"))?;
        if member.node.role != Role::Drone {
            return Err(format!("node {node} is a {:?}, and only drones hold data", member.node.role));
        }
        if member.node.incarnation != replica.incarnation || member.is_dead() {
            return Err(format!("node {node} is not running as incarnation {}", replica.incarnation));
        }
        Ok(())
    }

    /// Builds the chain that results from a legal step.
    fn next_chain(&self, change: &SetChain, step: Step, changed: Version) -> Chain {
        let old = self.chain(change.range);
        let mut former = old.former.clone();
        // A former replica keeps its copy until it serves again, or the range restarts empty (guard G36).
        let keeps_copies = self.feature_level() >= FeatureLevel::PARTIAL_FAILURES;
        let is_reset = matches!(change.cause, Cause::BegunAnew { from: None, .. });
        match step {
            Step::Join(_) | Step::Promote | Step::Recreate if keeps_copies && !is_reset => {
                former.retain(|copy| !change.holders.iter().any(|it| it.node == copy.node && it.state.serves()));
            }
            Step::Join(joiner) => former.retain(|copy| copy.node != joiner.node),
            Step::Drop(lost) if lost.state.serves() => {
                former.retain(|copy| copy.node != lost.node);
                former.insert(0, FormerReplica { node: lost.node, incarnation: lost.incarnation, until: old.epoch });
                former.truncate(MAX_FORMER);
            }
            Step::Recreate => former.clear(),
            Step::Drop(_) | Step::Promote | Step::HandOver | Step::Relabel => {}
        }
        if change.holders.iter().filter(|h| h.state.serves()).count() >= self.settings.factor as usize {
            former.clear();
        }
        former.retain(|copy| !self.is_dead(copy.node, copy.incarnation));
        let (generation, revived) = match (&change.cause, step) {
            (Cause::BegunAnew { from, .. }, Step::Recreate) => (old.generation.next(), *from),
            (Cause::Recalled { from, .. }, Step::Recreate) => (old.generation.next(), Some(*from)),
            _ => (old.generation, old.revived),
        };
        let began_empty = step == Step::Recreate && revived.is_none();
        let begun = if began_empty { old.epoch.next() } else { old.begun };
        let mut holders = change.holders.clone();
        if planted::is(Bug::OrderChanged) && matches!(step, Step::Drop(_)) {
            let serving = holders.iter().filter(|replica| replica.state.serves()).count();
            holders[..serving].rotate_right(1);
        }
        Chain {
            epoch: old.epoch.next(),
            generation,
            changed,
            holders,
            former,
            begun,
            revived,
            cause: change.cause.clone(),
        }
    }

    /// Builds the events for applied chain changes: one per distinct cause, listing the affected ranges.
    fn events_for(&self, done: &[(RangeId, &Cause)]) -> Vec<Event> {
        let mut by_cause: BTreeMap<String, (EventKind, Option<NodeId>, Vec<RangeId>)> = BTreeMap::new();
        for (range, cause) in done {
            let kind = match cause {
                Cause::BegunAnew { .. } => EventKind::RangesLost,
                Cause::Recalled { from, lost, .. } if !lost.contains(from) => EventKind::RangesLost,
                _ => EventKind::ChainsChanged,
            };
            let entry = by_cause.entry(self.describe_cause(cause)).or_insert((kind, subject_of(cause), Vec::new()));
            entry.2.push(*range);
        }
        let event = |(text, (kind, node, ranges)): (String, (EventKind, Option<NodeId>, Vec<RangeId>))| {
            let text = match ranges.len() {
                1 => format!("1 range: {text}"),
                many => format!("{many} ranges: {text}"),
            };
            self.event(kind, node, ranges, text)
        };
        by_cause.into_iter().map(event).collect()
    }

    /// Describes the cause of a chain change for operators, using node names from the roster.
    pub fn describe_cause(&self, cause: &Cause) -> String {
        let name = |node: &NodeId| self.name_of(*node);
        match cause {
            Cause::Founded => "the mesh was founded".into(),
            Cause::Created => "the database was created".into(),
            Cause::Placement => "rebalanced to give each drone its share".into(),
            Cause::Lost { node, evidence } => format!("{} was lost: {evidence}", name(node)),
            Cause::Restarted(node) => format!("{} restarted and holds no data", name(node)),
            Cause::Expired(node) => format!("{} was silent for too long and was declared dead", name(node)),
            Cause::Dropped(node) => format!("{} was dropped by the operator", name(node)),
            Cause::Drained(node) => format!("{} has finished draining", name(node)),
            Cause::CaughtUp(node) => format!("{} has caught up and is serving", name(node)),
            Cause::HandedOver { from, to } => format!("{} handed over to {}", name(from), name(to)),
            Cause::CalledOff if self.feature_level() >= FeatureLevel::SHARDS => {
                "a hand-over, split or merge was cancelled".into()
            }
            Cause::CalledOff => "a hand-over was cancelled".into(),
            Cause::Left(node) => format!("{} has left the chain; other replicas remain", name(node)),
            Cause::Recalled { from, lost, damaged, is_intact } => {
                let names = lost.iter().map(name).collect::<Vec<_>>().join(", ");
                if !damaged.is_empty() {
                    let damaged = list_ranges(damaged);
                    format!("recovered from the archive of {}; no archive has an intact copy of {damaged}", name(from))
                } else if lost.contains(from) {
                    let verdict =
                        if *is_intact { "nothing was lost" } else { "writes that were not synced may be lost" };
                    format!(
                        "all replicas restarted or stayed away ({names}); recovered from the archive of {}; {verdict}",
                        name(from)
                    )
                } else if lost.is_empty() {
                    format!(
                        "the only replica restarted; recovered from the archive of {}, which lacks some ranges or writes",
                        name(from)
                    )
                } else if self.member(*from).is_some_and(|member| member.node.shares) {
                    format!("all replicas were lost ({names}); recovered by {} from the shared archive", name(from))
                } else {
                    format!("all replicas were lost ({names}); recovered from an older copy on {}", name(from))
                }
            }
            Cause::BegunAnew { from, lost, damaged } => {
                let lost: Vec<String> = lost.iter().map(name).collect();
                let lost = lost.join(", ");
                match from {
                    Some(node) => {
                        format!("all replicas were lost ({lost}); recreated from the copy that {} kept", name(node))
                    }
                    None if damaged.is_empty() => format!("all replicas were lost ({lost}); recreated empty"),
                    None => format!("all replicas restarted ({lost}), and no archive has an intact copy"),
                }
            }
        }
    }
}

/// Formats the number of ranges and the first few ids.
pub fn list_ranges(ranges: &[RangeId]) -> String {
    let shown: Vec<String> = ranges.iter().take(5).map(ToString::to_string).collect();
    let more = if ranges.len() > shown.len() { ", ..." } else { "" };
    format!("{} {} ({}{more})", ranges.len(), if ranges.len() == 1 { "range" } else { "ranges" }, shown.join(", "))
}

/// The node whose failure, removal or progress caused a chain change, if any. The change's event is attributed to it.
fn subject_of(cause: &Cause) -> Option<NodeId> {
    match cause {
        Cause::Lost { node, .. }
        | Cause::Restarted(node)
        | Cause::Expired(node)
        | Cause::Dropped(node)
        | Cause::Drained(node)
        | Cause::CaughtUp(node)
        | Cause::Left(node) => Some(*node),
        Cause::HandedOver { to, .. } => Some(*to),
        Cause::Recalled { from, .. } => Some(*from),
        Cause::BegunAnew { lost, .. } => lost.first().copied(),
        Cause::Founded | Cause::Created | Cause::Placement | Cause::CalledOff => None,
    }
}

/// Checks the invariants of every chain: the head serves, no node appears twice, and only the last replica may be loading (guard G18).
pub(super) fn well_formed(holders: &[Replica]) -> Result<(), String> {
    let Some(before_last) = holders.len().checked_sub(1) else { return Err("a chain must have a member".into()) };
    if holders.len() > MAX_REPLICAS {
        return Err(format!("a chain has at most {MAX_REPLICAS} members"));
    }
    if !holders[0].state.serves() {
        return Err("the first member of a chain must be serving".into());
    }
    if holders[..before_last].iter().any(|replica| !replica.state.serves()) {
        return Err("only the last member may be loading".into());
    }
    let twice = holders.iter().enumerate().any(|(index, h)| holders[..index].iter().any(|o| o.node == h.node));
    if twice { Err("a node is named twice".into()) } else { Ok(()) }
}

fn is_in(holders: &[Replica], one: &Replica) -> bool {
    holders.iter().any(|replica| replica.node == one.node && replica.incarnation == one.incarnation)
}

fn is_serving_in(holders: &[Replica], one: &Replica) -> bool {
    holders.iter().any(|h| h.node == one.node && h.incarnation == one.incarnation && h.state.serves())
}

fn same_order(one: &[Replica], other: &[Replica]) -> bool {
    one.len() == other.len() && one.iter().zip(other).all(|(a, b)| a.node == b.node && a.incarnation == b.incarnation)
}

/// Whether two chains have the same replicas in the same order, with the same ones serving. `Leaving` and `Serving` compare as equal,
/// because every safety rule treats them alike (guard G19 in docs/internals/protocol.md).
fn same_roles(one: &[Replica], other: &[Replica]) -> bool {
    same_order(one, other) && one.iter().zip(other).all(|(a, b)| a.state.serves() == b.state.serves())
}
