//! Lets the tail answer a write that its own node has forwarded (guard G33 in docs/internals/protocol.md).
//!
//! The reply travels to the tail anyway, in the write's entry. If the tail is the client's node, the write is on all replicas when that
//! entry arrives. So the head marks the entry and forgets the reply, which saves a message and two hops.
//!
//! - The head has run the write under valid leases, and any later head derives from one of the two replicas.
//! - The head keeps a reply that must wait for anything but the tail.
//! - The tail answers only in the epoch of the write. In any other case the sender repeats the write under its number.

use std::ops::RangeInclusive;

use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Chain, Replica};
use keyval_messages::replies::entries;
use keyval_messages::response::Response;
use keyval_messages::writes::Writes;
use keyval_types::{RangeId, Sequence, ShardId};

use super::{ReplyLog, SharedReplies, restore, sender_of};
use crate::context::Peer;
use crate::exactly_once::Sender;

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

impl ReplyLog {
    /// Marks the entry that was just recorded for the tail, if it belongs to this write and has a reply. Returns whether it did.
    #[inline]
    pub fn leave_to_tail(&mut self, write: Sequence, shared: &SharedReplies) -> bool {
        self.mark_last(shared.last_entry_bytes, write)
    }
}

impl SharedReplies {
    /// Queues the replies that a `Forward` has for this process, for the writes in `sequences`. Only
    /// those up to `acknowledged` may be passed on to their clients.
    #[inline]
    pub(crate) fn answer_from_tail(
        &mut self,
        (me, shard): (Peer, ShardId),
        writes: &Writes,
        sequences: RangeInclusive<Sequence>,
        acknowledged: Sequence,
    ) {
        for (entry, _) in entries(writes.replies()) {
            if entry.is_for_tail && (entry.node, entry.incarnation) == me && sequences.contains(&entry.sequence) {
                self.from_tails.push_back(TailReply {
                    range: shard.first_range(),
                    worker: sender_of(&entry).worker(),
                    number: entry.number,
                    reply: restore(entry.reply).map(Response::into_reply).filter(|_| entry.sequence <= acknowledged),
                });
            }
        }
    }
}
