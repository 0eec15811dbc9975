//! What has to wait: commands that are held, not numbered, and answers that may not be given yet.
//!
//! Held commands wait in the order in which they came, and what a session asks stays behind what it asked before (G25). But
//! one session's commands are not held back by those of another, unless both may write: while writes are held, for as long
//! as it takes to have copies enough or as an operator has them paused, everybody who only reads is answered. Sessions
//! send a batch at a time and a door may split it, so a command says whose it is; by the keys alone a session's read of one
//! key could be answered as of before its own write of another. When commands have waited for as long as commands are held, they are
//! refused as surely not applied. An answer that waits is refused then too if nothing of it was numbered; a numbered write
//! waits for its chain for as long as the epoch lasts, but its client is told that the outcome is uncertain
//! [`Around::patience`] after it came: by then a lost member has been found out, dropped and its lease waited out, or will
//! not be soon. These deadlines are suspended while the range waits for a large value that is making progress.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::chain::{Around, Context, RangeReplica, ReplyTo};
use crate::large_transfers::LARGE_TRANSFER_BYTES;
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::client::{NotApplied, Outcome, Reply, Request};
use keyval_types::{Epoch, Instant, NodeId, Sequence, near};

/// A command of a batch.
#[derive(Clone, Debug)]
pub(crate) struct PendingRequest {
    /// Which batch.
    pub ticket: u64,
    /// Its place there.
    pub place: u32,
    /// When it came.
    pub since: Instant,
    /// By which node's door.
    pub from: NodeId,
    /// What is asked.
    pub request: Request,
}

/// A session: the node by whose door it asks, and its name there.
pub(crate) type Session = (NodeId, u64);

/// An answer that may be given once the writes up to a sequence are clean and the leases allow it.
#[derive(Clone, Debug)]
struct Answer {
    ticket: u64,
    place: u32,
    since: Instant,
    reply: Reply,
    sequence: Sequence,
    fate: Fate,
}

/// What stands behind an answer, and so what is said if it cannot be given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The client's own write was numbered.
    Numbered,
    /// Nothing was, or nothing that matters to the client.
    Read,
}

/// What is held comes first in memory: every command looks at it.
#[derive(Clone, Debug, Default)]
#[repr(C)]
pub(super) struct Queue {
    held: VecDeque<PendingRequest>,
    /// Whose commands are held, and how many of each.
    sessions: BTreeMap<Session, usize>,
    /// How many of them only read.
    reads: usize,
    /// All that is held waits until writes go on: they are writes, or behind one of their session.
    behind_writes: bool,
    answers: VecDeque<Answer>,
    /// No answer has to be given up before this.
    answers_until: Option<Instant>,
}

impl PendingRequest {
    /// This node does not head the range in the epoch it knows.
    pub fn refuse_not_head(self, epoch: Epoch, ctx: &mut Context) {
        ctx.answer(self.ticket, self.place, Outcome::NotApplied(NotApplied::NotHead(epoch)));
    }

    /// Whether it has to be sent again: it must not overtake one that has to, or enough was read in this step. A local read shares
    /// long values with their keys, so only what it copies counts against it.
    pub fn is_too_much(&self, around: &Around) -> bool {
        let copies = self.from != around.me || self.request.write;
        copies && around.read_bytes > around.limits.read_a_step
            || around.copied_bytes > around.limits.read_a_step
            || around.refused.contains(&(self.session(), self.request.range))
    }

    /// There is no room for it now.
    pub fn refuse_busy(self, ctx: &mut Context) {
        ctx.around.refused.insert((self.session(), self.request.range));
        ctx.answer(self.ticket, self.place, Outcome::NotApplied(NotApplied::Busy));
    }

    /// The answer of a command that was carried out.
    pub fn answer(self, reply: Reply, ctx: &mut Context) {
        ctx.around.count_reply(&reply);
        ctx.answer(self.ticket, self.place, Outcome::Replied(reply));
    }

    pub(super) fn session(&self) -> Session {
        (self.from, self.request.session)
    }

    pub(super) fn bytes(&self) -> usize {
        self.request.words.iter().map(|word| word.len() + 32).sum()
    }
}

impl Answer {
    fn until(&self, around: &Around) -> Instant {
        match self.fate {
            Fate::Read => self.since + around.park,
            Fate::Numbered => self.since + around.patience(),
        }
    }

    fn refuse(self, why: NotApplied, ctx: &mut Context) {
        let outcome = match self.fate {
            Fate::Numbered => Outcome::Uncertain,
            Fate::Read => Outcome::NotApplied(why),
        };
        ctx.answer(self.ticket, self.place, outcome);
    }
}

impl Around {
    #[inline]
    fn count_reply(&mut self, reply: &Reply) {
        self.read_bytes += reply.weight();
        self.copied_bytes += match reply {
            Reply::Array(_) | Reply::Set(_) | Reply::Map(_) | Reply::Pairs(_) | Reply::NestedMap(_) => {
                reply.footprint()
            }
            // A string that was assembled from blocks, or a DUMP payload.
            Reply::Bulk(data) if data.len() > self.limits.packed_bytes && data.is_unique() => data.len(),
            _ => 0,
        };
    }

    /// Whether a request fits into a queue of this length.
    pub(super) fn has_room_to_hold(&self, pending: &PendingRequest, length: usize) -> bool {
        let (bytes, (count, total)) = (pending.bytes(), self.waiting);
        let room = length < self.limits.waiting_a_range && count < self.limits.waiting;
        // A large command that is alone may exceed the limit. Refusing it would make its router send it again.
        let fits = total + bytes <= self.limits.waiting_bytes || total == 0 && bytes >= LARGE_TRANSFER_BYTES;
        room && fits && !sites::fires(Site::NoRoom)
    }

    /// How long the client of a numbered write waits: as commands are held, and two failure timeouts more.
    pub fn patience(&self) -> Duration {
        self.park + 2 * self.timing.failure_timeout
    }
}

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && self.answers.is_empty()
    }

    pub fn held(&self) -> usize {
        self.held.len()
    }

    pub fn waiting(&self) -> usize {
        self.answers.len()
    }

    /// Holds a command, or refuses it when the queues of the store are full.
    pub fn hold(&mut self, pending: PendingRequest, ctx: &mut Context) {
        if !ctx.around.has_room_to_hold(&pending, self.held.len()) {
            return pending.refuse_busy(ctx);
        }
        // A read that has to wait for a reason of its own is to be looked at again.
        self.behind_writes &= self.holds_back(&pending);
        self.count(&pending, ctx);
        self.held.push_back(pending);
    }

    /// Holds a command again that had been started, ahead of those that came after it.
    pub fn hold_first(&mut self, pending: PendingRequest, ctx: &mut Context) {
        self.behind_writes = false;
        self.count(&pending, ctx);
        self.held.push_front(pending);
    }

    /// Whether something is held that this command must not overtake.
    pub fn holds_back(&self, pending: &PendingRequest) -> bool {
        let (all, reads) = (self.held.len(), self.reads);
        all > 0 && (pending.request.write && all > reads || self.sessions.contains_key(&pending.session()))
    }

    /// This command is held from now on.
    fn count(&mut self, pending: &PendingRequest, ctx: &mut Context) {
        ctx.around.waiting.0 += 1;
        ctx.around.waiting.1 += pending.bytes();
        *self.sessions.entry(pending.session()).or_default() += 1;
        self.reads += usize::from(!pending.request.write);
    }

    /// It is not any more.
    fn uncount(&mut self, pending: &PendingRequest, ctx: &mut Context) {
        ctx.around.waiting.0 -= 1;
        ctx.around.waiting.1 -= pending.bytes();
        self.reads -= usize::from(!pending.request.write);
        let session = pending.session();
        let count = self.sessions.get_mut(&session).expect("who holds a command is counted");
        *count -= 1;
        if *count == 0 {
            self.sessions.remove(&session);
        }
    }

    /// The command that is held for longest.
    fn take(&mut self, ctx: &mut Context) -> Option<PendingRequest> {
        self.held.pop_front().inspect(|pending| self.uncount(pending, ctx))
    }

    /// Brings near the answer that is given next, or where it will lie.
    #[inline]
    pub fn approach(&self) {
        near::first(&self.answers);
    }

    /// Whether one more answer may wait.
    pub fn has_room(&self, ctx: &Context) -> bool {
        self.answers.len() < ctx.around.limits.waiting_a_range && ctx.around.waiting.0 < ctx.around.limits.waiting
    }

    /// Keeps an answer until it may be given. Sequences come in rising order.
    pub fn wait(&mut self, to: ReplyTo, reply: Reply, sequence: Sequence, fate: Fate, ctx: &mut Context) {
        ctx.around.count_reply(&reply);
        let answer = Answer { ticket: to.ticket, place: to.place, since: to.since, reply, sequence, fate };
        let until = answer.until(ctx.around);
        self.answers_until = Some(self.answers_until.map_or(until, |known| known.min(until)));
        ctx.around.waiting.0 += 1;
        self.answers.push_back(answer);
    }

    /// Gives the answers up to this sequence, to writes only where there are copies enough; reads pass by those. The caller
    /// has seen that it may.
    pub fn give(&mut self, clean: Sequence, copies: bool, ctx: &mut Context) {
        let mut stay = 0;
        while let Some(answer) = self.answers.get(stay).filter(|answer| answer.sequence <= clean) {
            if answer.fate == Fate::Numbered && !copies {
                stay += 1;
                continue;
            }
            let answer = self.answers.remove(stay).expect("just seen");
            ctx.around.waiting.0 -= 1;
            ctx.answer(answer.ticket, answer.place, Outcome::Replied(answer.reply));
        }
        if self.answers.is_empty() {
            near::rewind(&mut self.answers);
            self.answers_until = None;
        }
    }

    /// Refuses what has waited for too long.
    pub fn give_up(&mut self, ctx: &mut Context) {
        let now = ctx.instant();
        while self.held.front().is_some_and(|pending| now >= pending.since + ctx.around.park) {
            let pending = self.take(ctx).expect("there is a first");
            ctx.answer(pending.ticket, pending.place, Outcome::NotApplied(NotApplied::Held));
        }
        if self.answers_until.is_none_or(|until| now < until) {
            return;
        }
        for answer in std::mem::take(&mut self.answers) {
            if now < answer.until(ctx.around) {
                self.answers.push_back(answer);
            } else {
                ctx.around.waiting.0 -= 1;
                answer.refuse(NotApplied::Held, ctx);
            }
        }
        self.answers_until = self.answers.iter().map(|answer| answer.until(ctx.around)).min();
    }

    /// This node heads the range no more: everything is refused.
    pub fn dismiss_all(&mut self, epoch: Epoch, ctx: &mut Context) {
        self.dismiss_waiting(epoch, ctx);
        while let Some(pending) = self.take(ctx) {
            pending.refuse_not_head(epoch, ctx);
        }
    }

    /// What was carried out belongs to a copy that is gone.
    pub fn dismiss_waiting(&mut self, epoch: Epoch, ctx: &mut Context) {
        self.answers_until = None;
        for answer in std::mem::take(&mut self.answers) {
            ctx.around.waiting.0 -= 1;
            answer.refuse(NotApplied::NotHead(epoch), ctx);
        }
    }

    /// When something here has waited for too long.
    pub fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let held = self.held.front().map(|pending| pending.since + around.park);
        held.into_iter().chain(self.answers_until).min()
    }
}

impl RangeReplica {
    /// Until when nothing times out here, because the range waits for a replica or an archive that is busy with a large value, or
    /// for a long script.
    #[inline]
    pub(super) fn deadlines_suspended_until(&self, ctx: &Context) -> Option<Instant> {
        let (now, Around { large_transfers, keeping, limits, .. }) = (ctx.instant(), &*ctx.around);
        if large_transfers.latest() <= now {
            return None;
        }
        let is_waiting = self.clean < self.applied.sequence || self.is_lent() || keeping.is_full(limits);
        Some(large_transfers.until_in(&self.chain)).filter(|until| is_waiting && now < *until)
    }

    /// Gives what may be answered now.
    pub(super) fn release(&mut self, ctx: &mut Context) {
        // G11: at this instant, for writes as for reads.
        if self.queue.waiting() > 0 && (self.answers(ctx) || planted::is(Bug::WaitingUnleased)) {
            self.queue.give(self.clean, self.has_copies(ctx), ctx);
        }
    }

    /// Carries out what was held, each session's in order and writes in theirs, as far as it goes now.
    pub(super) fn resume(&mut self, ctx: &mut Context) {
        if self.queue.held() == 0
            || self.is_lent()
            || self.queue.behind_writes && self.writes_wait(ctx)
            || !self.carries_out(ctx)
        {
            return;
        }
        let (mut staying, mut sessions, mut writes_stay) = (Vec::new(), BTreeSet::new(), false);
        let mut has_refused = false;
        self.queue.behind_writes = true;
        // The rest is not looked at when it is writes alone, none of which could overtake a command that was refused.
        while !(writes_stay && self.queue.reads == 0 && !has_refused)
            && let Some(pending) = self.queue.held.pop_front()
        {
            let (session, write) = (pending.session(), pending.request.write);
            if pending.is_too_much(ctx.around) {
                self.queue.uncount(&pending, ctx);
                pending.refuse_busy(ctx);
                has_refused = true;
                continue;
            }
            let waits = write && writes_stay || sessions.contains(&session);
            let back = if waits { Err(pending) } else { self.execute_held(pending, ctx) };
            let Err(pending) = back else { continue };
            self.queue.behind_writes &= write || waits;
            sessions.insert(session);
            writes_stay |= write;
            staying.push(pending);
        }
        staying.into_iter().rev().for_each(|pending| self.queue.held.push_front(pending));
    }

    fn execute_held(&mut self, pending: PendingRequest, ctx: &mut Context) -> Result<(), PendingRequest> {
        self.queue.uncount(&pending, ctx);
        self.execute_request(pending, ctx).inspect_err(|pending| self.queue.count(pending, ctx))
    }
}
