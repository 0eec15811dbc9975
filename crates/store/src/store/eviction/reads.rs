//! Tells the other replicas of a range which keys are being read, so that their LRU and LFU data is
//! of use once they are the head.
//!
//! A store sends about the same number of samples however busy it is. So in a quiet one every read
//! is reported, and in a busy one the hot keys still are.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_engine::keyspace::{FULL_SAMPLING_RATE, ReadSample};
use keyval_types::{Instant, NodeId, RangeId};

use super::protocol::Message;
use crate::chain::ShardReplica;
use crate::store::Store;
use crate::store::replicas::Replicas;

const SAMPLES_PER_SECOND: u64 = 4_000;

/// A busy store samples one read in 128.
const MIN_RATE: u16 = FULL_SAMPLING_RATE / 128;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReadSharing {
    /// Zero while no policy evicts.
    rate: u16,
    last_shared: Instant,
}

impl ReadSharing {
    /// Adapts the rate to the number of samples that it has given.
    fn adapt(&mut self, now: Instant, samples: usize) {
        let wanted = SAMPLES_PER_SECOND * now.since(self.last_shared).as_millis().min(10_000) as u64 / 1_000;
        let rate = u64::from(self.rate) * wanted / (samples as u64).max(wanted / 4).max(1);
        self.rate = rate.clamp(MIN_RATE.into(), FULL_SAMPLING_RATE.into()) as u16;
        self.last_shared = now;
    }
}

impl Store {
    /// Sends the reads that were sampled since the last call.
    pub(crate) fn share_reads(&mut self, now: Instant) {
        let is_wanted = self.shared.memory.evicts();
        let sharing = &mut self.evictor.reads;
        if !is_wanted && sharing.rate == 0 {
            return;
        }
        let me = self.config.me;
        let mut by_node: BTreeMap<NodeId, Vec<(RangeId, Bytes)>> = BTreeMap::new();
        let mut count = 0;
        for ShardReplica { replication, executor, .. } in self.replicas.shards_mut() {
            let others: Vec<NodeId> = replication.chain().serving().map(|it| it.node).filter(|it| *it != me).collect();
            let rate = if is_wanted && !others.is_empty() { sharing.rate } else { 0 };
            for (range, keyspace) in executor.ranges_mut().iter_mut().filter_map(|data| data.local_keyspace()) {
                let samples = keyspace.take_read_samples(rate);
                if samples.is_empty() {
                    continue;
                }
                count += samples.len();
                let encoded: Bytes = samples.into_iter().flat_map(ReadSample::to_bytes).collect();
                others.iter().for_each(|node| by_node.entry(*node).or_default().push((range, encoded.clone())));
            }
        }
        if is_wanted {
            sharing.adapt(now, count);
        } else {
            sharing.rate = 0;
        }
        for (node, reads) in by_node {
            self.evictor.duties.mail.broadcast(node, &Message::Reads(reads));
        }
    }
}

/// Applies another replica's samples to the ranges that this store has.
pub(super) fn note_reads(replicas: &mut Replicas, reads: &[(RangeId, Bytes)], now: Instant) {
    for (range, encoded) in reads {
        let Some((_, keyspace)) = replicas.range_mut(*range).and_then(|data| data.local_keyspace()) else { continue };
        for sample in encoded.as_chunks().0 {
            keyspace.note_read(ReadSample::from_bytes(*sample), now.seconds());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_rate_follows_the_load() {
        let mut sharing = ReadSharing::default();
        let mut now = Instant(0);
        for (reads_per_second, expected) in [(1_000, 1_024), (40_000, 102), (10_000_000, 8), (0, 1_024)] {
            for _ in 0..6 {
                now = now + Duration::from_secs(1);
                sharing.adapt(now, reads_per_second * usize::from(sharing.rate) / 1_024);
            }
            assert_eq!(sharing.rate, expected, "{reads_per_second} reads per second");
        }
    }
}
