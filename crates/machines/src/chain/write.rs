//! Numbering, forwarding, and what is clean.

use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::chain::{ChainMessage, Change, ChangeRef, Write};
use keyval_messages::writes::WriteRef;
use keyval_types::{Sequence, Stamp};

use crate::chain::{Archiving, Context, Limits, RangeReplica};

/// Bytes of recent writes that stay where nobody will ask for any: with none, each write would need memory anew.
const FOR_NOBODY: usize = 2 << 10;

/// Bytes of recent writes that stay however small the copy is: so few are sent sooner than a streaming is begun and ended.
const FOR_ANY_COPY: usize = 16 << 10;

/// One in so many recent writes goes when they are too many.
const AT_A_TIME: usize = 8;

impl RangeReplica {
    /// Whether this node can do anything for clients now.
    pub(super) fn carries_out(&mut self, ctx: &Context) -> bool {
        self.answers(ctx) || self.works_ahead(ctx)
    }

    /// Whether clients' writes have to wait, whatever they write. Expiry goes on while they are paused.
    #[inline]
    pub(super) fn writes_wait(&mut self, ctx: &Context) -> bool {
        ctx.around.paused.is_some() || !self.has_copies(ctx) || !self.numbers(ctx)
    }

    /// Whether as many members serve as the mesh wants before it says yes to a write.
    pub(super) fn has_copies(&self, ctx: &Context) -> bool {
        self.serving >= ctx.around.min_copies
    }

    /// Whether this head numbers writes now.
    #[inline]
    pub(super) fn numbers(&mut self, ctx: &Context) -> bool {
        // G20: parked, it numbers nothing until a later epoch, whatever the time.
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
        assert!(self.heads() && self.parking.numbers(), "{}: numbers no writes: {}", self.range, self.words());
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
            // A joiner learns what is clean when it has become Serving; until then all is dirty.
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

    /// A write was applied alone: nobody can ask for it, and it is not dirty for longer than this.
    fn forget_alone(&mut self) {
        self.backlog.begin_after(self.applied);
        self.dirty.note_all(self.applied.sequence);
    }

    /// Makes changes to the keyspace alone.
    pub(super) fn change(&mut self, write: WriteRef<'_>, ctx: &mut Context) {
        for change in write.changes() {
            match change {
                ChangeRef::Clear => self.empty_keyspace(ctx),
                _ => self.keyspace.apply(change),
            }
        }
    }

    /// To the successor that is in step: what it has not been sent yet.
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
                // Where clients write as fast as turns come, that would go on for ever: what is left after a whole copy goes at
                // once, or a streaming begins, for which they wait now and then.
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
                // Little is missing only once it has all that is there now.
                successor.bind_at = applied;
            }
            self.send(to, ChainMessage::Forward { previous, writes: run.writes }, ctx);
            if in_turns.is_some() {
                self.pay(run.bytes, ctx);
            }
        }
    }

    /// Raises clean, by these rules alone (G10). Becoming head makes nothing clean.
    pub(super) fn advance(&mut self, ctx: &mut Context) {
        if !self.serves() || self.clean == self.applied.sequence || self.is_held_back(ctx) {
            return;
        }
        // The last Serving member: all it has is clean when it says so, upstream or to a client.
        if !self.waits_for_successor() && !self.may_say_so(ctx) {
            return;
        }
        let clean = self.held_behind(&ctx.around.limits);
        if clean > self.clean {
            self.dirty.settle(clean);
            self.clean = clean;
        }
    }

    /// Whether what is clean depends on the member behind: it serves, or (G15) is the joiner this one is bound to.
    pub(super) fn waits_for_successor(&self) -> bool {
        let bound = self.gate.is_some() && !planted::is(Bug::GateUnbound);
        self.successor.as_ref().is_some_and(|successor| successor.serves || bound) && !planted::is(Bug::EarlyAck)
    }

    /// What all from here to the end of the chain have, as far as they have said so in this epoch.
    fn held_behind(&self, limits: &Limits) -> Sequence {
        let behind = match &self.successor {
            Some(successor) if self.waits_for_successor() => successor.acked,
            _ => self.applied.sequence,
        };
        behind.min(self.stable(limits))
    }

    /// Whether writes have to wait: for a joiner that does not take them in as fast as they come, or for the archive.
    fn holds_off(&self, ctx: &Context) -> bool {
        self.is_pressed(&ctx.around.limits) || ctx.around.keeping.is_full(&ctx.around.limits)
    }

    fn may_say_so(&mut self, ctx: &Context) -> bool {
        match &self.predecessor {
            Some(predecessor) => predecessor.in_step && !self.holds_off(ctx),
            None => self.answers(ctx),
        }
    }

    /// Tells the predecessor what all from here on have, when that is news or was asked for.
    pub(super) fn acknowledge(&mut self, ctx: &mut Context) {
        let (sequence, pressed) = (self.held_behind(&ctx.around.limits), self.holds_off(ctx));
        let kept = self.kept(&ctx.around.limits).min(sequence);
        let Some(predecessor) = &mut self.predecessor else { return };
        // G7: nobody acknowledges before stamps were compared in this epoch.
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

    /// From the successor: it and all behind it have this.
    pub(super) fn on_ack(&mut self, sequence: Sequence, unkept: u64, ctx: &mut Context) {
        let Some(successor) = &mut self.successor else { return };
        // Nobody behind has what this member has not: such a word is not heard.
        if sequence > self.applied.sequence {
            return;
        }
        // While it is being streamed it has nothing: this is of the copy that it drops when the first part comes.
        if successor.stream.is_some() && !planted::is(Bug::DroppedCopyCounts) {
            return;
        }
        if !successor.in_step {
            // It acknowledges in this epoch, so it found that it has what it was asked about (G7), and nothing behind that.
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

    /// Lets go of what nobody can ask for any more.
    pub(super) fn trim(&mut self, ctx: &mut Context) {
        self.forget_follower(ctx);
        let limits = &ctx.around.limits;
        // Nobody asks a joiner for anything, and it does not know what is clean.
        let mut clean = if self.serves() { self.clean } else { self.applied.sequence };
        // G26: what is clean may be known a lease late, and writes go on. All behind have more than that, so nobody will ask for it. Which keys
        // it was about is forgotten as well: all are dirty then.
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
        // Some more go than have to: the oldest lie far away, and each write would wait for one of them.
        let (bytes, writes) = (bytes - bytes / AT_A_TIME, writes - writes / AT_A_TIME);
        let floor = self.streaming_floor().map_or(clean, |sent| sent.min(clean));
        let in_step = self.successor.as_ref().filter(|successor| successor.in_step);
        let floor = in_step.map_or(floor, |successor| floor.min(successor.sent.sequence));
        // Who copies the range from outside would begin anew after each large value.
        let last = usize::from(self.followed_until.is_some());
        let untold = self.untold_after().filter(|after| *after < floor);
        self.backlog.trim(untold.unwrap_or(floor), bytes, writes, last);
        if untold == Some(self.backlog.base().sequence) {
            self.copy_untold();
            self.backlog.trim(floor, bytes, writes, last);
        }
    }

    /// Bytes of recent writes beyond which none is of use to anybody, if it is clean.
    fn worth_keeping(&self, ctx: &Context) -> usize {
        // A backup that has its cut cannot begin anew without losing it. A joiner may name the last write of its copy long after it was given
        // that: another copy would end the same way.
        if self.followed_until.is_some() || self.successor.as_ref().is_some_and(|successor| !successor.serves) {
            return usize::MAX;
        }
        // The one copy of a range goes on without its holder only where another can read its archive.
        let nobody_returns = self.sole && ctx.around.factor == 1 && !ctx.around.limits.shared;
        // Who has missed more than the copy is, is sooner given that.
        if nobody_returns { FOR_NOBODY } else { self.copy_bytes().max(FOR_ANY_COPY) }
    }
}
