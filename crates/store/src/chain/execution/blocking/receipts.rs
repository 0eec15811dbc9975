//! Receipts: the result of a connection's last blocking pop in a range, for a session that never got the reply.
//!
//! A receipt is part of the pop's write, so any later head has both or neither. A session that asks for a result which is not there gets a
//! receipt that fences its attempt, in case that attempt is still on its way.
//!
//! | part | bytes |
//! |---|---|
//! | name | node id, incarnation and client id, each in eight big-endian bytes |
//! | value | sequence of the write and number of the attempt, likewise; then the reply to `Recall` in CBOR |
//!
//! The receipt with an empty name records that a pop got no receipt because the range had too many.

use keyval_engine::commands::blocking::{BlockingReply, RECEIPT_LIFETIME};
use keyval_engine::keyspace::Keyspace;
use keyval_messages::client::Reply;
use keyval_types::{Instant, RangeId, Sequence};
use keyval_wire::codec;

use super::Caller;
use crate::chain::context::Context;
use crate::chain::execution::{Executor, RangeData};
use keyval_replication::Replication;

/// The limits on one range's receipts (stored results): their number, and the bytes beyond which new ones omit the result.
pub(in crate::chain) const MAX_RECEIPTS: usize = 65_536;
pub(in crate::chain) const MAX_RECEIPT_BYTES: usize = 16 << 20;

/// The most expired receipts (stored results) that one write deletes.
const MAX_PURGED: usize = 4_096;

const OVERFLOW: &[u8] = b"";

/// The next deletion of old receipts (stored results). Their age is measured by the head's monotonic clock, so that a wrong wall
/// clock cannot delete them early.
#[derive(Clone, Copy, Debug)]
pub(in crate::chain::execution) struct Purge {
    at: Instant,
    /// The receipts stored by the writes up to this one will be old enough to delete at `at`.
    through: Sequence,
}

struct Receipt<'a> {
    sequence: Sequence,
    attempt: u64,
    reply: &'a [u8],
}

impl<'a> Receipt<'a> {
    fn decode(value: &'a [u8]) -> Option<Self> {
        let (sequence, rest) = value.split_first_chunk()?;
        let (attempt, reply) = rest.split_first_chunk()?;
        Some(Self { sequence: Sequence(u64::from_be_bytes(*sequence)), attempt: u64::from_be_bytes(*attempt), reply })
    }
}

fn name(Caller { node, waiter, .. }: Caller) -> Vec<u8> {
    [node.0, waiter.incarnation.0, waiter.client].map(u64::to_be_bytes).concat()
}

/// The receipts of a range, as the running command sees them.
pub(in crate::chain::execution) struct Receipts<'a> {
    keyspace: &'a Keyspace,
    /// The sequence number that the command's write will get.
    sequence: Sequence,
}

impl RangeData {
    pub(super) fn receipts(&self, replication: &Replication) -> Receipts<'_> {
        Receipts { keyspace: &self.keyspace, sequence: replication.log().next_sequence() }
    }

    /// Whether the range has receipts, and no time to delete them yet.
    pub(super) fn misses_purge(&self) -> bool {
        self.purge.is_none() && self.keyspace.receipt_count() > 0
    }

    pub(in crate::chain::execution) fn next_purge(&self) -> Option<Instant> {
        self.purge.map(|purge| purge.at)
    }
}

impl Executor {
    /// Deletes a range's receipts that have outlived `RECEIPT_LIFETIME`, and schedules the next purge.
    pub(in crate::chain::execution) fn purge_receipts(
        &mut self,
        replication: &mut Replication,
        range: RangeId,
        ctx: &mut Context,
    ) {
        let now = ctx.instant();
        if let Some(purge) = self.ranges[range].purge.take_if(|purge| purge.at <= now) {
            let is_done = !self.ranges[range].is_lent
                && replication.accepts_writes(ctx)
                && self.delete_receipts(replication, range, purge.through, ctx);
            let retry = Purge { at: now + ctx.shared.env.mesh.timing().heartbeat_interval(), ..purge };
            self.ranges[range].purge = (!is_done).then_some(retry);
        }
        if replication.is_head() && self.ranges[range].misses_purge() {
            self.ranges[range].purge =
                Some(Purge { at: now + RECEIPT_LIFETIME, through: replication.applied().sequence });
        }
    }

    /// Deletes one batch of the receipts stored by the writes up to `through`. Returns false if more may be left.
    fn delete_receipts(
        &mut self,
        replication: &mut Replication,
        range: RangeId,
        through: Sequence,
        ctx: &mut Context,
    ) -> bool {
        let is_old = |value: &[u8]| Receipt::decode(value).is_none_or(|receipt| receipt.sequence <= through);
        let deletions: Vec<_> = self.ranges[range].keyspace.delete_receipts(is_old).take(MAX_PURGED).collect();
        let count = deletions.len();
        if count > 0 {
            self.commit_internal(replication, range, deletions, ctx);
        }
        count < MAX_PURGED
    }
}

impl Receipts<'_> {
    fn receipt_of(&self, caller: Caller) -> Option<Receipt<'_>> {
        Receipt::decode(self.keyspace.receipt(&name(caller))?)
    }

    /// Whether a delayed try of a blocking command must not run: its client has since asked for the result, or has tried again.
    pub(super) fn is_fenced(&self, caller: Caller, attempt: u64) -> bool {
        self.receipt_of(caller).is_some_and(|receipt| receipt.attempt >= attempt)
    }

    /// Stores a blocking pop's result as part of its write, in case the reply is lost. Returns the result.
    pub(super) fn keep_result(&self, caller: Caller, attempt: u64, result: Reply, ctx: &mut Context) -> Reply {
        let replaced = self.receipt_of(caller).map_or(0, |receipt| receipt.reply.len());
        let room = (MAX_RECEIPT_BYTES + replaced).saturating_sub(self.keyspace.receipt_bytes());
        let encoded =
            (result.bulk_bytes() <= room).then(|| codec::encode(&result)).filter(|encoded| encoded.len() <= room);
        let encoded = encoded.unwrap_or_else(|| codec::encode(&Reply::from(BlockingReply::Forgotten)));
        match self.has_room_for_receipt(caller) {
            true => self.put_receipt(&name(caller), attempt, &encoded, ctx),
            false => self.put_receipt(OVERFLOW, 0, &[], ctx),
        }
        result
    }

    /// Looks up the stored result of a blocking pop whose reply was lost. If the pop has not run, stores a marker that keeps it
    /// from running later.
    pub(super) fn recall(&self, caller: Caller, attempt: u64, ctx: &mut Context) -> BlockingReply {
        match self.receipt_of(caller) {
            Some(receipt) if receipt.attempt == attempt => {
                codec::decode::<Reply>(receipt.reply).map_or(BlockingReply::Forgotten, BlockingReply::from)
            }
            Some(receipt) if receipt.attempt > attempt => BlockingReply::Forgotten,
            _ if self.keyspace.receipt(OVERFLOW).is_some() || !self.has_room_for_receipt(caller) => {
                BlockingReply::Forgotten
            }
            _ => {
                self.put_receipt(&name(caller), attempt, &codec::encode(&Reply::from(BlockingReply::NotApplied)), ctx);
                BlockingReply::NotApplied
            }
        }
    }

    fn has_room_for_receipt(&self, caller: Caller) -> bool {
        self.keyspace.receipt_count() < MAX_RECEIPTS || self.receipt_of(caller).is_some()
    }

    fn put_receipt(&self, name: &[u8], attempt: u64, reply: &[u8], ctx: &mut Context) {
        let value = [&self.sequence.0.to_be_bytes(), &attempt.to_be_bytes(), reply].concat();
        ctx.shared.change_log().put_receipt(name, &value);
    }
}
