//! Serves a continuous backup, which reads the writes of all ranges of a shard in one pass over the
//! backlog, and takes cuts (guards L1 to L3 in docs/internals/protocol.md).

use std::collections::BTreeMap;

use keyval_engine::keyspace::Ledger;
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::put_change;
use keyval_messages::shard_log::{Cursor, LogWrites, LoggedWrites, ShardPosition};
use keyval_messages::writes::{Ending, WriteRef};
use keyval_types::{RangeId, Sequence, Stamp};

use super::Log;
use super::backlog::Backlog;
use crate::mesh::MeshView;
use crate::range_map::RangeMap;

/// A reply ends with the write that reaches this size.
const MAX_REPLY_BYTES: usize = 2 << 20;

/// The part of a reply for one range.
struct Feed {
    cursor: Cursor,
    last: Stamp,
    changes: Vec<u8>,
}

impl Feed {
    fn wants(&self, stamp: Stamp) -> bool {
        self.cursor.until.is_none_or(|until| stamp.sequence <= until.sequence)
    }

    /// The entry after which the range's next write is to be looked for.
    fn start_in(&self, backlog: &Backlog) -> Sequence {
        let scanned = Some(self.cursor.scanned).filter(|scanned| backlog.knows(*scanned));
        self.last.sequence.max(scanned.unwrap_or_default().sequence)
    }

    /// Returns the bytes that it has added.
    fn push(&mut self, stamp: Stamp, write: WriteRef<'_>) -> usize {
        let before = self.changes.len();
        let start = LoggedWrites::begin(&mut self.changes, stamp.sequence);
        match write {
            WriteRef::Packed(changes) if !self.cursor.skips_keys => self.changes.extend_from_slice(changes),
            _ => {
                let is_of_ledger =
                    |change: ChangeRef<'_>| matches!(change, ChangeRef::Clear) || Ledger::changed_by(change).is_some();
                let wanted = write.changes().filter(|change| !self.cursor.skips_keys || is_of_ledger(*change));
                wanted.for_each(|change| put_change(&mut self.changes, change));
            }
        }
        LoggedWrites::end(&mut self.changes, start);
        self.last = stamp;
        self.changes.len() - before
    }

    fn finish(self, reply: &mut LogWrites) {
        if Some(self.last) != self.cursor.after {
            reply.writes.push((self.cursor.range, self.changes.into(), self.last));
        }
    }
}

impl Log {
    /// The writes after these cursors. The reply must wait until they are clean.
    pub(crate) fn read(&self, cursors: &[Cursor], mesh: &MeshView) -> LogWrites {
        let mut reply = LogWrites { range_count: range_count(mesh), ..LogWrites::default() };
        let mut feeds = BTreeMap::new();
        let mut current = Vec::new();
        let mut bytes = 0;
        for cursor in cursors {
            let Some(log) = self.ranges.get(cursor.range) else { continue };
            let Some(after) = cursor.after.filter(|after| *after != log.last_write) else {
                current.push(cursor.range);
                continue;
            };
            let mut feed = Feed { cursor: *cursor, last: after, changes: Vec::new() };
            if self.has_writes_after(cursor.range, after) {
                current.push(cursor.range);
                feeds.insert(cursor.range, feed);
                continue;
            }
            reply.served.push((cursor.scanned, vec![cursor.range]));
            match log.earlier.as_ref().filter(|(backlog, kept_after)| after == *kept_after || backlog.knows(after)) {
                Some((backlog, _)) if bytes < MAX_REPLY_BYTES => {
                    let mut writes = backlog.writes_to(cursor.range, feed.start_in(backlog)).peekable();
                    // Without a further write there, the gap is in this shard's own backlog.
                    reply.overrun.extend(writes.peek().is_none().then_some(cursor.range));
                    while let Some((stamp, write)) =
                        writes.next_if(|(stamp, _)| feed.wants(*stamp) && bytes < MAX_REPLY_BYTES)
                    {
                        bytes += feed.push(stamp, write);
                    }
                    reply.has_more |= feed.last != after;
                    feed.finish(&mut reply);
                }
                Some(_) => reply.has_more = true,
                None => reply.overrun.push(cursor.range),
            }
        }
        let scanned =
            if feeds.is_empty() { self.applied } else { self.scan_backlog(RangeMap::new(feeds), bytes, &mut reply) };
        reply.served.push((scanned, current));
        reply
    }

    /// Fills the feeds from this shard's backlog, and returns the last entry that it has passed.
    fn scan_backlog(&self, mut feeds: RangeMap<Feed>, mut bytes: usize, reply: &mut LogWrites) -> Stamp {
        let start = feeds.values().iter().map(|feed| feed.start_in(&self.backlog)).min();
        let mut passed = Stamp::default();
        let mut is_complete = true;
        for (stamp, target, write) in self.backlog.entries_after(start.unwrap_or(self.applied.sequence)) {
            let is_new = |feed: &&mut Feed| target.ending != Ending::Seal && stamp.sequence > feed.last.sequence;
            if let Some(feed) = feeds.get_mut(target.range).filter(is_new) {
                if !feed.wants(stamp) || bytes >= MAX_REPLY_BYTES {
                    reply.has_more |= feed.wants(stamp);
                    is_complete = false;
                    break;
                }
                bytes += feed.push(stamp, write);
            }
            passed = stamp;
        }
        for (range, mut feed) in feeds.into_entries() {
            // Two heads may know the same state of a range by different stamps, if one of them has loaded it.
            let newest = self.last_write_to(range);
            if is_complete && feed.wants(newest) {
                feed.last = newest;
            }
            feed.finish(reply);
        }
        if is_complete { self.applied } else { passed }
    }

    /// The end of the log.
    pub(crate) fn end(&self, mesh: &MeshView) -> ShardPosition {
        let stamps: Vec<(RangeId, Stamp)> = self.ranges.iter().map(|(range, log)| (range, log.last_write)).collect();
        ShardPosition { applied: self.applied, stamps, range_count: range_count(mesh) }
    }
}

fn range_count(mesh: &MeshView) -> usize {
    mesh.dictionary().map_or(0, |dictionary| dictionary.chains.len())
}
