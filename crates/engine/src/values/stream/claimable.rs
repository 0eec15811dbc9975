//! The pending entries of a group in the order in which `XREADGROUP CLAIM` takes them: the released ones, then the longest idle.
//!
//! The time index costs an element for each pending entry, so a stream gets it only with its first `CLAIM`. Indexing a large backlog
//! would hold the worker for seconds, so each `CLAIM` indexes one batch, in the order of the IDs. That is the order of first delivery.

use std::iter::from_fn;
use std::ops::RangeInclusive;

use super::encoding::prefix;
use super::{Meta, Pending, Stream, StreamId, StreamMut};

/// The first `CLAIM` indexes this many pending entries, and no later one more.
const MAX_INDEX_BATCH: usize = 8192;
/// Later batches are as small as the `COUNT` allows, because all consumers of a group may ask at once.
const MIN_INDEX_BATCH: usize = 256;
/// So many entries beyond an incomplete index can be claimed too. They wake a blocked client when the index has run empty.
const LOOKAHEAD: usize = 32;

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

impl Meta {
    /// Whether the time index covers this ID.
    pub(super) fn is_indexed(self, id: StreamId) -> bool {
        Some(id) <= self.indexed_to
    }

    /// The IDs that the time index does not cover. None once it is complete.
    fn unindexed(self) -> Option<RangeInclusive<StreamId>> {
        Some(self.indexed_to.map_or(Some(StreamId::MIN), StreamId::next)?..=StreamId::MAX)
    }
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

    fn longest_idle_first(self, group: &[u8]) -> impl Iterator<Item = Pending<'a>> {
        let indexed = self.ids(&prefix::time_index(group)).filter_map(move |id| self.pending_entry(group, id));
        let unindexed = self.meta().unindexed().into_iter().flat_map(|ids| self.undeleted(group, ids));
        let mut ahead: Vec<_> = unindexed.take(LOOKAHEAD).filter(|pending| pending.released.is_none()).collect();
        ahead.sort_by_key(|pending| pending.delivered_ms);
        let (mut indexed, mut ahead) = (indexed.peekable(), ahead.into_iter().peekable());
        self.released(group).chain(from_fn(move || {
            let next_ms = indexed.peek().map_or(u64::MAX, |pending| pending.delivered_ms);
            ahead.next_if(|pending| pending.delivered_ms < next_ms).or_else(|| indexed.next())
        }))
    }

    /// The pending entries within a range of IDs that are still in the stream. A run of deleted ones is skipped in O(log n).
    fn undeleted(self, group: &[u8], ids: RangeInclusive<StreamId>) -> impl Iterator<Item = Pending<'a>> {
        let (mut list, (mut first, last)) = (self.pending(group, ids.clone()), ids.into_inner());
        from_fn(move || {
            loop {
                let pending = list.next()?;
                if self.entry(pending.id).is_some() {
                    return Some(pending);
                }
                // In a damaged stream, the IDs may not ascend.
                first = self.entries(pending.id..=last).next().map(|entry| entry.id).filter(|next| *next > first)?;
                list = self.pending(group, first..=last);
            }
        })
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
        let Some(indexed_to) = self.meta().indexed_to else { return };
        let ids = *ids.start()..=indexed_to.min(*ids.end());
        self.remove_selected(|stream, selection| {
            for (group, _) in stream.groups() {
                let pending: Vec<StreamId> = stream.pending(group, ids.clone()).map(|pending| pending.id).collect();
                selection.add_times(group, &pending);
            }
        });
    }

    /// Adds the next batch of pending entries to the time index, unless it is complete. `count` is the most that the caller claims.
    pub fn extend_time_index(&mut self, count: usize) {
        let meta = self.meta();
        let Some(ids) = meta.unindexed() else { return };
        let batch = meta.indexed_to.map_or(MAX_INDEX_BATCH, |_| count.clamp(MIN_INDEX_BATCH, MAX_INDEX_BATCH));
        let stream = self.view();
        let names = stream.groups().map(|(name, _)| name);
        let groups: Vec<&[u8]> = names.filter(|name| stream.pending(name, ids.clone()).len() > 0).collect();
        let share = batch.div_ceil(groups.len().max(1));
        let beyond = groups.iter().filter_map(|group| stream.undeleted(group, ids.clone()).nth(share));
        let last = beyond.filter_map(|pending| pending.id.previous()).min().unwrap_or(StreamId::MAX);
        let mut subkeys = Vec::new();
        for group in groups {
            subkeys.extend(stream.undeleted(group, *ids.start()..=last).filter_map(|pending| pending.time_key(group)));
        }
        for subkey in subkeys {
            self.0.put(&subkey, b"");
        }
        self.set_meta(Meta { indexed_to: Some(last), ..meta });
    }
}
