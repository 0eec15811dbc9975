//! Passes a shard's watched keys to the next head in a handover, so that their transactions go on
//! (guard G34 in docs/internals/protocol.md).

use keyval_messages::watches::WatchHandover;
use keyval_types::{Incarnation, NodeId};

use super::{Context, ShardReplica};
use crate::store::Effect;
use keyval_replication::Replication;

/// Sends the watched keys to all replicas that may become the head. This head must be parked.
pub(super) fn send_to_replicas(replication: &Replication, ctx: &mut Context) {
    let watched = ctx.shared.watches.export(replication.ranges());
    if watched.keys.is_empty() {
        return;
    }
    let handover = WatchHandover { shard: replication.id(), epoch: replication.epoch(), watched };
    for replica in replication.chain().serving().skip(1) {
        ctx.effects.push(Effect::SendWatches { to: replica.node, handover: handover.clone() });
    }
}

impl ShardReplica {
    /// Keeps the head's watched keys for the next epoch. If that has begun with this replica as the
    /// head, they count only before its first write.
    pub fn on_watches(&mut self, sender: (NodeId, Incarnation), handover: WatchHandover, ctx: &mut Context) {
        let replication = &self.replication;
        let head = replication.chain().head().map(|head| (head.node, head.incarnation));
        if handover.epoch == replication.epoch() && head == Some(sender) {
            self.received_watches = Some(handover);
        } else if replication.authority().has_succeeded(sender, handover.epoch)
            && replication.applied().epoch <= handover.epoch
        {
            import(handover, ctx);
        }
    }
}

pub(super) fn import(handover: WatchHandover, ctx: &mut Context) {
    let groups_version = ctx.shared.groups.version();
    ctx.shared.watches.import(handover.watched, groups_version, ctx.now.instant);
}
