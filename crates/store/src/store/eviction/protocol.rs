//! The messages between arbiters and workers, and their delivery. Those between nodes may be lost.

use std::collections::VecDeque;

use bytes::Bytes;
use keyval_messages::batch::MemoryMessage;
use keyval_types::{Eviction, NodeId, RangeId};
use keyval_wire::codec;
use serde::{Deserialize, Serialize};

use crate::chain::{Allowance, Pressure, Quota, Usage};

/// The worker whose store has the node's arbiter.
pub(super) const ARBITER: usize = 0;

/// A store that heads ranges: its node and its worker.
pub(super) type Head = (NodeId, usize);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Message {
    /// From a worker to the arbiter of its own node.
    Usage {
        worker: usize,
        usage: Vec<(Quota, Usage)>,
    },
    /// From the arbiter to a worker of its own node.
    Allowances(Vec<(Quota, Allowance)>),
    /// From an arbiter near a limit to the heads on other nodes: the quotas that may not grow. Repeated every heartbeat.
    Status(Vec<(Quota, Pressure)>),
    /// Asks for the ranks of the keys that take memory on the sender's node. A forced survey leaves out the ranges that cannot evict now.
    Survey {
        quota: Quota,
        id: u64,
        is_forced: bool,
    },
    /// A worker's answer to a survey, with one offer for each policy.
    Offers {
        quota: Quota,
        id: u64,
        worker: usize,
        workers: usize,
        offers: Vec<Offer>,
    },
    Order(Order),
    /// A worker has finished an order, and the deletions have reached the arbiter's node.
    Done {
        quota: Quota,
        id: u64,
        worker: usize,
        evicted: usize,
        is_exhausted: bool,
    },
    /// From a replica to the others: the encoded samples of its reads.
    Reads(Vec<(RangeId, Bytes)>),
}

/// An estimate of the keys with one policy that a worker could evict.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Offer {
    pub policy: Eviction,
    /// The memory of all these keys.
    pub bytes: usize,
    /// In ascending order of rank. The first ones are the smallest, because the cutoff usually falls among them.
    pub buckets: Vec<Bucket>,
}

/// The keys whose rank is above that of the previous bucket, and at most `rank`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Bucket {
    pub rank: u64,
    pub keys: usize,
    pub bytes: usize,
}

/// Asks a worker to evict `keys` keys whose rank is at most `cutoff`, or fewer if they free `bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Order {
    pub quota: Quota,
    pub id: u64,
    pub policy: Eviction,
    pub cutoff: u64,
    pub keys: usize,
    pub bytes: usize,
}

/// One store's messages. Those to the store itself go straight to its inbox.
#[derive(Clone, Debug)]
pub(super) struct Mail {
    pub me: NodeId,
    pub worker: usize,
    pub workers: usize,
    inbox: VecDeque<(NodeId, Message)>,
    outbox: VecDeque<(NodeId, MemoryMessage)>,
}

impl Mail {
    pub fn new(me: NodeId, worker: usize, workers: usize) -> Self {
        Self { me, worker, workers, inbox: VecDeque::new(), outbox: VecDeque::new() }
    }

    pub fn send(&mut self, (node, worker): Head, message: Message) {
        if (node, worker) == (self.me, self.worker) {
            self.inbox.push_back((node, message));
        } else {
            let payload = codec::encode(&message).into();
            self.outbox.push_back((node, MemoryMessage { worker: Some(worker), payload }));
        }
    }

    /// Sends a message to all workers of a node.
    pub fn broadcast(&mut self, node: NodeId, message: &Message) {
        if node == self.me {
            (0..self.workers).for_each(|worker| self.send((node, worker), message.clone()));
        } else {
            self.outbox.push_back((node, MemoryMessage { worker: None, payload: codec::encode(message).into() }));
        }
    }

    /// Queues a message from another store. A malformed one counts as lost.
    pub fn receive(&mut self, from: NodeId, payload: &Bytes) {
        self.inbox.extend(codec::decode::<Message>(payload).ok().map(|message| (from, message)));
    }

    #[inline]
    pub fn has_incoming(&self) -> bool {
        !self.inbox.is_empty()
    }

    pub fn take_incoming(&mut self) -> Option<(NodeId, Message)> {
        self.inbox.pop_front()
    }

    #[inline]
    pub fn take_outgoing(&mut self) -> Option<(NodeId, MemoryMessage)> {
        self.outbox.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::Database;

    use super::*;
    use keyval_dictionary::memory_rules::Scope;

    #[track_caller]
    fn assert_form(message: &Message, bytes: &[u8]) {
        assert_eq!(codec::encode(message), bytes);
        assert_eq!(codec::decode::<Message>(bytes).ok().as_ref(), Some(message));
    }

    /// Nodes of different releases exchange these. The encoding depends on the order of fields and variants, and on some names.
    #[test]
    fn the_messages_between_nodes_keep_their_bytes() {
        let (quota, id, worker) = (Quota::Node, 7, 1);
        let closed = vec![
            (quota, Pressure::Open),
            (Quota::Scope(Scope::Database(Database::ZERO)), Pressure::Wait),
            (Quota::Scope(Scope::Group(RangeId(32))), Pressure::Refuse),
        ];
        assert_form(
            &Message::Status(closed),
            b"\xa1\x66Status\x83\x82\x00\x00\x82\xa1\x65Scope\xa1\x68Database\x00\x01\x82\xa1\x65Scope\xa1\x65Group\x18\x20\x02",
        );
        assert_form(&Message::Reads(vec![(RangeId(3), "sample".into())]), b"\xa1\x65Reads\x81\x82\x03\x46sample");
        assert_form(&Message::Survey { quota, id, is_forced: true }, b"\xa1\x03\xa3\x00\x00\x01\x07\x02\xf5");
        let offer = Offer { policy: Eviction::Idlest, bytes: 20, buckets: vec![Bucket { rank: 3, keys: 4, bytes: 5 }] };
        assert_form(
            &Message::Offers { quota, id, worker, workers: 2, offers: vec![offer] },
            b"\xa1\x04\xa5\x00\x00\x01\x07\x02\x01\x03\x02\x04\x81\xa3\x00\x01\x01\x14\x02\x81\xa3\x00\x03\x01\x04\x02\x05",
        );
        assert_form(
            &Message::Order(Order { quota, id, policy: Eviction::Rarest, cutoff: 9, keys: 10, bytes: 11 }),
            b"\xa1\x65Order\xa6\x00\x00\x01\x07\x02\x02\x03\x09\x04\x0a\x05\x0b",
        );
        assert_form(
            &Message::Done { quota, id, worker, evicted: 4, is_exhausted: false },
            b"\xa1\x06\xa5\x00\x00\x01\x07\x02\x01\x03\x04\x04\xf4",
        );
    }
}
