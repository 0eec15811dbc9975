//! Admission control: bounds what waits in the queues of a store, and how many bytes it reads for replies in one step.

use std::collections::BTreeMap;

use super::Limits;
use crate::chain::execution::{PendingRequest, QueueId};
use crate::large_transfers::LARGE_TRANSFER_BYTES;
use keyval_engine::keyspace::compression;
use keyval_faults::sites::{self, Site};
use keyval_messages::client::Reply;
use keyval_messages::request::NotApplied;
use keyval_types::NodeId;

/// The commands and replies that wait in all ranges of a store, and the bytes read in the current step.
#[derive(Clone, Debug, Default)]
pub(crate) struct Load {
    /// The number of waiting commands and replies.
    waiting: usize,
    /// The bytes of the waiting commands.
    waiting_bytes: usize,
    /// Bytes of values read for replies in this step, whether those were sent or are waiting.
    read_bytes: usize,
    /// Bytes that were copied for this step's replies, as opposed to shared with the keyspace.
    copied_bytes: usize,
    /// The queues that had a request refused in this step, with the reason that was given. Their later requests must not overtake it.
    refused: BTreeMap<QueueId, NotApplied>,
}

impl Load {
    /// Resets the per-step counters. The store calls this before it handles each input.
    #[inline]
    pub fn start_step(&mut self) {
        (self.read_bytes, self.copied_bytes) = (0, 0);
        self.refused.clear();
    }

    /// The number of waiting commands and replies.
    #[inline]
    pub fn waiting(&self) -> usize {
        self.waiting
    }

    /// The bytes read plus the bytes copied for replies in this step.
    #[inline]
    pub fn reply_bytes(&self) -> usize {
        self.read_bytes + self.copied_bytes
    }

    /// Whether a command must be refused as busy: this step has read too many bytes, or has refused an earlier command of the
    /// session. A read for a client of this node shares long values with the keyspace, so only the bytes that it copies count.
    #[inline]
    pub fn is_over_step_limit(&self, pending: &PendingRequest, me: NodeId, limits: &Limits) -> bool {
        let copies = pending.from != me || pending.request.write;
        copies && self.read_bytes > limits.read_a_step
            || self.copied_bytes > limits.read_a_step
            || self.refused.contains_key(&pending.queue())
    }

    /// Returns the reason for which the session was first refused in this step.
    pub fn note_refused(&mut self, pending: &PendingRequest, why: NotApplied) -> NotApplied {
        *self.refused.entry(pending.queue()).or_insert(why)
    }

    /// Whether at most half of the store's room for waiting commands and replies is taken.
    pub fn is_half_empty(&self, limits: &Limits) -> bool {
        self.waiting <= limits.waiting / 2 && self.waiting_bytes <= limits.waiting_bytes / 2
    }

    /// Counts a reply toward the bytes read in this step.
    #[inline]
    pub fn count_reply(&mut self, reply: &Reply, limits: &Limits) {
        let bytes = reply.bulk_bytes();
        self.read_bytes += bytes;
        let built = match reply {
            Reply::Array(_) | Reply::Set(_) | Reply::Map(_) | Reply::Pairs(_) | Reply::NestedMap(_) => {
                reply.footprint()
            }
            // An unshared buffer was built for this reply: a long string assembled from its blocks, or a `DUMP` payload.
            Reply::Bulk(data) if data.len() > limits.packed_bytes && data.is_unique() => data.len(),
            _ => 0,
        };
        // A decompressed value is shared with its plain copy only until that is released.
        self.copied_bytes += built.max(bytes.min(compression::copied_bytes()));
    }

    /// Whether a request may be held, if its range has `length` held requests.
    pub fn has_room_to_hold(&self, pending: &PendingRequest, length: usize, limits: &Limits) -> bool {
        let (bytes, total) = (pending.bytes(), self.waiting_bytes);
        let room = length < limits.waiting_a_range && self.waiting < limits.waiting;
        // A large command may exceed the limit if no other is waiting. Refusing it would only make its router send it again.
        let fits = total + bytes <= limits.waiting_bytes || total == 0 && bytes >= LARGE_TRANSFER_BYTES;
        room && fits && !sites::fires(Site::NoRoom)
    }

    pub fn add_command(&mut self, pending: &PendingRequest) {
        self.waiting += 1;
        self.waiting_bytes += pending.bytes();
    }

    pub fn remove_command(&mut self, pending: &PendingRequest) {
        self.waiting -= 1;
        self.waiting_bytes -= pending.bytes();
    }

    #[inline]
    pub fn add_reply(&mut self) {
        self.waiting += 1;
    }

    #[inline]
    pub fn remove_reply(&mut self) {
        self.waiting -= 1;
    }
}
