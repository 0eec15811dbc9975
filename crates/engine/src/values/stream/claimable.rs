//! The pending entries of a group in the order in which `XREADGROUP CLAIM` takes them: the released ones, then the longest idle.
//!
//! The time index costs an element for each pending entry, so a stream gets it only with its first `CLAIM`.

use std::ops::RangeInclusive;

use super::encoding::prefix;
use super::{Meta, Pending, Stream, StreamId, StreamMut};

/// An entry as `XREADGROUP CLAIM` reports it: with its state before this delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The ID of the entry.
    pub id: StreamId,
    /// The time since it was last delivered.
    pub idle_ms: u64,
    /// How often it was delivered.
    pub deliveries: u64,
}

impl<'a> Stream<'a> {
    /// The entries that `XNACK` has released, in that order.
    pub fn released(self, group: &[u8]) -> impl DoubleEndedIterator<Item = Pending<'a>> {
        self.ids(&prefix::released(group)).filter_map(move |id| self.pending_entry(group, id))
    }

    /// The number of released entries.
    pub fn released_count(self, group: &[u8]) -> usize {
        self.ranks(&prefix::released(group)).len()
    }

    /// The pending entries that are still in the stream, in the order in which they are claimed.
    pub fn claim_order(self, group: &[u8]) -> impl Iterator<Item = Pending<'a>> {
        self.longest_idle_first(group).filter(move |pending| self.entry(pending.id).is_some())
    }

    /// Without the time index, this sorts all pending entries.
    fn longest_idle_first(self, group: &[u8]) -> impl Iterator<Item = Pending<'a>> {
        let indexed = self.ids(&prefix::time_index(group)).filter_map(move |id| self.pending_entry(group, id));
        let mut unindexed = Vec::new();
        if !self.meta().has_time_index {
            unindexed.extend(self.pending(group, StreamId::ALL).filter(|pending| pending.released.is_none()));
        }
        unindexed.sort_by_key(|pending: &Pending<'_>| pending.delivered_ms);
        self.released(group).chain(indexed).chain(unindexed)
    }
}

impl StreamMut<'_, '_> {
    /// Takes a pending entry from its consumer, or creates one without a consumer. It is claimed after those released before it.
    pub fn release(&mut self, group: &[u8], id: StreamId, deliveries: u64) {
        let last = self.view().released(group).next_back().and_then(|last| last.released);
        let released = Some(last.map_or(0, |place| place + 1));
        self.set_pending(group, Pending { id, consumer: b"", delivered_ms: 0, deliveries, released });
    }

    /// The first `count` pending entries that have been idle for `min_idle_ms` and are still in the stream.
    pub fn claimable(&mut self, group: &[u8], min_idle_ms: u64, count: usize) -> Vec<Delivery> {
        let wall_ms = self.0.wall_ms();
        let delivery = |pending: Pending<'_>| Delivery {
            id: pending.id,
            idle_ms: pending.idle_ms(wall_ms),
            deliveries: pending.deliveries,
        };
        let deliveries = self.view().claim_order(group).map(delivery);
        deliveries.take_while(|delivery| delivery.idle_ms >= min_idle_ms).take(count).collect()
    }

    /// Takes deleted entries out of the time index. They stay pending, and the head would otherwise skip them all after each write
    /// while a client is blocked with `CLAIM`.
    pub(super) fn unindex(&mut self, ids: RangeInclusive<StreamId>) {
        if !self.meta().has_time_index {
            return;
        }
        let (stream, mut subkeys) = (self.view(), Vec::new());
        for (group, _) in stream.groups() {
            subkeys.extend(stream.pending(group, ids.clone()).filter_map(|pending| pending.time_key(group)));
        }
        for subkey in subkeys {
            self.0.remove(&subkey);
        }
    }

    /// Indexes the pending entries of all groups by their delivery times, unless they are already.
    pub fn build_time_index(&mut self) {
        let meta = self.meta();
        if meta.has_time_index {
            return;
        }
        let (stream, mut subkeys) = (self.view(), Vec::new());
        for (group, _) in stream.groups() {
            let pending = stream.pending(group, StreamId::ALL).filter(|pending| stream.entry(pending.id).is_some());
            subkeys.extend(pending.filter_map(|pending| pending.time_key(group)).map(|subkey| subkey.to_vec()));
        }
        for subkey in subkeys {
            self.0.put(&subkey, b"");
        }
        self.set_meta(Meta { has_time_index: true, ..meta });
    }
}
