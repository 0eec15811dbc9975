//! Lets the tail answer a write that its own node has forwarded (guard G33 in docs/internals/protocol.md).
//!
//! The reply travels to the tail anyway, in the write's entry. If the tail is the client's node, the write is on all replicas when that
//! entry arrives. So the head marks the entry and forgets the reply, which saves a message and two hops.
//!
//! - The head has run the write under valid leases, and any later head derives from one of the two replicas.
//! - The head keeps a reply that must wait for anything but the tail.
//! - The tail answers only in the epoch of the write. In any other case the sender repeats the write under its number.

use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Chain, Replica};
use keyval_messages::replies::entries;
use keyval_messages::response::Response;
use keyval_messages::writes::Writes;
use keyval_types::{RangeId, Sequence, Stamp};

use super::{restore, sender_of};
use crate::chain::context::Context;
use crate::chain::replication::Replication;
use crate::exactly_once::{Sender, WriteId};

/// What a tail has for a write that a session of its own node has forwarded.
#[derive(Clone, Debug, PartialEq)]
pub struct TailReply {
    /// The id of the shard that has the write.
    pub range: RangeId,
    /// The worker of the session.
    pub worker: usize,
    /// The number of the write.
    pub number: u64,
    /// None if the tail may not acknowledge the write yet. The session must then repeat it, so that the head replies.
    pub reply: Option<Reply>,
}

/// Whether a chain has two members, and the second serves on the sender's process. A head knows nothing of a replica between the two,
/// such as whether it waits for its archive.
#[inline]
pub fn is_tail_of_pair(chain: &Chain, sender: &Sender) -> bool {
    let is_sender = |it: &Replica| (it.node, it.incarnation) == (sender.node, sender.incarnation) && it.state.serves();
    chain.holders.get(1).is_some_and(is_sender) && (chain.holders.len() == 2 || planted::is(Bug::MiddleReplies))
}

impl Replication {
    /// Marks the reply to the last write for the tail to send, if that is safe. The head must then not send it.
    pub fn leave_reply_to_tail(&mut self, id: &WriteId, ctx: &Context) -> bool {
        let write = self.applied.sequence;
        // The sender stops waiting for its tail when the chain that it knows has changed, so that must be this one.
        let is_same_chain = (self.chain.changed..=ctx.shared.mesh.version()).contains(&id.version);
        let waits_only_for_tail = !self.is_clean_frozen(ctx) && write <= self.archive.ack_limit(&ctx.shared.limits);
        is_same_chain
            && is_tail_of_pair(&self.chain, &id.sender)
            && waits_only_for_tail
            && self.replies.mark_last(ctx.shared.replies.last_entry_bytes, write)
    }

    /// Answers the marked entries of a `Forward` that has just been applied.
    pub(super) fn reply_from_tail(&mut self, previous: Stamp, writes: &Writes, ctx: &mut Context) {
        let Some((first, _)) = writes.iter_after(previous).find(|(stamp, _)| stamp.epoch == self.epoch) else { return };
        let of_this_epoch = first.sequence..=self.applied.sequence;
        let acknowledged = match () {
            () if planted::is(Bug::MiddleReplies) => self.applied.sequence,
            () if self.may_acknowledge(ctx) => self.acked_downstream(&ctx.shared.limits),
            () => Sequence(0),
        };
        for (entry, _) in entries(writes.replies()) {
            let is_own = (entry.node, entry.incarnation) == (ctx.shared.me, ctx.shared.incarnation);
            if entry.is_for_tail && is_own && of_this_epoch.contains(&entry.sequence) {
                let reply = restore(entry.reply).map(Response::into_reply).filter(|_| entry.sequence <= acknowledged);
                let range = self.id;
                let worker = sender_of(&entry).worker();
                let number = entry.number;
                ctx.shared.replies.from_tails.push_back(TailReply {
                    range: range.first_range(),
                    worker,
                    number,
                    reply,
                });
            }
        }
    }
}
