//! Idempotent production: a stream remembers the entry that a producer added under each of its *idempotent IDs* (IIDs).
//!
//! A record expires by the time in its entry's ID, and is then ignored. Later additions to the stream remove it.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use super::encoding::{self, prefix};
use super::{Meta, Stream, StreamId, StreamMut};

/// Each addition samples this many records, and removes up to [`MAX_SWEPT`] expired ones of their producers. It adds one record at
/// most, so expired records never outnumber the others for long.
const SWEEP_SAMPLES: u64 = 2;
const MAX_SWEPT: usize = 16;

/// A stream's settings and counters for idempotent producers. Exports and digests leave out the counters, because no command but
/// `RESTORE` can set them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields duration_seconds and max_size")]
pub struct Idempotency {
    /// How long an IID is remembered.
    pub duration_seconds: u64,
    /// How many IIDs of each producer are remembered.
    pub max_size: u64,
    /// The number of IIDs ever recorded.
    #[serde(skip)]
    pub added: u64,
    /// The number of additions that were duplicates.
    #[serde(skip)]
    pub duplicates: u64,
}

impl Default for Idempotency {
    fn default() -> Self {
        Self::UNUSED
    }
}

impl Idempotency {
    /// The state of a new stream.
    pub const UNUSED: Self = Self { duration_seconds: 100, max_size: 100, added: 0, duplicates: 0 };

    /// The greatest `duration_seconds`.
    pub const MAX_DURATION_SECONDS: u64 = 86_400;

    /// The greatest `max_size`.
    pub const MAX_SIZE: u64 = 10_000;

    /// The duration and the size, unless both have their defaults.
    pub fn settings(self) -> Option<(u64, u64)> {
        let settings = (self.duration_seconds, self.max_size);
        (settings != (Self::UNUSED.duration_seconds, Self::UNUSED.max_size)).then_some(settings)
    }

    pub(super) fn is_valid(self) -> bool {
        (1..=Self::MAX_DURATION_SECONDS).contains(&self.duration_seconds)
            && (1..=Self::MAX_SIZE).contains(&self.max_size)
    }

    fn has_expired(self, id: StreamId, wall_ms: u64) -> bool {
        id.ms.saturating_add(self.duration_seconds.saturating_mul(1000)) <= wall_ms
    }
}

/// The record of an entry that a producer added under an IID.
#[derive(Clone, Copy, Debug)]
pub(super) struct Production<'a> {
    pub producer: &'a [u8],
    pub iid: &'a [u8],
    pub id: StreamId,
}

/// The IID that `IDMPAUTO` gives to an entry, whatever the order of its fields. It is the same as in Redis, so that a producer's
/// retry is recognized after a migration.
pub fn automatic_iid<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> [u8; 16] {
    let (mut sums, mut xors, mut pair) = ([0_u64; 2], [0_u64; 2], Vec::new());
    for (field, value) in fields {
        pair.clear();
        pair.extend_from_slice(field);
        pair.extend_from_slice(&(field.len() as u64).to_le_bytes());
        pair.extend_from_slice(value);
        let hash = XxHash3_128::oneshot(&pair);
        let (low, high) = (hash as u64, (hash >> 64) as u64);
        sums = [sums[0].wrapping_add(low), sums[1].wrapping_add(high)];
        xors = [xors[0] ^ low, xors[1] ^ high];
    }
    let (low, high) = (sums[0] ^ xors[1].rotate_left(1), sums[1] ^ xors[0].rotate_left(1));
    ((u128::from(high) << 64) | u128::from(low)).to_le_bytes()
}

impl<'a> Stream<'a> {
    /// The entry that a producer added under this IID, if the stream still remembers it.
    pub fn produced(self, producer: &[u8], iid: &[u8], wall_ms: u64) -> Option<StreamId> {
        self.recorded(producer, iid).filter(|&id| !self.meta().idempotency.has_expired(id, wall_ms))
    }

    /// The numbers of producers and of IIDs that the stream remembers. It takes O(log n) for each producer.
    pub fn tracked(self, wall_ms: u64) -> (usize, usize) {
        let (idempotency, all) = (self.meta().idempotency, self.ranks(&prefix::histories()));
        let (mut rank, mut producers, mut iids) = (all.start, 0, 0);
        while rank < all.end
            && let Some(record) = self.record_at(rank)
        {
            let history = prefix::history(record.producer);
            let is_before = |subkey: &[u8], _: &[u8]| match subkey.starts_with(&history) {
                true => idempotency.has_expired(Production::decode(subkey).id, wall_ms),
                false => subkey < &history[..],
            };
            let end = self.ranks(&history).end;
            let live = end.saturating_sub(self.0.partition_point(is_before));
            (rank, producers, iids) = (end.max(rank + 1), producers + usize::from(live > 0), iids + live);
        }
        (producers, iids)
    }

    /// The records under a prefix of the histories, including those that have expired.
    pub(super) fn records(self, prefix: &[u8]) -> impl ExactSizeIterator<Item = Production<'a>> + use<'a> {
        self.0.range(self.ranks(prefix)).map(|element| Production::decode(element.subkey))
    }

    fn record_at(self, rank: usize) -> Option<Production<'a>> {
        self.0.range(rank..rank + 1).next().map(|element| Production::decode(element.subkey))
    }

    fn recorded(self, producer: &[u8], iid: &[u8]) -> Option<StreamId> {
        self.value(&prefix::iids(producer).name(iid)).map(encoding::key_id)
    }
}

impl StreamMut<'_, '_> {
    /// Remembers an entry under an IID, and forgets the producer's oldest ones beyond the stream's limit.
    pub fn record_production(&mut self, producer: &[u8], iid: &[u8], id: StreamId) {
        let earlier = self.view().recorded(producer, iid);
        if let Some(id) = earlier {
            self.0.remove(&Production { producer, iid, id }.history_key());
        }
        self.put_record(Production { producer, iid, id });
        let meta = self.meta();
        let length = self.view().ranks(&prefix::history(producer)).len();
        self.forget_oldest(producer, length.saturating_sub(meta.idempotency.max_size as usize), |_| true);
        let idempotency = Idempotency { added: meta.idempotency.added.wrapping_add(1), ..meta.idempotency };
        self.set_meta(Meta { idempotency, ..meta });
    }

    /// Counts an addition that was a duplicate.
    pub fn count_duplicate(&mut self) {
        let mut meta = self.meta();
        meta.idempotency.duplicates = meta.idempotency.duplicates.wrapping_add(1);
        self.set_meta(meta);
    }

    /// Replaces the settings. If they change, all IIDs are forgotten.
    pub fn configure_idempotency(&mut self, idempotency: Idempotency) {
        let meta = self.meta();
        if idempotency != meta.idempotency {
            self.remove_prefix(&prefix::histories());
            self.remove_prefix(&prefix::all_iids());
            self.set_meta(Meta { idempotency, ..meta });
        }
    }

    /// Removes some expired records, also of producers that never return.
    pub fn sweep_producers(&mut self) {
        let (Meta { entries_added, idempotency, .. }, wall_ms) = (self.meta(), self.0.wall_ms());
        for sample in 0..SWEEP_SAMPLES {
            let stream = self.view();
            let ranks = stream.ranks(&prefix::histories());
            let scattered = entries_added.wrapping_mul(SWEEP_SAMPLES).wrapping_add(sample);
            let scattered = (scattered.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as usize;
            let record = scattered.checked_rem(ranks.len()).and_then(|offset| stream.record_at(ranks.start + offset));
            let Some(producer) = record.map(|record| record.producer.to_vec()) else { return };
            self.forget_oldest(&producer, MAX_SWEPT, |id| idempotency.has_expired(id, wall_ms));
        }
    }

    pub(super) fn put_record(&mut self, record: Production<'_>) {
        self.0.put(&prefix::iids(record.producer).name(record.iid), &record.id.to_bytes());
        self.0.put(&record.history_key(), b"");
    }

    /// Forgets up to `count` of a producer's oldest records, as long as `is_due` holds for their IDs.
    fn forget_oldest(&mut self, producer: &[u8], count: usize, is_due: impl Fn(StreamId) -> bool) {
        let oldest = self.view().records(&prefix::history(producer)).take(count).take_while(|record| is_due(record.id));
        let oldest: Vec<_> = oldest.map(|record| (record.iid.to_vec(), record.id)).collect();
        for (iid, id) in oldest {
            self.0.remove(&prefix::iids(producer).name(&iid));
            self.0.remove(&Production { producer, iid: &iid, id }.history_key());
        }
    }
}
