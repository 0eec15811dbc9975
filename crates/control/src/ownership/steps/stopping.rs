//! The steps that free a node which has announced a planned stop (`stops`).

use keyval_messages::ownership::{Chain, Replica};
use keyval_types::{NodeId, ShardId};

use super::{NextStep, StepContext, WaitReason};
use crate::ownership::room::Fit;

impl StepContext<'_> {
    /// Whether the replica's node has announced a planned stop, and still runs.
    fn is_stopping(&self, replica: &Replica) -> bool {
        self.dictionary.is_stopping(replica.node) && self.is_reachable(replica)
    }

    /// Whether a shard must be copied before its replicas may exit.
    pub(super) fn has_only_stopping_replicas(&self, chain: &Chain) -> bool {
        chain.serving().next().is_some() && chain.serving().all(|replica| self.is_stopping(replica))
    }

    /// Removes a stopping replica without waiting for a planned copy, if the shard accepts writes
    /// without it. A further copy is then a repair like any other.
    pub(super) fn remove_stopping(&self, shard: ShardId, chain: &Chain) -> Option<NextStep> {
        let leaver = chain.serving().filter(|replica| self.is_stopping(replica)).last()?;
        let stays = |replica: &&Replica| self.is_reachable(replica) && !self.target.is_restarting(replica.node);
        if chain.serving().filter(stays).count() < self.least_copies() {
            return None;
        }
        let successor = chain.serving().find(stays)?;
        Some(self.remove_replica(shard, chain, leaver, successor.node))
    }

    /// The step for a shard with only stopping replicas that does not fit the `planned` drone.
    ///
    /// If it fits no other drone either, all its replicas but one may exit. Their nodes bring room
    /// if they are started again. The first name goes first, because a StatefulSet that grows again
    /// begins with that pod.
    pub(super) fn step_without_room(&self, shard: ShardId, chain: &Chain, planned: NodeId) -> NextStep {
        let has_room = |node| self.target.is_own(shard, chain, node) || self.room.fit(shard, node) == Fit::Yes;
        if let Some(other) = self.substitute(chain, has_room) {
            return self.append_joiner(shard, chain, other);
        }
        let mut replicas: Vec<&Replica> = chain.serving().collect();
        if replicas.len() <= self.least_copies() {
            return NextStep::Wait(WaitReason::Memory(planned));
        }
        replicas.sort_by_cached_key(|replica| {
            let name = self.dictionary.name_of(replica.node);
            (name.len(), name)
        });
        self.remove_replica(shard, chain, replicas[0], replicas[1].node)
    }

    /// The replicas that a shard needs to accept writes.
    pub(super) fn least_copies(&self) -> usize {
        usize::from(self.dictionary.settings.min_copies).max(1)
    }

    /// `successor` becomes the head if `leaver` is the head now.
    fn remove_replica(&self, shard: ShardId, chain: &Chain, leaver: &Replica, successor: NodeId) -> NextStep {
        if chain.holders[0].node == leaver.node {
            self.hand_over(shard, chain, successor)
        } else {
            self.leave(shard, chain, leaver)
        }
    }
}
