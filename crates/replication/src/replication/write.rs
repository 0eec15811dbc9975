//! The write path: admits a write, gives it a sequence number, forwards and acknowledges it, and
//! advances the commit point (`clean`).

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::ReplicatedCommand;
use keyval_messages::changes::put_change;
use keyval_messages::writes::{Target, WriteRef};
use keyval_types::{Instant, RangeId, Sequence, Stamp};

use super::Replication;
use crate::archive::Archiving;
use crate::context::{Context, Environment};
use crate::dataset::Dataset;
use crate::log::WriteSummary;

/// Admitting a command.
impl Replication {
    /// Whether this replica may reply as the head now (guard G11). It must not have given up the range in a handover, earlier
    /// heads' leases must have expired, and it must hold a lease from every other member. Call this after reading the value.
    #[inline]
    pub fn may_reply(&mut self, ctx: &impl Context) -> bool {
        self.authority.may_reply(&self.membership, ctx)
    }

    /// Whether this replica may reply as the head at `now`. Bypasses the cached lease expiry.
    pub fn may_reply_at(&self, now: Instant, env: &Environment) -> bool {
        self.authority.may_reply_at(now, &self.membership, env)
    }

    /// Whether a new head may execute commands while it waits for the old head's leases to expire, although it cannot reply yet.
    pub fn may_execute_early(&self, ctx: &impl Context) -> bool {
        self.authority.may_execute_early(&self.membership, ctx.instant())
    }

    /// Whether this replica, which is not the head, may serve reads now.
    #[inline]
    pub fn serves_replica_reads(&mut self, ctx: &impl Context) -> bool {
        self.authority.serves_replica_reads(&self.membership, &self.log, ctx)
    }

    /// Like [`Replication::serves_replica_reads`], at `now` and without the cached lease expiry.
    pub fn serves_replica_reads_at(&self, now: Instant, env: &Environment) -> bool {
        self.authority.serves_replica_reads_at(now, &self.membership, &self.log, env)
    }

    /// Whether this replica may execute client commands now.
    pub fn may_execute(&mut self, ctx: &impl Context) -> bool {
        self.may_reply(ctx) || self.may_execute_early(ctx)
    }

    /// Whether all client writes have to wait. Expiry continues while writes are paused.
    #[inline]
    pub fn writes_wait(&mut self, ctx: &impl Context) -> bool {
        ctx.env().mesh.paused().is_some()
            || !self.membership.has_min_replicas(&ctx.env().mesh)
            || !self.accepts_writes(ctx)
    }

    /// Whether this head may assign a sequence number to a new write now.
    #[inline]
    pub fn accepts_writes(&mut self, ctx: &impl Context) -> bool {
        // A head that is handing its range over accepts no writes until a later epoch, however long that takes (guard G20 in
        // docs/internals/protocol.md).
        (!self.authority.is_parked() || planted::is(Bug::ParkedNumbers))
            && (self.may_reply(ctx) || self.may_execute_early(ctx))
            && self.log.backlog().is_less_after(self.clean(), ctx.env().limits.dirty_bytes)
            && !self.has_backpressure(ctx)
            && ctx.instant() >= self.followers.held_until()
    }

    /// Whether writes must wait for a joining replica or an archive that is not keeping up.
    #[inline]
    fn has_backpressure(&self, ctx: &impl Context) -> bool {
        let limits = &ctx.env().limits;
        self.downstream.is_transfer_behind(limits) || ctx.resources().archive.is_full(limits)
    }
}

/// Appending and forwarding a write.
impl Replication {
    /// Makes a write that this head has just applied the log's next one. [`Replication::accepts_writes`] must have allowed it.
    /// After an entry that is continued, the caller must append the rest of the write before anything else happens.
    #[inline]
    pub fn append(&mut self, target: Target, write: WriteRef<'_>, ctx: &mut impl Context) {
        assert!(self.is_head() && !self.authority.is_parked(), "{self}: may not accept writes");
        self.record(Stamp { epoch: self.epoch(), sequence: self.log.next_sequence() }, target, write, ctx);
    }

    /// Like [`Replication::append`], for the encoded records of a clone. A serving replica gets the command instead.
    pub fn append_clone(&mut self, range: RangeId, records: &[u8], command: ReplicatedCommand, ctx: &mut impl Context) {
        self.append(Target::whole(range), WriteRef::Packed(records), ctx);
        self.log.attach_command(command);
    }

    /// Every write passes through here on every replica, and from here to the archive, the dirty keys and the backlog.
    #[inline]
    pub(super) fn record(&mut self, stamp: Stamp, target: Target, write: WriteRef<'_>, ctx: &mut impl Context) {
        let previous = self.applied();
        assert!(
            stamp.sequence == previous.sequence.next() && stamp.epoch >= previous.epoch,
            "{self}: {stamp} does not follow"
        );
        let is_unreplicated = self.is_unreplicated(ctx);
        let summary = match is_unreplicated {
            true => WriteSummary::default(),
            false => self.log.note_changes(stamp.sequence, write, self.serves()),
        };
        // The archive, the ring and the backlog all store the encoding, so the usual write is encoded only once.
        let mut encoded = std::mem::take(&mut ctx.resources_mut().encoded_change);
        let write = match write {
            WriteRef::One(change) if !is_unreplicated && !write.is_out_of_line() => {
                encoded.clear();
                put_change(&mut encoded, change);
                WriteRef::Packed(&encoded)
            }
            _ => write,
        };
        self.archive_write(stamp, target, write, summary, ctx);
        if self.log.stamp_ranges(previous, stamp, target) {
            self.schedule_flush(ctx);
        }
        if is_unreplicated {
            self.log.append_unreplicated(stamp, target);
        } else {
            self.log.append(stamp, target, write, summary.changes);
        }
        ctx.resources_mut().encoded_change = encoded;
    }

    /// Whether a write needs no record beyond the keyspace: no other node has or had a copy, no follower reads, all earlier writes are committed, and
    /// there is no archive. Former replicas matter because one may return with an older copy from its own archive.
    #[inline]
    pub fn is_unreplicated(&self, ctx: &impl Context) -> bool {
        self.membership.is_only_holder()
            && !self.followers.is_active()
            && self.is_clean()
            && ctx.env().limits.archiving == Archiving::Off
            && !self.authority.is_clean_frozen(ctx.instant())
    }

    /// Sends the successor the writes that it has not been sent yet. A busy head lets small ones collect first.
    #[inline]
    pub fn forward_in_batches(&mut self, dataset: &impl Dataset, ctx: &mut impl Context) {
        let (downstream, mut source) = self.as_source();
        downstream.forward_in_batches(&mut source, dataset, ctx);
    }

    /// Sends as many messages of a full copy as flow control and the bandwidth limit allow.
    #[inline]
    pub fn send_parts(&mut self, dataset: &impl Dataset, ctx: &mut impl Context) {
        if self.downstream.has_transfer() {
            let (downstream, mut source) = self.as_source();
            downstream.send_parts(&mut source, dataset, ctx);
        }
    }
}

/// Acknowledging and committing a write.
impl Replication {
    /// Makes the last write clean at once. [`Replication::is_unreplicated`] must have held before it, under valid leases.
    #[inline]
    pub fn finish_unreplicated(&mut self) {
        self.log.commit_unreplicated();
    }

    /// Advances the commit point, which nothing else does (guard G10). In particular, becoming the head commits no write.
    pub fn advance_clean(&mut self, ctx: &mut impl Context) {
        if !self.serves() || self.is_clean() || self.authority.is_clean_frozen(ctx.instant()) {
            return;
        }
        // The last serving replica commits the writes that it has applied only once it may acknowledge them, to its predecessor or
        // a client.
        if !self.downstream.waits_for_successor() && !self.may_acknowledge(ctx) {
            return;
        }
        let clean = self.acked_downstream(ctx.env());
        if clean > self.clean() {
            self.log.commit(clean);
            // Until now a replica could return the values from before these writes (guard T16).
            if ctx.env().replica_reads.may_be_served(ctx.instant()) {
                self.authority.note_stale_reads(ctx.instant());
            }
        }
    }

    /// The last write that this replica and all after it are known to have, from their acknowledgements in this epoch.
    #[inline]
    pub(super) fn acked_downstream(&self, env: &Environment) -> Sequence {
        let behind = self.downstream.awaited_ack().unwrap_or(self.applied().sequence);
        behind.min(self.ack_limit(env))
    }

    pub(super) fn may_acknowledge(&mut self, ctx: &impl Context) -> bool {
        match self.upstream.predecessor() {
            Some(_) => self.upstream.is_synced() && !self.has_backpressure(ctx),
            None => self.may_reply(ctx),
        }
    }

    /// Acknowledges to the predecessor what this replica and all after it have, if that has advanced or was requested.
    pub(super) fn acknowledge(&mut self, ctx: &mut impl Context) {
        if !self.upstream.is_synced() || self.has_backpressure(ctx) {
            return;
        }
        let sequence = self.acked_downstream(ctx.env());
        let durable = self.synced(ctx.env()).min(sequence);
        self.upstream.acknowledge(&self.membership, &self.log, (sequence, durable), ctx);
    }

    /// Whether this head waits for a write to reach all replicas.
    #[inline]
    pub fn is_replicating(&self, sequence: Sequence) -> bool {
        self.is_head() && self.clean() < sequence
    }

    /// Whether this head may lack only leases to advance its commit point, or to seal. No acknowledgement would trigger that, and the writes stay in the
    /// backlog until then.
    #[inline]
    pub fn commit_waits_for_leases(&self) -> bool {
        !self.is_clean() && self.is_head() && !self.downstream.waits_for_successor() || self.authority.owes_seal()
    }
}
