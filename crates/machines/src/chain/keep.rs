//! What the archive is told of the copies that a store holds: every change, in order, gathered for a moment.
//!
//! The archive mirrors each copy: a record has all that changed since the one before it, and what the copy is now. So what comes
//! back from it after a restart is the copy of a member that was away, and is treated as one: it is compared with its chain,
//! receives what it missed, and is read only once it serves.
//!
//! `Behind`, nobody waits for the archive unless it falls back by more than [`Limits::unarchived_bytes`]; then writes wait for it
//! rather than be left out. `Through`, a member acknowledges nothing that its archive does not have: a write is answered when it
//! is stable at all who serve. In either mode a joiner is made to serve only when its archive has what it was given: that was
//! acknowledged long ago, and it may soon be the only one that has it. Clients do not wait for that.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::chain::{Context, Limits, RangeReplica};
use keyval_engine::keyspace::Keyspace;
use keyval_faults::planted::{self, Bug};
use keyval_messages::archive::{Archived, Record};
use keyval_messages::chain::ChangeRef;
use keyval_messages::changes::Changes;
use keyval_messages::ownership::Chain;
use keyval_messages::ownership::{Holder, Standing};
use keyval_messages::pool::Pool;
use keyval_messages::writes::WriteRef;
use keyval_types::{Epoch, Instant, RangeId, Sequence, Stamp, near};

/// So much is handed over before its time has come, so that no record is very large.
const GATHERED: usize = 2 << 20;

/// A copy is summed up when the archive was told so many times of what it holds, and of a chunk at least...
const TOLD_AGAIN: usize = 3;

/// ...if it holds no more than this: larger ones would hold up their store.
const SUMMED: usize = 256 << 10;

/// What a change costs beside its key and value, about.
const CHANGE_BYTES: usize = 32;

/// Whether the archive is told, and who waits for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Archiving {
    /// There is no archive.
    #[default]
    Off,
    /// After changes were gathered for this time; nobody waits.
    Behind(Duration),
    /// At once; whoever writes waits until it is stable.
    Through,
}

impl Archiving {
    /// Behind, and stable within this window: its last third is for the disk.
    pub fn within(window: Duration) -> Self {
        Self::Behind(window / 3 * 2)
    }

    /// How soon after its answer a write is stable, if it ever is.
    pub fn window(self) -> Option<Duration> {
        match self {
            Self::Off => None,
            Self::Behind(gathered) => Some(gathered / 2 * 3),
            Self::Through => Some(Duration::ZERO),
        }
    }
}

/// What a store has to tell its archive, and what is on its way there.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keeping {
    /// Ranges that changed since they were last told of.
    changed: Vec<RangeId>,
    /// Ranges of which nothing is held any more.
    gone: Vec<RangeId>,
    gathered: usize,
    due: Option<Instant>,
    under_way: VecDeque<Told>,
    /// Bytes under way.
    waiting: usize,
    /// The number of key changes so far, and how many of them are durable.
    changes: u64,
    archived_changes: u64,
    last: u64,
    /// How many copies there have been in this store.
    copies: u64,
}

/// Records that were handed over together.
#[derive(Clone, Debug)]
struct Told {
    number: u64,
    bytes: usize,
    /// The number of key changes up to and including these records.
    changes: u64,
    copies: Vec<(RangeId, Place)>,
}

/// How far a copy was when it was told of.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    copy: u64,
    sequence: Sequence,
}

/// What the archive has not been told of one copy.
#[derive(Clone, Debug, Default)]
pub(super) struct Tape {
    changes: Changes,
    /// The writes behind this one follow those changes. They are read from the backlog, which has them anyway: to note each here as well
    /// would be one more place in memory to wait for.
    untold_after: Option<Sequence>,
    /// Bytes of all that was told since the copy last began, these included.
    told: usize,
    is_noted: bool,
    /// Which copy this is: what is said of one tells nothing of the next.
    copy: u64,
    /// Up to here the archive has this copy.
    stable: Sequence,
    /// Whether the archive has had all of it at some time.
    was_level: bool,
}

impl Keeping {
    /// Whether the archive is so far behind that writes have to wait for it.
    pub fn is_full(&self, limits: &Limits) -> bool {
        self.bytes() > limits.unarchived_bytes
    }

    /// How much the archive does not have yet.
    pub fn bytes(&self) -> usize {
        self.gathered + self.waiting
    }

    /// How many key changes the archive does not have yet.
    pub fn changes(&self) -> u64 {
        self.changes - self.archived_changes
    }

    /// How many key changes the archive has synced.
    pub fn archived_changes(&self) -> u64 {
        self.archived_changes
    }

    /// How many bytes have not been handed over.
    pub fn gathered(&self) -> usize {
        self.gathered
    }

    /// When there is something to be handed over.
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// A range is not held any more.
    pub fn forget(&mut self, range: RangeId, now: Instant, limits: &Limits) {
        self.gone.push(range);
        self.wind(now, limits);
    }

    fn wind(&mut self, now: Instant, limits: &Limits) {
        let Archiving::Behind(window) = limits.archiving else { return self.due = Some(now) };
        if planted::is(Bug::WindowSlides) {
            self.due = None;
        }
        self.due.get_or_insert(now + window);
    }

    /// What there is to be handed over is due.
    pub fn hurry(&mut self, now: Instant) {
        self.due = self.due.map(|_| now);
    }

    /// What is to be handed over now, if anything is: ranges that are gone, and ranges that changed.
    pub fn take(&mut self, now: Instant) -> Option<(Vec<RangeId>, Vec<RangeId>)> {
        if self.gathered < GATHERED && self.due.is_none_or(|due| now < due) {
            return None;
        }
        self.due = None;
        // So all who deal with them go through their memory in its order.
        self.changed.sort_unstable();
        Some((std::mem::take(&mut self.gone), std::mem::take(&mut self.changed)))
    }

    /// Notes what is handed over, and gives it a number. `summed`: bytes of it that were not gathered.
    pub fn hand_over(&mut self, copies: Vec<(RangeId, Place)>, summed: usize) -> u64 {
        self.last += 1;
        let bytes = std::mem::take(&mut self.gathered) + summed;
        self.waiting += bytes;
        self.under_way.push_back(Told { number: self.last, bytes, changes: self.changes, copies });
        self.last
    }

    /// All up to this number is stable. Says which copies that concerns.
    pub fn settle(&mut self, number: u64) -> Vec<(RangeId, Place)> {
        let mut copies = Vec::new();
        while let Some(told) = self.under_way.pop_front_if(|told| told.number <= number) {
            self.waiting -= told.bytes;
            self.archived_changes = told.changes;
            copies.extend(told.copies);
        }
        copies
    }
}

impl RangeReplica {
    /// A copy that the archive had when this life began. It is unread until the chain wants it.
    pub fn recalled(range: RangeId, archived: Archived, keyspace: Keyspace) -> Self {
        let mut replica = Self::new(range);
        // The epoch in which it was kept is adopted again, for this life is no member of it.
        let (epoch, generation) = (Epoch(archived.epoch.0.saturating_sub(1)), archived.generation);
        replica.replace_chain(Arc::new(Chain { epoch, generation, ..Chain::clone(&replica.chain) }));
        replica.take_up(archived, keyspace);
        replica.tape.stable = archived.applied.sequence;
        replica
    }

    /// Takes a copy that somebody else kept of a range that nobody serves any more, unless this one is as new. It is worth as much as one of
    /// an earlier life.
    pub fn salvage(&mut self, archived: Archived, keyspace: Keyspace, ctx: &mut Context) {
        if self.serves() || self.whole && archived.applied <= self.applied {
            return;
        }
        self.drop_copy(ctx);
        // Parts of its copy may still be on their way from one who is gone: they belong to what was dropped.
        self.predecessor = None;
        self.take_up(archived, keyspace);
        self.keep_in(self.epoch);
        self.keep_anew(ctx);
    }

    /// Holds what an archive had, as a copy of an earlier life.
    fn take_up(&mut self, archived: Archived, keyspace: Keyspace) {
        self.keyspace = keyspace;
        self.whole = true;
        self.applied = archived.applied;
        self.backlog.begin_after(archived.applied);
        self.dirty.note_all(archived.applied.sequence);
        self.is_recalled = true;
    }

    /// A copy of which the archive may have an older one, that is worth nothing now.
    pub fn begin_tape(&mut self, ctx: &mut Context) {
        self.begin_copy(ctx);
        self.keep(ChangeRef::Clear, ctx);
    }

    /// Makes a change to the keyspace, of which the archive hears.
    pub(super) fn apply(&mut self, change: ChangeRef<'_>, ctx: &mut Context) {
        self.keyspace.apply(change);
        self.keep(change, ctx);
    }

    pub(super) fn keep(&mut self, change: ChangeRef<'_>, ctx: &mut Context) {
        if ctx.around.limits.archiving == Archiving::Off {
            return;
        }
        if let ChangeRef::Clear = change {
            (self.tape.told, self.tape.untold_after) = (0, None);
        }
        self.copy_untold();
        self.count_untold(change, ctx);
        self.tape.changes.push(change);
        self.note(ctx);
    }

    /// The archive is to hear of the write that follows the last one applied, and goes into the backlog next.
    pub(super) fn keep_write(&mut self, write: WriteRef<'_>, ctx: &mut Context) {
        if ctx.around.limits.archiving == Archiving::Off {
            return;
        }
        if write.is_apart() || write.changes().any(|change| matches!(change, ChangeRef::Clear)) {
            // Also where it changes nothing: those before it cannot be read beyond it.
            self.copy_untold();
            write.changes().for_each(|change| self.keep(change, ctx));
        } else {
            self.tape.untold_after.get_or_insert(self.applied.sequence);
            write.changes().for_each(|change| self.count_untold(change, ctx));
        }
        self.note(ctx);
    }

    fn count_untold(&mut self, change: ChangeRef<'_>, ctx: &mut Context) {
        let bytes = CHANGE_BYTES + change.data_bytes();
        self.tape.told += bytes;
        ctx.around.keeping.gathered += bytes;
        ctx.around.keeping.changes += 1;
    }

    /// The writes behind this one are still to be read from the backlog.
    pub(super) fn untold_after(&self) -> Option<Sequence> {
        self.tape.untold_after
    }

    /// Reads them now: something else is to follow them, or the backlog is to let go of them.
    pub(super) fn copy_untold(&mut self) {
        if let Some(after) = self.tape.untold_after.take() {
            self.backlog.changes_after(after, |some| self.tape.changes.push_written(some));
        }
    }

    /// What the copy is has changed, be it without any key.
    pub(super) fn note(&mut self, ctx: &mut Context) {
        if ctx.around.limits.archiving == Archiving::Off {
            return;
        }
        if !std::mem::replace(&mut self.tape.is_noted, true) {
            ctx.around.keeping.changed.push(self.range);
            ctx.around.keeping.wind(ctx.now.instant, &ctx.around.limits);
        }
        // Its source waits for the word that the copy is kept. What is written to it from then on is kept in its time.
        if self.whole && self.predecessor.is_some() && !self.serves() && !self.tape.was_level {
            ctx.around.keeping.hurry(ctx.now.instant);
        }
    }

    /// The copy was given up, and another begins.
    pub(super) fn begin_copy(&mut self, ctx: &mut Context) {
        ctx.around.keeping.copies += 1;
        self.tape.copy = ctx.around.keeping.copies;
        (self.tape.stable, self.tape.was_level) = (Sequence(0), false);
    }

    /// The archive has lost what it had of this copy: it is told all of it.
    pub fn keep_anew(&mut self, ctx: &mut Context) {
        self.begin_copy(ctx);
        let mut all = Changes::default();
        self.tell_all(&mut all);
        all.iter().for_each(|change| self.keep((&change).into(), ctx));
    }

    /// The node gives the range up.
    pub(super) fn forget_archived(&self, ctx: &mut Context) {
        if ctx.around.limits.archiving != Archiving::Off {
            ctx.around.keeping.forget(self.range, ctx.now.instant, &ctx.around.limits);
        }
    }

    /// Where much more was told of a small copy than it holds, all that it holds is to be told in place of the latest changes, which go: the
    /// archive can forget what was before, and need not read it through. Gives the bytes of it.
    fn sum_up(&mut self, limits: &Limits) -> Option<usize> {
        let holds = self.keyspace.data_bytes() + self.keyspace.record_count() * CHANGE_BYTES;
        let least = (holds * TOLD_AGAIN).max(limits.chunk_bytes);
        // Ranges that are written to alike are not all summed up at the same time.
        let most = least + least / 12 * usize::from(self.range.0 % 4);
        if holds > SUMMED || self.tape.told <= most || self.is_lent() {
            return None;
        }
        (self.tape.changes, self.tape.untold_after, self.tape.told) = (Changes::default(), None, holds);
        Some(holds)
    }

    /// What makes the copy out of nothing, as the archive is told it.
    fn tell_all(&self, changes: &mut Changes) {
        changes.push(ChangeRef::Clear);
        self.keyspace.for_each_record(|change| changes.push(change));
    }

    /// Brings near what says where the writes lie that are told next.
    pub fn approach_tape(&self) {
        self.backlog.approach();
    }

    /// After that: these writes.
    pub fn approach_untold(&self) {
        self.tape.untold_after.into_iter().for_each(|after| self.backlog.approach_after(after));
    }

    /// What has to be told of this copy. `pool`: memory for all that is told at this time. Says how many bytes of it were not gathered.
    pub fn tell_archive(&mut self, limits: &Limits, pool: &mut Pool) -> (Record, Place, usize) {
        self.tape.is_noted = false;
        let copy =
            Archived { epoch: self.epoch, generation: self.chain.generation, applied: self.applied, whole: self.whole };
        let summed = self.sum_up(limits);
        let changes = match self.tape.untold_after.take_if(|_| self.tape.changes.is_empty()) {
            None if summed.is_some() => Changes::among(pool, |all| self.tell_all(all)),
            Some(after) => Changes::among(pool, |all| self.backlog.changes_after(after, |some| all.push_written(some))),
            None => {
                self.copy_untold();
                self.tape.changes.take(pool)
            }
        };
        let record = Record { range: self.range, copy: Some(copy), changes };
        (record, Place { copy: self.tape.copy, sequence: self.applied.sequence }, summed.unwrap_or(0))
    }

    /// Brings near what is looked at when the archive has answered.
    pub fn approach_archived(&self) {
        near::all(&self.tape.stable);
        near::all(&self.applied);
        near::all(&self.role);
    }

    /// The archive has the copy as far as this.
    pub fn on_archived(&mut self, place: Place) {
        if place.copy == self.tape.copy {
            self.tape.stable = self.tape.stable.max(place.sequence);
            self.tape.was_level |= self.whole && place.sequence == self.applied.sequence;
        }
    }

    /// As far as this nothing has to wait for the archive.
    pub(super) fn stable(&self, limits: &Limits) -> Sequence {
        let waits = limits.archiving == Archiving::Through && !planted::is(Bug::ThroughUnsynced);
        if waits { self.tape.stable } else { Sequence(u64::MAX) }
    }

    /// As far as this a joiner may be made to serve, for all that its archive has to do with it.
    pub(super) fn kept(&self, limits: &Limits) -> Sequence {
        let waits = matches!(limits.archiving, Archiving::Behind(_)) && !self.serves();
        if waits { self.tape.stable } else { Sequence(u64::MAX) }
    }

    /// Whether somebody waits for the archive to have this copy.
    pub fn is_awaited(&self, limits: &Limits) -> bool {
        limits.archiving == Archiving::Through || !self.serves()
    }

    /// The last write of the copy, if it is whole and still counts. Whoever is told may have the range go on with it.
    pub fn name(&mut self) -> Option<Stamp> {
        let counts = self.whole && !self.chain.has_lost(self.applied);
        if counts {
            self.keep_in(self.epoch);
        }
        counts.then_some(self.applied)
    }

    /// The copy is kept for as long as the range stands in this epoch.
    pub fn keep_in(&mut self, epoch: Epoch) {
        self.kept_in = Some(epoch);
    }

    /// Whether anything was written here since the range last began with nothing. Stamps are of one write in all generations, so a
    /// copy of which this is true can be compared with any other.
    pub(super) fn counts(&self) -> bool {
        self.whole && !self.chain.has_lost(self.applied) && self.applied != Stamp::default()
    }

    /// Whether this is a copy of an earlier life that nobody will ask for.
    pub fn is_useless(&self, ctx: &Context) -> bool {
        self.is_recalled && !self.is_missed(ctx)
    }

    /// Whether a copy of an earlier life may still be of use: the chain lists that life or lacks copies, or its node came back a
    /// moment ago and is soon to have its share again.
    pub(super) fn is_missed(&self, ctx: &Context) -> bool {
        let listed = self.chain.holders.iter().any(|holder| holder.node == ctx.around.me);
        // Who is silent may turn out to be lost.
        let serves = |holder: &&Holder| {
            let member = ctx.around.dictionary.as_ref().and_then(|known| known.member(holder.node));
            member.is_some_and(|it| {
                it.node.incarnation == holder.incarnation && !it.is_over() && it.standing != Standing::Suspect
            })
        };
        let lacking = self.chain.serving().filter(serves).count() < ctx.around.factor;
        let is_kept = self.kept_in == Some(self.epoch);
        self.is_recalled && self.whole && (listed || lacking || is_kept || ctx.around.recall_until.is_some())
    }
}
