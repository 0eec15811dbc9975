//! Lets each message reach this node's subscribers once, and disconnects those that may have missed
//! one (guards G39 and G40 in docs/internals/protocol.md).

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_dictionary::{Dictionary, spans_take_over};
use keyval_messages::pubsub::{LogId, Topic, WritePosition};
use keyval_types::{Incarnation, NodeId, Sequence};

use super::{Broker, Effect, MESSAGES};

#[derive(Debug, Default)]
pub(super) struct Reception {
    /// The last frame of messages from each peer's newest process.
    frames: BTreeMap<NodeId, (Incarnation, u64)>,
    /// The last write of each log whose messages have arrived, from any head.
    writes: BTreeMap<LogId, Sequence>,
}

impl Reception {
    /// Records a frame, and returns whether it is new.
    pub fn admit_frame(&mut self, (peer, incarnation): (NodeId, Incarnation), number: u64) -> bool {
        raise(self.frames.entry(peer).or_default(), (incarnation, number))
    }

    /// Records a write, and returns whether it is new.
    pub fn admit_write(&mut self, write: WritePosition) -> bool {
        raise(self.writes.entry(write.log).or_default(), write.sequence)
    }

    pub fn last_write(&self, log: LogId) -> Sequence {
        self.writes.get(&log).copied().unwrap_or_default()
    }
}

fn raise<T: Copy + Ord>(last: &mut T, next: T) -> bool {
    let is_new = next > *last;
    *last = next.max(*last);
    is_new
}

impl Broker {
    /// Takes a peer's list of what it has given up.
    pub(super) fn on_missed(
        &mut self,
        (peer, incarnation): (NodeId, Incarnation),
        subscriptions: Vec<(Topic, Bytes, u64)>,
        writes: Vec<WritePosition>,
        effects: &mut Vec<Effect>,
    ) {
        let received = self.reception.frames.get(&peer).copied().unwrap_or_default();
        for (topic, name, _) in subscriptions.into_iter().filter(|(.., frame)| (incarnation, *frame) > received) {
            let clients = self.listeners[topic as usize].get(&name).into_iter().flat_map(|it| &*it.clients);
            effects.extend(clients.map(|client| Effect::Disconnect(*client)));
        }
        writes.into_iter().for_each(|write| _ = self.reception.admit_write(write));
    }

    /// Disconnects all subscribers, because messages of unknown channels were lost.
    pub(super) fn disconnect_subscribers(&self, effects: &mut Vec<Effect>) {
        for (client, names) in &self.clients {
            let is_subscriber = MESSAGES.iter().any(|topic| !names[*topic as usize].is_empty());
            effects.extend(is_subscriber.then_some(Effect::Disconnect(*client)));
        }
    }
}

/// Whether a range has lost all its replicas, or the mesh was taken over.
pub(super) fn has_lost_writes(before: &Dictionary, after: &Dictionary) -> bool {
    before.ranges().zip(after.chains.iter()).any(|((range, old), new)| {
        let has_restarted = || after.shard_with(range).generation_of(range, new) > old.generation;
        spans_take_over(old.epoch, new.epoch)
            || old.generation.0 > 0 && new.generation != old.generation && has_restarted()
    })
}
