//! Restores a shard's missing copy from a former replica, before any full copy (guard H6 in
//! docs/internals/protocol.md).
//!
//! A former replica lacks only the writes that it has missed, so it serves again within moments. The
//! plan may not want it any more, because it keeps failing. It is then replaced by an ordinary move,
//! during which the shard has all its copies.

use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::{Cause, Chain, Member, Replica};
use keyval_types::{NodeId, ShardId};

use super::{Fitness, NextStep, StepContext, Urgency, WaitReason, without};

impl StepContext<'_> {
    /// The step that takes the place of a full copy to `planned`, if a former replica is back or expected.
    pub(super) fn prefer_former(&self, shard: ShardId, chain: &Chain, planned: NodeId) -> Option<NextStep> {
        let formers = self.formers_instead_of(chain, planned);
        if let Some(returned) = formers.iter().find(|member| self.can_rejoin(chain, member)) {
            return Some(self.append_joiner(shard, chain, returned.node.id));
        }
        let accepts_writes = chain.serving().count() >= self.least_copies();
        let may_return = |member: &&&Member| {
            let node = member.node.id;
            let is_reconnecting = |other: NodeId| self.fitness.link(other, node).chain == Fitness::Down;
            !self.is_node_reachable(node) || self.partitioned_replica(chain, node).is_some_and(is_reconnecting)
        };
        let awaited = formers.iter().find(may_return).filter(|_| accepts_writes)?;
        Some(NextStep::Wait(WaitReason::Absent(awaited.node.id)))
    }

    /// Drops a joiner that is getting a full copy, if a former replica has returned soon enough to catch up.
    pub(super) fn make_way_for_former(&self, shard: ShardId, chain: &Chain, joiner: &Replica) -> Option<NextStep> {
        let is_back =
            |member: &&Member| self.fitness.node(member.node.id).has_failed_lately && self.can_rejoin(chain, member);
        self.formers_instead_of(chain, joiner.node).into_iter().find(is_back)?;
        Some(NextStep::Change(Urgency::Progress, self.change(shard, chain, without(chain, joiner), Cause::Placement)))
    }

    /// The former replicas of an under-replicated shard that have a copy and mean to stay, newest
    /// first. Empty if `joiner` is a former replica itself.
    fn formers_instead_of(&self, chain: &Chain, joiner: NodeId) -> Vec<&Member> {
        let dictionary = self.dictionary;
        if !dictionary.is_under_replicated(chain)
            || chain.former.iter().any(|former| former.node == joiner)
            || planted::is(Bug::ReturnedIgnored)
        {
            return Vec::new();
        }
        let mut members = Vec::new();
        for former in &chain.former {
            let node = former.node;
            let Some(member) = dictionary.member(node).filter(|member| !member.is_dead()) else { continue };
            let has_copy =
                member.node.incarnation == former.incarnation || dictionary.is_packed() && member.node.archives;
            let leaves = member.drains || self.restarting.contains(node) || dictionary.is_stopping(node);
            let is_fit = self.fitness.node(node).replica < Fitness::Blocking;
            let is_member = chain.holders.iter().any(|replica| replica.node == node);
            if has_copy && !leaves && is_fit && !is_member {
                members.push(member);
            }
        }
        members
    }

    fn can_rejoin(&self, chain: &Chain, member: &Member) -> bool {
        self.liveness.can_take_ranges(self.dictionary, member)
            && self.partitioned_replica(chain, member.node.id).is_none()
    }
}
