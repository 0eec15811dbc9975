//! Computes digests with which the replicas of a range are compared while clients keep writing.
//!
//! Changing copies can only be compared at the same stamp. So the head digests an interval of its keyspace, and sends a `Mark` down the chain
//! right behind its forwarded writes. Each replica receives the mark after exactly the same writes, digests the same interval, reports to the
//! requester, and passes the mark on. An interval is small enough for one step. The requester (`ownership`) decides how many intervals are in
//! flight, and retries after a broken link or an epoch change.
//!
//! This is the marker of Chandy and Lamport (1985), on a single channel.

use keyval_messages::chain::{ChainMessage, IntervalDigest, ReplicaDigest};
use keyval_types::{Epoch, NodeId, RangeId};

use super::Replication;
use crate::context::{Context, Effect};
use crate::dataset::Dataset;

impl Replication {
    /// Starts comparing the interval that begins at `from`. A replica that is not the head in `epoch` stays silent, because the requester
    /// must learn the new chain first.
    pub fn start_verification(
        &mut self,
        dataset: &impl Dataset,
        range: RangeId,
        (asker, id): (NodeId, u64),
        epoch: Epoch,
        from: u64,
        ctx: &mut impl Context,
    ) {
        if self.is_head() && self.epoch() == epoch && !dataset.is_lent(range) {
            let (keys, bytes) = ctx.env().limits.counted_a_step;
            let (contents, to) = dataset.keyspace(range).bounded_contents(from, keys, bytes);
            self.report_digest(dataset, range, (asker, id), (from, to), contents, ctx);
        }
    }

    /// Handles the predecessor's `Mark`, which asks this replica for a digest of the same interval of the keyspace.
    pub(super) fn on_mark(
        &mut self,
        dataset: &impl Dataset,
        range: RangeId,
        (asker, id): (NodeId, u64),
        interval: (u64, Option<u64>),
        ctx: &mut impl Context,
    ) {
        // A replica that is still joining is not compared, even if its copy is complete.
        if self.serves() {
            let contents = dataset.keyspace(range).contents(interval.0, interval.1);
            self.report_digest(dataset, range, (asker, id), interval, contents, ctx);
        }
    }

    fn report_digest(
        &mut self,
        dataset: &impl Dataset,
        range: RangeId,
        (asker, id): (NodeId, u64),
        (from, to): (u64, Option<u64>),
        contents: IntervalDigest,
        ctx: &mut impl Context,
    ) {
        let epoch = self.epoch();
        let applied = self.applied();
        ctx.emit(Effect::Counted { asker, id, counted: ReplicaDigest { range, epoch, applied, to, contents } });
        let (downstream, mut source) = self.as_source();
        downstream.forward(&mut source, dataset, ctx);
        // A successor that has not been sent every write would digest different data. No `Mark` is sent then, and the requester retries.
        if let Some(successor) = self.downstream.successor_at(applied) {
            self.membership.send_about(range, successor, ChainMessage::Mark { asker, id, from, to }, ctx);
        }
    }
}
