//! Group commit: collects archive writes so that many of them share one sync.

use std::collections::BTreeMap;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use keyval_messages::archive::Record;
use tokio::sync::oneshot;

use crate::actors::state::archive::WriterMessage;

/// A group commit takes no further writes once it has this size, because some backends accept at most 1 GiB at once.
const MAX_GROUP_BYTES: usize = 64 << 20;

/// The longest that a sync is delayed for more writers.
const MAX_DELAY: Duration = Duration::from_millis(1);

/// A sync faster than this finishes before a worker has replied to all clients of the previous one.
const FAST_SYNC: Duration = Duration::from_micros(600);

/// After a delay that brought few extra writes, this many syncs start without a delay.
const BACKOFF_SYNCS: u32 = 16;

/// The writes that one sync makes durable.
#[derive(Debug, Default)]
pub struct Group {
    pub records: Vec<Record>,
    /// For each worker, the sequence number of its last append in this group. Acknowledging that number covers the earlier ones.
    pub last_numbers: BTreeMap<usize, u64>,
    pub flushes: Vec<oneshot::Sender<()>>,
    pub bytes: usize,
    /// Whether clients wait for the sync.
    pub is_awaited: bool,
}

impl Group {
    pub fn add(&mut self, message: WriterMessage) {
        match message {
            WriterMessage::Append { worker, number, records, is_awaited } => {
                self.is_awaited |= is_awaited;
                self.bytes += records.iter().map(|record| record.changes.bytes()).sum::<usize>();
                self.records.extend(records);
                self.last_numbers.insert(worker, number);
            }
            WriterMessage::Flush(reply) => self.flushes.push(reply),
        }
    }

    /// Adds queued messages until the group is full. Does not block.
    pub fn fill(&mut self, queue: &Receiver<WriterMessage>) {
        while self.bytes < MAX_GROUP_BYTES
            && let Ok(message) = queue.try_recv()
        {
            self.add(message);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.last_numbers.is_empty() && self.flushes.is_empty()
    }
}

/// Decides how long to delay a sync that clients wait for.
///
/// The clients that the last sync released write again immediately. Without a short delay they would just miss the
/// next sync, and wait for two syncs on every write.
#[derive(Debug, Default)]
pub struct SyncDelay {
    /// How many bytes are expected if every active client writes once.
    pub expected_bytes: usize,
    /// The sync starts without further delay once this many bytes are queued.
    target_bytes: usize,
    pub timeout: Duration,
    /// The number of upcoming syncs that are not delayed.
    backoff: u32,
}

impl SyncDelay {
    /// Whether a group of this size should be synced now.
    pub fn is_ready(&self, bytes: usize) -> bool {
        self.backoff > 0 || bytes >= self.target_bytes
    }

    /// Records a sync of `synced` bytes, during which `queued` bytes arrived.
    pub fn record(&mut self, synced: usize, queued: usize, took: Duration, was_delay_wasted: bool) {
        self.backoff = if was_delay_wasted { BACKOFF_SYNCS } else { self.backoff.saturating_sub(1) };
        self.expected_bytes = synced + queued;
        // Wait for only 5/8 of the expected bytes if syncs are fast, and 7/8 otherwise. The worker serves the remaining clients
        // while the sync runs.
        self.target_bytes = self.expected_bytes * if took < FAST_SYNC { 5 } else { 7 } / 8;
        self.timeout = (took * 4).min(MAX_DELAY);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use bytes::Bytes;
    use keyval_messages::chain::{Change, Value};
    use keyval_types::RangeId;

    use super::*;

    #[test]
    fn a_sync_waits_for_the_clients_that_the_last_one_released() {
        let mut delay = SyncDelay::default();
        assert!(delay.is_ready(0), "no clients are known yet");
        // Half of the clients were in the last sync and half queued behind it, so the next sync waits for most of both halves.
        let ms = Duration::from_millis(1);
        delay.record(32, 32, ms, false);
        assert!(!delay.is_ready(50) && delay.is_ready(60));
        delay.record(32, 32, ms / 5, false);
        assert!(!delay.is_ready(32) && delay.is_ready(40));
        assert_eq!(delay.timeout, ms * 4 / 5);
        delay.record(64, 0, ms * 9, false);
        assert!(!delay.is_ready(32) && delay.is_ready(64));
        assert_eq!(delay.timeout, MAX_DELAY);
        // After a wasted delay, as when clients have disconnected, the next `BACKOFF_SYNCS` syncs start at once.
        delay.record(32, 0, ms, true);
        for _ in 0..BACKOFF_SYNCS {
            assert!(delay.is_ready(1));
            delay.record(1, 8, ms, false);
        }
        assert!(!delay.is_ready(1) && delay.is_ready(8));
    }

    #[test]
    fn a_group_stops_growing_at_its_size_limit() {
        let (sender, queue) = channel();
        let value = Value { data: Bytes::from(vec![0; MAX_GROUP_BYTES / 4]), expires_ms: None };
        for number in 1..=10 {
            let changes = vec![Change::Put(Bytes::from_static(b"large"), value.clone())].into();
            let records = vec![Record { range: RangeId(0), copy: None, changes }];
            sender.send(WriterMessage::Append { worker: 0, number, records, is_awaited: false }).unwrap();
        }
        let groups = std::iter::from_fn(|| {
            let mut group = Group::default();
            group.fill(&queue);
            group.last_numbers.remove(&0)
        });
        assert_eq!(groups.collect::<Vec<_>>(), [4, 8, 10]);
    }
}
