//! The thread that writes the stores' changes to the archive.
//!
//! It appends everything queued with one sync, then acknowledges to each store. A failing archive is retried until it
//! works: nothing is dropped, and the stores slow down or block their writers meanwhile. Compaction runs between writes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use keyval_dispatch::statistics::LatencyEvent;
use keyval_messages::archive::Record;
use keyval_settings::{ArchiveMode, Buffers};
use keyval_storage::archive::{Archive, ArchiveError};
use keyval_store::store;
use keyval_types::{Instant, RangeId};
use tokio::sync::oneshot;

use super::group_commit::{Group, SyncDelay};
use super::write_rate::{self, WriteRate};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::sync::lock;
use crate::actors::state::archive::WriterMessage;
use crate::actors::state::data_size;
use crate::actors::state::node::Node;

/// The pause between attempts on an unavailable archive.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The pause between attempts to create the rings.
const RING_RETRY_DELAY: Duration = Duration::from_secs(10);

/// After this long without writes, the writer thread runs a compaction step.
const SHORT_IDLE: Duration = Duration::from_millis(20);

/// Under load, one compaction step runs per this many writes or bytes, so that compaction keeps pace.
const WRITES_PER_COMPACTION: u32 = 16;
const BYTES_PER_COMPACTION: usize = 2 << 20;

/// Once this many bytes have been written since compaction last caught up, compaction takes priority over queued writes.
const MAX_COMPACTION_BACKLOG: usize = 1 << 30;

/// Under steady writes a full compaction may never finish, so one that a client asked for ends after this time.
const MAX_REQUESTED_COMPACTION: Duration = Duration::from_secs(300);

/// Starts the writer thread of a node that has its [`ArchiveHandle`](crate::actors::state::archive::ArchiveHandle). It runs until the
/// process exits.
pub fn start(node: &Arc<Node>, archive: Arc<dyn Archive>, queue: Receiver<WriterMessage>) {
    let writer = Writer {
        node: node.clone(),
        archive,
        queue,
        next: Group::default(),
        delay: SyncDelay::default(),
        rings_due: Some(Instant::default()),
        backlog: Backlog::default(),
        rate: WriteRate::new(node.now().instant),
        is_compacted: false,
    };
    thread::Builder::new().name("archive".into()).spawn(|| writer.run()).expect("a thread can be spawned at startup");
}

/// Waits until everything that the stores hold now is durable, before the process ends. From then on every write waits for the
/// archive. Returns at once if the node has no archive.
pub async fn flush(node: &Node) {
    if node.archive().is_none() {
        return;
    }
    hand_over_and_sync(node, || store::Input::KeepNow).await;
}

/// Records that [`flush`] has finished, so that the next start knows that nothing is lost, also after a reboot.
pub(super) fn record_clean_stop(node: &Node) {
    let Some(handle) = node.archive().filter(|handle| handle.ring_files.get().is_some()) else { return };
    if let Err(error) = handle.rings.record_synced((node.me.incarnation, handle.intact_since)) {
        tracing::warn!("cannot record the clean stop: {error}");
    }
}

/// Like [`flush`], for a node that keeps running: later writes do not wait for the archive.
pub async fn sync(node: &Node) {
    hand_over_and_sync(node, || store::Input::FlushArchive).await;
}

/// Like [`sync`], but fails at once if the archive is off or failing.
pub async fn save(node: &Node) -> Result<(), String> {
    check_archive(node)?;
    sync(node).await;
    Ok(())
}

/// Asks the writer thread to compact the archive fully, even under load.
pub fn start_compaction(node: &Node) -> Result<(), String> {
    check_archive(node)?;
    *lock(&node.server.compact_until) = Some(node.now().instant + MAX_REQUESTED_COMPACTION);
    // An empty flush wakes the writer thread, so that it sees the request.
    node.send_to_archive(WriterMessage::Flush(oneshot::channel().0));
    Ok(())
}

fn check_archive(node: &Node) -> Result<(), String> {
    node.archive().ok_or("its archive.mode is off")?;
    node.archive_problem().map_or(Ok(()), Err)
}

async fn hand_over_and_sync(node: &Node, input: fn() -> store::Input) {
    for store in &node.actors().stores {
        let _ = store.send(input()).await;
    }
    let (reply, flushed) = oneshot::channel();
    node.send_to_archive(WriterMessage::Flush(reply));
    let _ = flushed.await;
}

/// Asks the store to archive a damaged range again in full.
pub(super) fn rewrite_range(node: &Node, range: RangeId) {
    // The range may be changing its worker. The other stores ignore the request.
    node.actors().stores.iter().for_each(|store| deliver(store, store::Input::KeepAnew(range)));
}

struct Writer {
    node: Arc<Node>,
    archive: Arc<dyn Archive>,
    queue: Receiver<WriterMessage>,
    /// The writes collected for the next sync.
    next: Group,
    delay: SyncDelay,
    /// When to try to open the rings. None once they are open.
    rings_due: Option<Instant>,
    backlog: Backlog,
    rate: WriteRate,
    /// Nothing was written since the last full compaction.
    is_compacted: bool,
}

/// What was written since compaction last caught up.
#[derive(Default)]
struct Backlog {
    writes: u32,
    bytes: usize,
}

impl Writer {
    fn run(mut self) {
        if !self.append_replay() {
            return;
        }
        self.open_rings();
        // The idle time after which to compact, or `None` if nothing is left to compact.
        let mut idle_timeout = Some(SHORT_IDLE);
        loop {
            if self.next.is_empty() {
                match self.receive(idle_timeout) {
                    Ok(first) => self.next.add(first),
                    Err(RecvTimeoutError::Timeout) => {
                        idle_timeout = self.compact_while_idle();
                        continue;
                    }
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
            let Some(bytes) = self.write_group() else { return };
            self.open_rings();
            self.rate.record(bytes);
            self.is_compacted = false;
            self.compact_under_load(bytes);
            idle_timeout = Some(SHORT_IDLE);
        }
    }

    /// Adds the writes from the rings to the archive, which frees the rings. Returns false after a fatal error.
    fn append_replay(&self) -> bool {
        let replay = &self.node.archive().expect("the writer has an archive").replay;
        let records = lock(replay).as_ref().map(|replay| replay.records()).unwrap_or_default();
        let bytes = records.iter().map(|record| record.changes.bytes()).sum();
        if !records.is_empty() {
            tracing::info!("the rings have writes to {} ranges that the archive lacks; adding them", records.len());
        }
        let is_appended = self.append(records, bytes);
        lock(replay).take_if(|_| is_appended);
        is_appended
    }

    /// Lets the workers use their rings, if that is due. Until then each write waits for a sync.
    fn open_rings(&mut self) {
        let node = &self.node;
        let now = node.now().instant;
        if self.rings_due.take_if(|due| *due <= now).is_none() {
            return;
        }
        let handle = node.archive().expect("the writer has an archive");
        let count = if node.settings.archive.mode == ArchiveMode::Behind { node.workers } else { 0 };
        let incarnations = (node.me.incarnation, handle.intact_since);
        match handle.rings.activate(incarnations, count, Buffers::of(&node.settings).ring) {
            Ok(files) => _ = handle.ring_files.set(files),
            Err(error) => {
                tracing::warn!("cannot create the archive's rings, so every write waits for a sync: {error}");
                self.rings_due = Some(now + RING_RETRY_DELAY);
            }
        }
    }

    fn receive(&self, timeout: Option<Duration>) -> Result<WriterMessage, RecvTimeoutError> {
        match timeout {
            Some(timeout) => self.queue.recv_timeout(timeout),
            None => Ok(self.queue.recv()?),
        }
    }

    /// Runs one compaction step and returns the idle time before the next.
    fn compact_while_idle(&mut self) -> Option<Duration> {
        self.backlog = Backlog::default();
        if self.compact_by_load() { Some(SHORT_IDLE) } else { (!self.is_compacted).then_some(write_rate::PERIOD) }
    }

    /// Runs one step of urgent compaction, or of full compaction if the node is quiet. Returns whether more remain.
    fn compact_by_load(&mut self) -> bool {
        // While ranges are being loaded, memory does not show how much of the archive is live.
        let is_being_read = self.node.archive().is_some_and(|handle| handle.readers.load(Ordering::SeqCst) > 0);
        let now = self.node.now().instant;
        let is_due = self.rate.allows_full_compaction(now) || self.node.server.is_compacting(now);
        if !is_due || is_being_read {
            return self.compact(true);
        }
        self.archive.set_live_bytes(data_size::of(&self.node).plain_bytes);
        self.is_compacted = !self.compact(false);
        if self.is_compacted {
            self.rate.finish_compaction();
            *lock(&self.node.server.compact_until) = None;
        }
        !self.is_compacted
    }

    fn compact_under_load(&mut self, written_bytes: usize) {
        self.backlog.writes += 1;
        self.backlog.bytes += written_bytes;
        while self.backlog.writes >= WRITES_PER_COMPACTION || self.backlog.bytes >= BYTES_PER_COMPACTION {
            self.backlog = Backlog { writes: 0, bytes: self.backlog.bytes.saturating_sub(BYTES_PER_COMPACTION) };
            if !self.compact_by_load() {
                self.backlog = Backlog::default();
            }
            self.next.fill(&self.queue);
            if !self.next.is_empty() && self.backlog.bytes < MAX_COMPACTION_BACKLOG {
                break;
            }
        }
    }

    /// Appends and syncs the collected writes, then acknowledges them. Returns their size in bytes, or `None` after a fatal error.
    fn write_group(&mut self) -> Option<usize> {
        self.next.fill(&self.queue);
        let was_delay_wasted = self.wait_for_writers();
        let Group { records, last_numbers, flushes, bytes, is_awaited } = std::mem::take(&mut self.next);
        let start = self.node.now().instant;
        if !self.append(records, bytes) {
            return None;
        }
        self.node.health.record_sync(self.node.now().instant.since(start));
        self.node.activity.logs.record_latency(LatencyEvent::ArchiveSync, start, self.node.now());
        if is_awaited {
            self.node.activity.archive_writes.note(start, self.node.now().instant);
        }
        // Measure the queue before acknowledging. Afterwards the acknowledged clients write again, and would be counted twice.
        self.next.fill(&self.queue);
        if is_awaited {
            self.delay.record(bytes, self.next.bytes, self.node.now().instant.since(start), was_delay_wasted);
        }
        for (worker, number) in last_numbers {
            deliver(&self.node.actors().stores[worker], store::Input::Archived(number));
        }
        for reply in flushes {
            let _ = reply.send(());
        }
        Some(bytes)
    }

    /// Delays the sync briefly, so that the clients acknowledged by the last sync can join it. Returns true if the delay was
    /// wasted, because less than half of the expected bytes arrived.
    fn wait_for_writers(&mut self) -> bool {
        let (start, initial) = (self.node.now().instant, self.next.bytes);
        while let Some(delay) =
            Some(&self.delay).filter(|delay| self.next.is_awaited && !delay.is_ready(self.next.bytes))
        {
            let left = delay.timeout.checked_sub(self.node.now().instant.since(start));
            let Some(message) = left.and_then(|left| self.queue.recv_timeout(left).ok()) else {
                return (self.next.bytes - initial) * 2 < delay.expected_bytes - initial;
            };
            self.next.add(message);
            self.next.fill(&self.queue);
        }
        false
    }

    /// Retries until the records are durable. Returns false if the archive has fenced this node, which is fatal.
    fn append(&self, mut records: Vec<Record>, bytes: usize) -> bool {
        let health = &self.node.health;
        let mut has_failed = false;
        health.archive_busy_since.set(Some(self.node.transfers.begin_archiving(self.node.now().instant, bytes)));
        while let Err(error) = self.try_append(&records) {
            if let ArchiveError::Damaged { range, .. } = error {
                tracing::error!("{error}; rewriting the range from memory");
                // The store gets the rewrite request before the acknowledgement, so it does not take this range's records as durable.
                rewrite_range(&self.node, range);
                records.retain(|record| record.range != range);
                continue;
            }
            if let ArchiveError::Fenced { range, fence, .. } = error {
                let copies = records.iter().filter(|record| record.range == range).filter_map(|record| record.copy);
                // The fence is at these records' own epoch, so an earlier attempt stored them although it reported an error.
                if has_failed && copies.map(|copy| copy.epoch).max() == Some(fence) {
                    break;
                }
                self.node.fail(error.to_string());
                return false;
            }
            if !has_failed {
                tracing::error!("{error}; writes are slowed down or blocked until the archive recovers");
                health.archive_error.set(Some(error.to_string()));
            }
            has_failed = true;
            // The disk may be full of uncompacted data. Compact to the end, because a partial run frees nothing.
            while self.compact(true) {}
            thread::sleep(RETRY_DELAY); // deliberate delay: before a retry
        }
        if has_failed {
            tracing::info!("the archive has recovered");
            health.archive_error.set(None);
        }
        health.archive_busy_since.set(None);
        true
    }

    /// Tries once to append the records. The extra time that the stall check allows for a large write ends with the first attempt.
    fn try_append(&self, records: &[Record]) -> Result<(), ArchiveError> {
        let result = if records.is_empty() { Ok(()) } else { self.archive.append(records) };
        self.node.transfers.end_archiving();
        result
    }

    /// Runs one compaction step. Returns whether more remain.
    fn compact(&self, busy: bool) -> bool {
        // Mark the archive as busy, so that a disk that stalls during compaction is noticed. It blocks all queued writes too.
        let Node { health, transfers, .. } = &*self.node;
        let now = self.node.now().instant;
        // Set before the step's size is known, because asking for the size can already block on the archive's lock.
        health.archive_busy_since.set(Some(now));
        health.archive_busy_since.set(Some(transfers.begin_archiving(now, self.archive.compaction_step_bytes(busy))));
        let result = self.archive.compact(busy);
        transfers.end_archiving();
        health.archive_busy_since.set(None);
        result.unwrap_or_else(|error| {
            if let ArchiveError::Damaged { range, .. } = error {
                tracing::error!("{error}; rewriting the range from memory");
                rewrite_range(&self.node, range);
            } else {
                tracing::debug!("archive compaction failed: {error}");
            }
            false
        })
    }
}
