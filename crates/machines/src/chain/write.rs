//! The write path: assigns sequence numbers, forwards writes, acknowledges them, and advances the commit point (`clean`).

use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::{ChainMessage, Change, ChangeRef, Write};
use keyval_messages::writes::WriteRef;
use keyval_types::{Sequence, Stamp};

use crate::chain::{Archiving, Context, Limits, RangeReplica};

/// The backlog size in bytes when no replica can ask for old writes. Without any backlog, each write would allocate.
const FOR_NOBODY: usize = 2 << 10;

/// The smallest backlog in bytes, however small the range is. Resending this much is faster than starting and finishing a full copy.
const FOR_ANY_COPY: usize = 16 << 10;

/// A backlog that exceeds its limit is trimmed to the limit minus the limit divided by this.
const AT_A_TIME: usize = 8;

impl RangeReplica {
    /// Whether this replica may execute client commands now.
    pub(super) fn carries_out(&mut self, ctx: &Context) -> bool {
        self.answers(ctx) || self.works_ahead(ctx)
    }

    /// Whether all client writes have to wait. Expiry continues while writes are paused.
    #[inline]
    pub(super) fn writes_wait(&mut self, ctx: &Context) -> bool {
        ctx.around.paused.is_some() || !self.has_copies(ctx) || !self.numbers(ctx)
    }

    /// Whether enough replicas are serving for a write to be accepted.
    pub(super) fn has_copies(&self, ctx: &Context) -> bool {
        self.serving >= ctx.around.min_copies
    }

    /// Whether this head may assign a sequence number to a new write now.
    #[inline]
    pub(super) fn numbers(&mut self, ctx: &Context) -> bool {
        // G20: a parked head accepts no writes until a later epoch, however long that takes.
        (self.parking.numbers() || planted::is(Bug::ParkedNumbers))
            && (self.answers(ctx) || self.works_ahead(ctx))
            && self.backlog.is_less_after(self.clean, ctx.around.limits.dirty_bytes)
            && !self.holds_off(ctx)
    }

    /// Commits changes that the head makes by itself, such as expiries and evictions.
    pub(super) fn number(&mut self, changes: Vec<Change>, ctx: &mut Context) {
        let requester = ctx.around.listening.requester.take();
        self.record(self.next_stamp(), WriteRef::Apart(&Write { changes, recipe: None }), ctx);
        ctx.around.listening.requester = requester;
        self.advance(ctx);
    }

    /// The stamp of this head's next write.
    #[inline]
    pub(super) fn next_stamp(&self) -> Stamp {
        assert!(self.heads() && self.parking.numbers(), "{}: may not accept writes: {}", self.range, self.words());
        Stamp { epoch: self.epoch, sequence: self.applied.sequence.next() }
    }

    /// Applies a write that follows the last one applied.
    pub(super) fn record(&mut self, stamp: Stamp, write: WriteRef<'_>, ctx: &mut Context) {
        self.record_by(stamp, write, ctx, Self::change);
    }

    /// The commit hook. Every write passes through here on every replica, and from here to the memory accounting, the archive, the
    /// watched and tracked keys, the waiters, the dirty keys and the backlog. `change` applies the write to the keyspace.
    #[inline]
    pub(super) fn record_by<'a>(
        &mut self,
        stamp: Stamp,
        write: WriteRef<'a>,
        ctx: &mut Context,
        change: impl FnOnce(&mut Self, WriteRef<'a>, &mut Context),
    ) {
        let follows = stamp.sequence == self.applied.sequence.next() && stamp.epoch >= self.applied.epoch;
        assert!(follows, "{}: {stamp} does not follow: {}", self.range, self.words());
        let alone = self.is_alone(ctx);
        self.keyspace.tick(ctx.instant().seconds());
        change(self, write, ctx);
        self.weigh(ctx.around);
        self.keep_write(write, ctx);
        if !ctx.around.watches.is_empty() && self.heads() {
            ctx.around.watches.note_write(self.range, write);
        }
        if let Some(waiters) = &mut self.waiters {
            waiters.note_write(write);
        }
        self.applied = stamp;
        if ctx.around.listening.has_trackers() && self.heads() {
            self.hold_invalidation(write, ctx.around.listening.requester);
        }
        if alone {
            return self.forget_alone();
        }
        if self.serves() {
            self.dirty.note(stamp.sequence, write);
        } else {
            // A joiner learns the commit point only once it serves. Until then all keys count as dirty.
            self.dirty.clear();
            self.dirty.note_all(stamp.sequence);
        }
        self.backlog.push(stamp, write);
    }

    /// Whether a write needs no record beyond the keyspace: no other node has or had a copy, everything is clean, and there is no
    /// archive. A former replica may return with an older copy from its own archive.
    #[inline]
    pub(super) fn is_alone(&self, ctx: &Context) -> bool {
        self.sole
            && self.clean == self.applied.sequence
            && ctx.around.limits.archiving == Archiving::Off
            && !self.is_held_back(ctx)
    }

    /// Finishes a write that has no other replica to reach. It needs no backlog entry, and is clean right after this.
    fn forget_alone(&mut self) {
        self.backlog.begin_after(self.applied);
        self.dirty.note_all(self.applied.sequence);
    }

    /// Applies a write's changes to the keyspace, and to nothing else.
    pub(super) fn change(&mut self, write: WriteRef<'_>, ctx: &mut Context) {
        for change in write.changes() {
            match change {
                ChangeRef::Clear => self.empty_keyspace(ctx),
                _ => self.keyspace.apply(change),
            }
        }
    }

    /// Sends the successor the writes that it has not been sent yet, once its position is known.
    pub(super) fn forward(&mut self, ctx: &mut Context) {
        while let Some(successor) = self.successor.as_ref().filter(|successor| successor.in_step) {
            if successor.sent >= self.applied {
                return;
            }
            let in_turns = successor.in_turns.filter(|_| self.gate.is_none());
            let behind = in_turns.map_or(0, |_| self.backlog.bytes_after(successor.sent.sequence));
            let in_turns = in_turns.filter(|_| behind > ctx.around.limits.chunk_bytes);
            if let Some(gone) = in_turns {
                let limits = &ctx.around.limits;
                // A throttled catch-up never ends if clients write as fast as the budget allows. So after a full copy's worth of bytes, the
                // rest is sent unthrottled. If too much is left, a full copy starts instead, which can slow clients down.
                let most = self.copy_bytes().max(limits.dirty_bytes).min(limits.streaming_bytes);
                if behind > most || gone > most && behind > limits.dirty_bytes {
                    self.restart_stream(ctx);
                    return self.stream(ctx);
                }
                if gone <= most && !self.has_turn(ctx) {
                    return;
                }
            }
            let applied = self.applied.sequence;
            let Some(successor) = &mut self.successor else { return };
            let limit = if sites::fires(Site::OneAtATime) { 1 } else { ctx.around.limits.chunk_bytes };
            let run = if successor.serves {
                self.backlog.recipes_after(successor.sent, successor.values_until, limit, &mut ctx.around.sent)
            } else {
                self.backlog.batch_after(successor.sent, limit, &mut ctx.around.sent)
            };
            ctx.around.transfers.recipes_sent += run.writes.recipes() as u64;
            assert!(!run.writes.is_empty(), "{}: what was applied after {} is not kept", self.range, successor.sent);
            let previous = std::mem::replace(&mut successor.sent, run.last);
            let to = successor.node;
            successor.in_turns = in_turns.map(|gone| gone + run.bytes);
            if in_turns.is_some() {
                // The joiner is nearly caught up only once it has every write applied so far.
                successor.bind_at = applied;
            }
            self.send(to, ChainMessage::Forward { previous, writes: run.writes }, ctx);
            if in_turns.is_some() {
                self.pay(run.bytes, ctx);
            }
        }
    }

    /// Advances the commit point, which nothing else does (G10). In particular, becoming the head makes no write clean.
    pub(super) fn advance(&mut self, ctx: &mut Context) {
        if !self.serves() || self.clean == self.applied.sequence || self.is_held_back(ctx) {
            return;
        }
        // At the last serving replica, applied writes become clean once it may acknowledge them, to its predecessor or to a client.
        if !self.waits_for_successor() && !self.may_say_so(ctx) {
            return;
        }
        let clean = self.held_behind(&ctx.around.limits);
        if clean > self.clean {
            self.dirty.settle(clean);
            self.clean = clean;
        }
    }

    /// Whether the commit point depends on the successor: that replica is serving, or is a joiner behind the catch-up gate (G15).
    pub(super) fn waits_for_successor(&self) -> bool {
        let bound = self.gate.is_some() && !planted::is(Bug::GateUnbound);
        self.successor.as_ref().is_some_and(|successor| successor.serves || bound) && !planted::is(Bug::EarlyAck)
    }

    /// The last write that this replica and all after it are known to have, from their acknowledgements in this epoch.
    fn held_behind(&self, limits: &Limits) -> Sequence {
        let behind = match &self.successor {
            Some(successor) if self.waits_for_successor() => successor.acked,
            _ => self.applied.sequence,
        };
        behind.min(self.stable(limits))
    }

    /// Whether writes must wait for a joiner or an archive that is not keeping up.
    fn holds_off(&self, ctx: &Context) -> bool {
        self.is_pressed(&ctx.around.limits) || ctx.around.keeping.is_full(&ctx.around.limits)
    }

    fn may_say_so(&mut self, ctx: &Context) -> bool {
        match &self.predecessor {
            Some(predecessor) => predecessor.in_step && !self.holds_off(ctx),
            None => self.answers(ctx),
        }
    }

    /// Acknowledges to the predecessor what this replica and all after it have, if that has advanced or was requested.
    pub(super) fn acknowledge(&mut self, ctx: &mut Context) {
        let (sequence, pressed) = (self.held_behind(&ctx.around.limits), self.holds_off(ctx));
        let kept = self.kept(&ctx.around.limits).min(sequence);
        let Some(predecessor) = &mut self.predecessor else { return };
        // G7: a replica acknowledges nothing until stamps have been compared in this epoch.
        let is_news = sequence > predecessor.acknowledged || kept > predecessor.kept;
        if !predecessor.in_step || pressed || !is_news && !predecessor.asks {
            return;
        }
        predecessor.asks = false;
        predecessor.acknowledged = predecessor.acknowledged.max(sequence);
        predecessor.kept = predecessor.kept.max(kept);
        let (to, sequence, unkept) =
            (predecessor.node, predecessor.acknowledged, predecessor.acknowledged.0 - predecessor.kept.0);
        assert!(sequence <= self.applied.sequence, "{}: acknowledges {sequence}: {}", self.range, self.words());
        self.send(to, ChainMessage::Ack { sequence, unkept }, ctx);
    }

    /// Handles an acknowledgement: the successor and all replicas after it have the writes up to `sequence`.
    pub(super) fn on_ack(&mut self, sequence: Sequence, unkept: u64, ctx: &mut Context) {
        let Some(successor) = &mut self.successor else { return };
        // A successor cannot have a write that this replica lacks, so such an acknowledgement is ignored.
        if sequence > self.applied.sequence {
            return;
        }
        // During a full copy, an acknowledgement refers to the old copy, which the joiner drops when the first part arrives.
        if successor.stream.is_some() && !planted::is(Bug::DroppedCopyCounts) {
            return;
        }
        if !successor.in_step {
            // An acknowledgement in this epoch confirms that the successor's last write is exactly the probed stamp (G7).
            let Some(asked) = successor.asked.take() else { return };
            if !self.backlog.knows(asked) {
                return self.ask_successor(ctx);
            }
            successor.in_step = true;
            successor.sent = asked;
            successor.bind_at = self.applied.sequence;
        }
        successor.acks = true;
        successor.acked = successor.acked.max(sequence);
        successor.kept = successor.kept.max(Sequence(sequence.0.saturating_sub(unkept)));
    }

    /// Drops old writes from the backlog, as far as it exceeds its limits and no replica still needs them.
    pub(super) fn trim(&mut self, ctx: &mut Context) {
        self.forget_follower(ctx);
        let limits = &ctx.around.limits;
        // No replica asks a joiner for writes, and a joiner does not know the commit point.
        let mut clean = if self.serves() { self.clean } else { self.applied.sequence };
        // G26: the commit point may be frozen for a lease while writes continue. Writes that all later replicas have are never requested,
        // so they can be dropped. The record of their keys is dropped too, so all keys count as dirty.
        let (bytes, writes) = ctx.around.backlog_limits(self.range);
        let most = bytes.saturating_add(limits.dirty_bytes);
        if !self.heads() && self.is_held_back(ctx) && self.backlog.bytes() > most && self.held_behind(limits) > clean {
            clean = self.held_behind(limits);
            self.dirty.clear();
            self.dirty.note_all(self.applied.sequence);
        }
        let bytes = bytes.min(self.worth_keeping(ctx));
        if self.backlog.is_within(bytes, writes) {
            return;
        }
        // Trim in batches: the oldest writes are not in the CPU cache, so trimming one per write would cost a cache miss each time.
        let (bytes, writes) = (bytes - bytes / AT_A_TIME, writes - writes / AT_A_TIME);
        let floor = self.streaming_floor().map_or(clean, |sent| sent.min(clean));
        let in_step = self.successor.as_ref().filter(|successor| successor.in_step);
        let floor = in_step.map_or(floor, |successor| floor.min(successor.sent.sequence));
        // The last write is kept for a backup, which would otherwise have to restart after each large value.
        let last = usize::from(self.followed_until.is_some());
        let untold = self.untold_after().filter(|after| *after < floor);
        self.backlog.trim(untold.unwrap_or(floor), bytes, writes, last);
        if untold == Some(self.backlog.base().sequence) {
            self.copy_untold();
            self.backlog.trim(floor, bytes, writes, last);
        }
    }

    /// The backlog size beyond which clean writes are of no use to any replica.
    fn worth_keeping(&self, ctx: &Context) -> usize {
        // A backup that has fixed its snapshot point cannot restart without losing it. A joiner may report its copy's last write long
        // after receiving it, and another full copy would end the same way.
        if self.followed_until.is_some() || self.successor.as_ref().is_some_and(|successor| !successor.serves) {
            return usize::MAX;
        }
        // A range with one replica can move on without this node only if another node can read its archive.
        let nobody_returns = self.sole && ctx.around.factor == 1 && !ctx.around.limits.shared;
        // A replica that has missed more than the size of the range is faster to catch up with a full copy.
        if nobody_returns { FOR_NOBODY } else { self.copy_bytes().max(FOR_ANY_COPY) }
    }
}
