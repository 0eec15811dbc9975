//! The keys that flushes have deleted, as far as this node keeps them: their limits, and `MESH FLUSHED`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::errors;
use keyval_engine::keyspace::{RecordKey, readers};
use keyval_messages::client::Reply;
use keyval_messages::flushes::{FlushList, KeptFlush, MARK_BYTES};
use keyval_messages::follow::{FollowPosition, FollowReply};
use keyval_messages::node::report::KeptFlushes;
use keyval_store::inspection::{flushed, take_flush_counts, trim_flushed};
use keyval_types::{RangeId, Stamp};
use keyval_wire::codec;

use crate::actors::runtime::sync::lock;
use crate::actors::state::flush_news::{RangeDeletion, head_of};
use crate::actors::state::info::SYSTEM_BYTES;
use crate::actors::state::node::Node;
use crate::actors::store::worker::Worker;

const PAGE_BYTES: usize = 256 << 10;

/// A node tells the commander of this many of the flushes whose keys it keeps.
const MAX_REPORTED_FLUSHES: usize = 128;

#[derive(Default)]
struct WorkerFlushes {
    recent: Vec<KeptFlush>,
    expired: Vec<KeptFlush>,
    /// The memory of all keys, flushed or not.
    used_bytes: u64,
}

/// The memory that the flushed keys share with all others.
fn memory_limit(node: &Node) -> u64 {
    let configured = node.published().and_then(|published| published.dictionary.config.max_memory);
    match configured.unwrap_or(node.settings.memory.max as u64) {
        0 if *SYSTEM_BYTES == 0 => u64::MAX,
        0 => *SYSTEM_BYTES / 2,
        // The flush of a full node must fit too.
        limit => limit.saturating_add(limit / 16),
    }
}

impl Worker {
    /// Gives up the flushed keys that are too old, or whose memory other keys need. Called at each health check and dictionary.
    pub fn trim_flushed(&self) {
        // A count from before a flush would include the flushed keys a second time.
        self.count_if_due();
        let node = &self.node;
        let own = node.stats[self.number].flushed_bytes.load(Ordering::Relaxed);
        let used = node.sum(|stats| &stats.held) + node.sum(|stats| &stats.flushed_bytes) - own;
        let room = if node.resident.verdict().is_tight { 0 } else { memory_limit(node).saturating_sub(used) };
        self.limit_flushed(node.settings.keep_flushed(), room);
        self.count_flushes();
    }

    fn count_flushes(&self) {
        let mut store = self.store();
        let counts = take_flush_counts(&mut store);
        if let Some(dictionary) = store.dictionary().filter(|_| !counts.is_empty()) {
            let deletions = counts.into_iter().map(|(range, (wall_ms, keys))| RangeDeletion {
                range,
                head: head_of(dictionary, range),
                wall_ms,
                keys: keys as u64,
            });
            self.node.flush_news.add_deletions(self.node.now().instant, deletions.collect());
        }
        *lock(&self.node.stats[self.number].kept_flushes_ms) = flushed(&store).kept_times_ms();
    }

    fn limit_flushed(&self, keep: Duration, room: u64) {
        self.node.flushes.trim(self.node.now().wall_ms, keep);
        let room = usize::try_from(room).unwrap_or(usize::MAX);
        let mut store = self.store();
        let earlier_deadline = keyval_store::Machine::deadline(&*store);
        let bytes = trim_flushed(&mut store, self.node.now().instant, keep, room);
        self.node.stats[self.number].flushed_bytes.store(bytes as u64, Ordering::Relaxed);
        if keyval_store::Machine::deadline(&*store) != earlier_deadline {
            self.settle_soon();
        }
    }

    fn list_flushes(&self) -> WorkerFlushes {
        let store = self.store();
        let own = |flush| KeptFlush { worker: self.number, flush };
        WorkerFlushes {
            recent: flushed(&store).list().into_iter().map(own).collect(),
            expired: flushed(&store).expired().into_iter().map(own).collect(),
            used_bytes: (store.used_bytes() + flushed(&store).bytes()) as u64,
        }
    }

    fn read_flushed(&self, range: RangeId, id: u64, after: Option<&RecordKey>) -> Option<FollowReply> {
        let records = flushed(&self.store()).keyspace(range, id)?.records(after, PAGE_BYTES);
        keyval_store::store::compression::finish_reads(&mut self.store());
        let last = records.last_key().filter(|_| !records.is_last);
        let in_elements = last.as_ref().is_some_and(|last| last.is_element);
        let place = FollowPosition { applied: Stamp::default(), after: last.map(|last| last.key), in_elements };
        Some(FollowReply { anew: after.is_none(), changes: records.changes, place, behind: 0 })
    }
}

/// The flushes whose keys this node keeps, as of the workers' last health checks.
pub fn kept(node: &Node) -> KeptFlushes {
    let times: BTreeSet<u64> = node.stats.iter().flat_map(|stats| lock(&stats.kept_flushes_ms).clone()).collect();
    let surplus = times.len().saturating_sub(MAX_REPORTED_FLUSHES);
    KeptFlushes {
        reported_ms: node.now().wall_ms,
        times_ms: times.into_iter().skip(surplus).collect(),
        keep_ms: node.settings.keep_flushed().as_millis() as u64,
    }
}

/// Runs `MESH FLUSHED` with the arguments after its name.
pub async fn run(node: Arc<Node>, arguments: Vec<Bytes>) -> Reply {
    match (&arguments[0].to_ascii_uppercase()[..], &arguments[1..]) {
        (b"LIST", []) => Reply::text(serde_json::to_string(&list(&node).await).expect("plain data has an encoding")),
        (b"COMMANDS", []) => {
            Reply::text(serde_json::to_string(&node.flushes.commands()).expect("plain data has an encoding"))
        }
        (b"MARK", [marks]) if marks.len().is_multiple_of(MARK_BYTES) => {
            match node.flushes.mark(node.now().wall_ms, marks) {
                true => Reply::ok(),
                false => Reply::error("ERR this node has no room for more marks"),
            }
        }
        (b"MARKS", []) => {
            let entry =
                |(wall_ms, marks): (u64, Bytes)| Reply::Array(vec![Reply::Integer(wall_ms as i64), Reply::Bulk(marks)]);
            Reply::Array(node.flushes.marks().into_iter().map(entry).collect())
        }
        (b"ERASE", []) => {
            let flushes = list(&node).await.flushes;
            let kept: usize = flushes.iter().filter(|it| it.flush.is_kept).map(|it| it.flush.keys).sum();
            for worker in 0..node.workers {
                let erase = |worker: &Worker| {
                    worker.limit_flushed(Duration::ZERO, 0);
                    worker.trim_flushed();
                };
                Worker::visit(&node, worker, erase).await;
            }
            Reply::Integer(kept as i64)
        }
        (b"READ", [worker, range, id, position @ ..]) => {
            let after = match position {
                [] => None,
                [kind, key] => Some(RecordKey { key: key.clone(), is_element: kind.eq_ignore_ascii_case(b"element") }),
                _ => return errors::syntax(),
            };
            let worker = number(worker).filter(|worker| *worker < node.workers);
            let (Some(worker), Some(range), Some(id)) = (worker, number(range), number(id)) else {
                return errors::not_an_integer();
            };
            let page =
                Worker::visit(&node, worker, move |it| it.read_flushed(RangeId(range), id, after.as_ref())).await;
            match page.flatten() {
                Some(mut page) => {
                    page.changes = readers::unpack_changes(page.changes);
                    Reply::bulk(codec::encode(&page))
                }
                None => Reply::error("ERR this node does not keep these keys any more"),
            }
        }
        _ => errors::syntax(),
    }
}

async fn list(node: &Arc<Node>) -> FlushList {
    let mut list = FlushList::default();
    let mut spare_bytes = memory_limit(node);
    for worker in 0..node.workers {
        let own = Worker::visit(node, worker, Worker::list_flushes).await.unwrap_or_default();
        list.flushes.extend(own.recent);
        list.expired.extend(own.expired);
        spare_bytes = spare_bytes.saturating_sub(own.used_bytes);
    }
    let unexpired_ms = node.flushes.unexpired_since_ms();
    let serving_ms = node.serving_since.times_ms();
    list.complete_since_ms = serving_ms.into_iter().map(|since_ms| Some(since_ms?.max(unexpired_ms))).collect();
    list.spans = Some(node.serving_since.spans());
    list.events = node.flush_events();
    list.indexes = node.flushes.indexes();
    list.spare_bytes = Some(spare_bytes);
    list
}

fn number<T: std::str::FromStr>(argument: &[u8]) -> Option<T> {
    std::str::from_utf8(argument).ok()?.parse().ok()
}
