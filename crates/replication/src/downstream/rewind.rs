//! The source's side of a rewind. `replication::rewind` describes the exchange.

use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{Change, ChangeRef};
use keyval_messages::collections::dropped_by;
use keyval_messages::rewind::{ChangedRecords, Divergence, Patch, RewindMessage};
use keyval_types::{RangeId, Stamp};

use super::successor::{Inquiry, Successor};
use super::{Downstream, Source};
use crate::context::Context;
use crate::dataset::Dataset;
use crate::log::{ENTRY_BYTES, max_patch_bytes};

impl Downstream {
    /// Asks a joiner where its log parts from this one. Returns false if it cannot be rewound.
    pub(super) fn ask_for_divergence(
        &mut self,
        source: &Source,
        applied: Stamp,
        refused: u32,
        ctx: &mut impl Context,
    ) -> bool {
        if !source.log.is_divergent(applied) || self.gate.is_closed() || planted::is(Bug::NeverRewound) {
            return false;
        }
        let Some(successor) = &mut self.successor else { return false };
        if successor.is_synced() || successor.transfer().is_healthy(refused, ctx) {
            return false;
        }
        match successor.inquire(ctx) {
            Inquiry::GiveUp => false,
            Inquiry::Wait => true,
            Inquiry::Ask => {
                let history = RewindMessage::History(source.log.backlog().epoch_ends());
                source.membership.send_rewind(successor.node(), history, ctx);
                true
            }
        }
    }

    /// Sends the joiner its patch, or else starts a full copy.
    pub(crate) fn on_divergence(
        &mut self,
        source: &Source,
        dataset: &impl Dataset,
        divergence: Option<Box<Divergence>>,
        ctx: &mut impl Context,
    ) {
        if !self.successor.as_ref().is_some_and(Successor::awaits_divergence) || self.gate.is_closed() {
            return;
        }
        let log = source.log;
        let limits = ctx.env().limits;
        let Some(divergence) = divergence.filter(|it| {
            log.is_divergent(it.applied)
                && log.backlog().knows(it.common)
                && log.backlog().bytes_after(it.common.sequence) <= limits.streaming_bytes
                && !self.prefers_full_copy(log, dataset, it.common, ctx)
                && it.ranges.iter().all(|(range, _)| log.has_range(*range))
        }) else {
            return self.restart_transfer(source, ctx);
        };
        // A long script has some of the records. The joiner's next `Hello` repeats the exchange.
        if divergence.ranges.iter().any(|(range, _)| dataset.is_lent(*range)) {
            return;
        }
        let mut room = max_patch_bytes(&limits);
        let mut ranges = Vec::new();
        for (range, changed) in &divergence.ranges {
            match read_records(dataset.keyspace(*range), changed, &mut room) {
                Some(changes) => ranges.push((*range, changes)),
                None => return self.restart_transfer(source, ctx),
            }
        }
        self.send_patch(source, &divergence, ranges, ctx);
    }

    fn send_patch(
        &mut self,
        source: &Source,
        divergence: &Divergence,
        ranges: Vec<(RangeId, Vec<Change>)>,
        ctx: &mut impl Context,
    ) {
        let Source { membership, log, .. } = *source;
        let Divergence { applied, common, .. } = *divergence;
        let Some(share) = self.prepare_transfer(membership, ctx) else { return };
        let Some(successor) = &mut self.successor else { return };
        successor.finish_inquiry();
        let streaming = successor.transfer_mut().start_rewind(share, common, log.backlog(), log.ranges().len(), ctx);
        let transfers = &mut ctx.resources_mut().transfers;
        transfers.writes_repaired += log.applied().sequence.0 - common.sequence.0;
        for change in ranges.iter().flat_map(|(_, changes)| changes) {
            transfers.entries_streamed += 1;
            transfers.bytes_streamed += ChangeRef::from(change).data_bytes() as u64;
        }
        let stamps = log.ranges().iter().map(|range| log.stamp_of(*range)).collect();
        let patch = Patch { streaming, applied, common, until: log.applied(), stamps, ranges };
        membership.send_rewind(successor.node(), RewindMessage::Patch(Box::new(patch)), ctx);
    }
}

/// The changes that give these records their current state. Their size is taken from `room`, and
/// None is returned if they exceed it.
fn read_records(keyspace: &Keyspace, changed: &ChangedRecords, room: &mut usize) -> Option<Vec<Change>> {
    let ChangedRecords::Listed { keys, elements } = changed else {
        *room = room.checked_sub(keyspace.data_bytes() + keyspace.record_count() * ENTRY_BYTES)?;
        let mut changes = vec![Change::Clear];
        keyspace.for_each_record(|record| changes.push(record.to_change()));
        return Some(changes);
    };
    let keys = keys.iter().map(|key| keyspace.key_record(key));
    let records = keys.chain(elements.iter().map(|key| keyspace.element_record(key)));
    let mut changes = Vec::new();
    for record in records {
        *room = room.checked_sub(record.data_bytes() + ENTRY_BYTES)?;
        changes.push(record.to_change());
        // A collection that the joiner has dropped is sent whole.
        for put in dropped_by(record).into_iter().flat_map(|serial| keyspace.collection_records(serial)) {
            *room = room.checked_sub(ChangeRef::from(&put).data_bytes() + ENTRY_BYTES)?;
            changes.push(put);
        }
    }
    Some(changes)
}
