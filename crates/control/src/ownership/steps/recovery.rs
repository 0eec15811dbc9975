//! Finds the copy from which a range continues after its serving replicas have lost their memory (G22, G23, G27).

use keyval_messages::ownership::{Cause, Chain, Member, OnTotalLoss, Replica, ReplicaState, SetChain};
use keyval_types::{Epoch, NodeId, RangeId, ShardId, Stamp};

use super::{NextStep, StepContext, Urgency, WaitReason};
use crate::ownership::reports::NodeIncarnation;

/// How complete a node's copy of a lost range may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyExtent {
    /// The node was in the last chain, so it received every acknowledged write.
    All,
    /// The node is a live former replica, and has the writes acknowledged up to this epoch.
    Until(Epoch),
    /// The node has an older copy, if any.
    Unknown,
}

/// The result of searching for copies of a lost range.
struct CopySearch {
    /// The node with the newest copy.
    newest: Option<NodeId>,
    /// Whether a replica of the last chain has a copy, or is unreachable and may have one.
    may_be_whole: bool,
    /// An unreachable node that may have a newer copy. Recovery waits indefinitely for a recent replica, and for
    /// `archive.wait_for_members` for any other node.
    awaited: Option<NodeId>,
}

impl StepContext<'_> {
    /// The next step of a range whose serving replicas have partly restarted and are otherwise silent (G27). None if no restarted one
    /// has a copy, so that the range must wait for a silent one.
    ///
    /// A silent replica may still be running. But it serves nothing without a lease from every other replica (G12), and a restarted
    /// one grants none. So it has stopped serving once the restart is older than the longest lease.
    pub(super) fn recover_without_silent_replicas(&self, shard: ShardId, chain: &Chain) -> Option<NextStep> {
        let settings = &self.dictionary.settings;
        let restarted =
            || self.dictionary.recovery_sources(chain).filter(|member| self.is_node_reachable(member.node.id));
        restarted().next()?;
        let longest_lease = settings.timing.for_grantor(settings.timing.sole_lease());
        let leases_expired = restarted().any(|member| self.liveness.alive_for(self.now, member) >= longest_lease);
        let silent = chain.serving().filter(|replica| !self.is_dead(replica));
        let awaited = silent
            .filter_map(|replica| self.dictionary.member(replica.node))
            .find(|member| !leases_expired || self.liveness.absent_for(self.now, member) < settings.wait_for_members);
        if let Some(member) = awaited {
            return Some(NextStep::Wait(WaitReason::Member(member.node.id)));
        }
        // Ask only now: during the wait, a silent replica may have written more to a shared archive.
        let sources: Vec<_> = restarted().map(|member| (member.node.id, CopyExtent::All)).collect();
        match self.search_copies(shard, chain, &sources) {
            Ok(found) => found.newest?,
            Err(step) => return Some(step),
        };
        match self.newest_archive(shard, chain) {
            Ok(from) => Some(self.recover_from(shard, chain, from?)),
            Err(step) => Some(step),
        }
    }

    /// Recreates a range whose serving replicas are all dead, from the newest surviving copy or else empty (G22, G23).
    pub(super) fn recreate(&self, shard: ShardId, chain: &Chain) -> NextStep {
        if self.dictionary.settings.on_total_loss == OnTotalLoss::Wait {
            return NextStep::Wait(WaitReason::Operator);
        }
        match self.newest_archive(shard, chain) {
            Ok(Some(from)) => return self.recover_from(shard, chain, from),
            Ok(None) => {}
            Err(step) => return step,
        }
        let copy = self.dictionary.newest_copy(chain);
        if let Some(copy) = copy.filter(|it| !self.liveness.is_reachable(self.dictionary, it.node, it.incarnation)) {
            return NextStep::Wait(WaitReason::Copy(copy.node));
        }
        match self.newer_joiner(shard, chain, copy.map(|copy| copy.node)) {
            Ok(Some(from)) => return self.recover_from(shard, chain, from),
            Ok(None) => {}
            Err(step) => return step,
        }
        let node = match copy {
            Some(copy) => copy.node,
            None => match self.first_replica(shard, chain) {
                Some(node) => node,
                None => return NextStep::Wait(WaitReason::Drones),
            },
        };
        let incarnation = self.dictionary.roster[&node].node.incarnation;
        let replica = Replica { node, incarnation, state: ReplicaState::Serving };
        let lost = chain.serving().map(|replica| replica.node).collect();
        let has_damage = chain.serving().any(|replica| !self.damaged_ranges(shard, chain, replica.node).is_empty());
        let damaged =
            if copy.is_none() && has_damage { self.dictionary.shard_with(shard).ranges().to_vec() } else { Vec::new() };
        let cause = Cause::BegunAnew { from: copy.map(|copy| copy.node), lost, damaged };
        let change =
            SetChain { range: shard.first_range(), expected: chain.epoch, holders: vec![replica], anew: true, cause };
        NextStep::Change(Urgency::Unserved, change)
    }

    /// The joiner of a lost range, if it has a complete copy that is newer than that of the newest
    /// former replica (guard G36). The error is the step to take first.
    fn newer_joiner(&self, shard: ShardId, chain: &Chain, former: Option<NodeId>) -> Result<Option<NodeId>, NextStep> {
        let is_candidate = |it: &&Replica| !it.state.serves() && self.is_reachable(it) && Some(it.node) != former;
        let Some(&Replica { node, incarnation, .. }) = chain.holders.last().filter(is_candidate) else {
            return Ok(None);
        };
        let candidates: Vec<_> = former.into_iter().chain([node]).map(|node| (node, CopyExtent::Unknown)).collect();
        let newest = self.search_copies(shard, chain, &candidates)?.newest;
        let offered = self.reports.reported_copy(shard, chain.epoch, NodeIncarnation { node, incarnation });
        let has_writes = offered.flatten().is_some_and(|stamp| stamp != Stamp::default());
        Ok(newest.filter(|newest| *newest == node && has_writes))
    }

    /// Finds the node with the newest write of a lost range. A replica of the last chain has archived every acknowledged write except
    /// those still being flushed, and a former replica may have more in memory. If no replica of the last chain has a copy, the
    /// archives of all other nodes are searched too. The error is the step to take first.
    fn newest_archive(&self, shard: ShardId, chain: &Chain) -> Result<Option<NodeId>, NextStep> {
        let archives = |node: &NodeId| self.dictionary.member(*node).is_some_and(|member| member.node.archives);
        let shares = |node: &NodeId| self.dictionary.member(*node).is_some_and(|member| member.node.shares);
        if !self.dictionary.roster.keys().any(archives) {
            return Ok(None);
        }
        let last =
            chain.serving().filter(|replica| archives(&replica.node)).map(|replica| (replica.node, CopyExtent::All));
        let former = chain.former.iter().filter(|copy| !self.dictionary.is_dead(copy.node, copy.incarnation));
        let former = former.map(|copy| (copy.node, CopyExtent::Until(copy.until)));
        // There is no need to wait for an unreachable node that writes to a shared archive.
        let mut candidates: Vec<(NodeId, CopyExtent)> =
            last.chain(former).filter(|(node, _)| self.is_node_reachable(*node) || !shares(node)).collect();
        let is_shared = self.dictionary.roster.keys().any(shares);
        let mut found = self.search_copies(shard, chain, &candidates)?;
        let is_enough = found.may_be_whole || found.newest.is_some() && is_shared;
        if !is_enough {
            if is_shared {
                // One node is enough to read the shared archive, preferably the range's planned replica.
                let any_reachable = || {
                    self.dictionary.roster.keys().copied().find(|node| shares(node) && self.is_node_reachable(*node))
                };
                let reader = self.first_replica(shard, chain).filter(&shares).or_else(any_reachable);
                candidates.push((reader.ok_or(NextStep::Wait(WaitReason::Drones))?, CopyExtent::Unknown));
            }
            let others = self.dictionary.roster.keys().filter(|node| archives(node) && !shares(node));
            let others: Vec<NodeId> =
                others.filter(|node| candidates.iter().all(|(candidate, _)| candidate != *node)).copied().collect();
            candidates.extend(others.into_iter().map(|node| (node, CopyExtent::Unknown)));
            found = self.search_copies(shard, chain, &candidates)?;
        }
        match found.awaited {
            Some(node) => Err(NextStep::Wait(WaitReason::Archive(node))),
            None => Ok(found.newest),
        }
    }

    /// Compares these nodes' copies, once all reachable ones have reported.
    fn search_copies(
        &self,
        shard: ShardId,
        chain: &Chain,
        candidates: &[(NodeId, CopyExtent)],
    ) -> Result<CopySearch, NextStep> {
        let (mut newest, mut silent, mut asked) = (None, Vec::new(), Vec::new());
        let (mut has_all, mut reached) = (false, Epoch(0));
        for (member, extent) in
            candidates.iter().filter_map(|(node, extent)| Some((self.dictionary.member(*node)?, *extent)))
        {
            let (node, incarnation) = (member.node.id, member.node.incarnation);
            if !self.is_node_reachable(node) {
                silent.push((member, extent));
                continue;
            }
            match self.reports.reported_copy(shard, chain.epoch, NodeIncarnation { node, incarnation }) {
                None => asked.push(node),
                Some(None) => {}
                Some(Some(until)) => {
                    has_all |= extent == CopyExtent::All && self.dictionary.shard_with(shard).is_exact(until, chain);
                    reached = reached.max(until.epoch);
                    if let CopyExtent::Until(epoch) = extent {
                        reached = reached.max(epoch);
                    }
                    // Ties go to the earliest replica in the chain, which keeps heads as balanced as they were.
                    if newest.is_none_or(|(known, _)| known < until) {
                        newest = Some((until, node));
                    }
                }
            }
        }
        if !asked.is_empty() {
            return Err(NextStep::Recollect(asked));
        }
        let patience = self.dictionary.settings.wait_for_members;
        let is_awaited = |(member, extent): &&(&Member, CopyExtent)| {
            let may_have_more = match extent {
                CopyExtent::All => !has_all,
                CopyExtent::Until(epoch) => !has_all && (newest.is_none() || *epoch > reached),
                CopyExtent::Unknown => false,
            };
            may_have_more || self.liveness.absent_for(self.now, member) < patience
        };
        Ok(CopySearch {
            newest: newest.map(|(_, node)| node),
            may_be_whole: has_all || silent.iter().any(|(_, extent)| *extent == CopyExtent::All),
            awaited: silent.iter().find(is_awaited).map(|(member, _)| member.node.id),
        })
    }

    /// The step that recovers the range from the copy that a node has offered.
    fn recover_from(&self, shard: ShardId, chain: &Chain, from: NodeId) -> NextStep {
        let incarnation = self.dictionary.roster[&from].node.incarnation;
        let replica = Replica { node: from, incarnation, state: ReplicaState::Serving };
        let offered =
            |node: NodeId| self.reports.reported_copy(shard, chain.epoch, self.incarnation_of(node)?).flatten();
        let is_exact = |stamp: Stamp| self.dictionary.shard_with(shard).is_exact(stamp, chain);
        // `lost` names the source only if its copy is as good as that of a last replica. One that
        // lacks ranges is not. That of a former replica is, if it is newer than such a copy.
        let is_source_exact = offered(from).is_none_or(is_exact);
        let mut lost: Vec<NodeId> = chain.serving().map(|replica| replica.node).collect();
        let is_surpassed =
            |node: &NodeId| offered(*node).is_some_and(|stamp| is_exact(stamp) && Some(stamp) <= offered(from));
        if !is_source_exact {
            lost.retain(|node| *node != from);
        } else if !lost.contains(&from) && lost.iter().any(is_surpassed) {
            lost.push(from);
        }
        // Every serving replica had each acknowledged write, so one that has lost nothing vouches for all newer copies (guard D6).
        let is_intact = |node: &NodeId| {
            is_surpassed(node)
                && self.incarnation_of(*node).is_some_and(|by| self.reports.is_intact(shard, chain.epoch, by))
        };
        let is_intact = lost.contains(&from) && lost.iter().any(is_intact);
        let cause = Cause::Recalled { from, lost, damaged: self.damaged_ranges(shard, chain, from), is_intact };
        let change =
            SetChain { range: shard.first_range(), expected: chain.epoch, holders: vec![replica], anew: true, cause };
        NextStep::Change(Urgency::Unserved, change)
    }

    fn incarnation_of(&self, node: NodeId) -> Option<NodeIncarnation> {
        Some(NodeIncarnation { node, incarnation: self.dictionary.member(node)?.node.incarnation })
    }

    /// The ranges of a lost shard that a node has reported as damaged.
    fn damaged_ranges(&self, shard: ShardId, chain: &Chain, node: NodeId) -> Vec<RangeId> {
        let Some(by) = self.incarnation_of(node) else { return Vec::new() };
        let is_damaged = |range: &RangeId| self.reports.is_damaged((shard, *range), chain.epoch, by);
        self.dictionary.shard_with(shard).ranges().iter().copied().filter(is_damaged).collect()
    }

    /// The drone that recreates a range without a surviving copy: a reachable planned replica, or else any eligible drone.
    fn first_replica(&self, shard: ShardId, chain: &Chain) -> Option<NodeId> {
        let wanted = self.target.of_shard(shard).iter().copied().find(|node| self.is_node_reachable(*node));
        wanted.or_else(|| self.substitute(chain, |_| true))
    }
}
