//! A range's queue of *held* commands, which have not run yet, and of replies that may not be sent yet.
//!
//! Held commands run in the order of their arrival, and a session's commands never overtake each other (guard G25 in
//! docs/internals/protocol.md). One session's commands hold back another's only if both may write. So while writes wait for enough replicas
//! or for the end of a pause, read-only sessions are still served. A router may split a session's batch, so each command carries
//! its session. Ordering by keys alone would let a session's read of one key overtake its own write of another.
//!
//! A command that is held for `client.park` is refused as certainly not applied. So is a waiting reply to a command that wrote nothing. An
//! executed write waits for its chain as long as the epoch lasts, but after [`StoreContext::write_timeout`] its client is told that the
//! outcome is uncertain. By then a failed replica has been detected and removed and its lease has expired, or that will not happen soon.
//! These deadlines are suspended while the range waits for a large value that is making progress.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::chain::context::{Context, StoreContext};
use crate::chain::execution::Execution;
use crate::chain::execution::execute::ReplyTo;
use crate::chain::execution::request::RequestKind;
use crate::chain::ranges::Siblings;
use crate::chain::replication::Replication;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::node::traces::Phase;
use keyval_messages::request::{NotApplied, Outcome, RangeRequest};
use keyval_messages::response::Response;
use keyval_types::{Epoch, Instant, NodeId, Sequence, prefetch};

/// A command that has not run yet, with what is needed to route its reply.
#[derive(Clone, Debug)]
pub(crate) struct PendingRequest {
    /// Identifies the batch that the command arrived in.
    pub ticket: u64,
    /// The command's index in the batch.
    pub place: u32,
    /// When the command arrived.
    pub since: Instant,
    /// The node whose router sent the command.
    pub from: NodeId,
    pub request: RangeRequest,
    pub kind: RequestKind,
    /// Whether the request must be relocated, because an earlier one of its session was handed to a coordinator.
    pub is_cascaded: bool,
    /// Whether its long script has needed more ranges of the shard than it had borrowed.
    pub needs_all_ranges: bool,
}

/// Identifies a client session in the mesh: the node that it is connected to, and its id there.
pub(crate) type Session = (NodeId, u64);

/// A reply that may be sent once the writes up to `sequence` are on all replicas and the leases are valid.
#[derive(Clone, Debug)]
struct WaitingReply {
    ticket: u64,
    place: u32,
    since: Instant,
    reply: Response,
    sequence: Sequence,
    kind: ReplyKind,
}

/// Whether a waiting reply belongs to a write, which decides the error if the reply cannot be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyKind {
    /// The client's write was applied here, so a failure leaves its outcome uncertain.
    Write,
    /// The command changed nothing that matters to the client, so it is safe to retry.
    Read,
}

/// A range's commands that have not run yet (`held`) and unsent replies. `held` comes first in memory, because every command checks it.
#[derive(Clone, Debug, Default)]
#[repr(C)]
pub(super) struct Queue {
    /// The commands that have not run yet, oldest first.
    held: VecDeque<PendingRequest>,
    /// The number of commands in `held` for each client session.
    sessions: BTreeMap<Session, usize>,
    /// The number of commands in `held` that only read.
    reads: usize,
    /// Whether every command in `held` is a write or follows a write of its session, so that none can run until writes resume.
    behind_writes: bool,
    /// The waiting replies, in order of their sequence numbers.
    replies: VecDeque<WaitingReply>,
    /// No reply times out before this instant.
    reply_deadline: Option<Instant>,
}

impl PendingRequest {
    /// Decodes a request that has arrived from a node's router.
    #[inline]
    pub fn new(ReplyTo { ticket, place, since }: ReplyTo, from: NodeId, mut request: RangeRequest) -> Self {
        let kind = RequestKind::decode(&request);
        request.id = request.id.filter(|_| kind.may_be_numbered());
        Self { ticket, place, since, from, request, kind, is_cascaded: false, needs_all_ranges: false }
    }

    /// Whether the client has `CLIENT NO-TOUCH` on, so that its reads leave the LRU and LFU data alone.
    pub(super) fn is_no_touch(&self) -> bool {
        self.request.is_no_touch
    }

    /// Refuses the command because this node is not the range's head in `epoch`.
    pub fn refuse_not_head(self, epoch: Epoch, ctx: &mut Context) {
        self.refuse(NotApplied::NotHead(epoch), ctx);
    }

    pub(super) fn refuse(self, why: NotApplied, ctx: &mut Context) {
        ctx.answer(self.ticket, self.place, Outcome::NotApplied(why));
    }

    /// Whether the command must be refused as busy: this step of the store has read too many bytes, or has refused its session before.
    pub fn is_over_step_limit(&self, shared: &StoreContext) -> bool {
        shared.load.is_over_step_limit(self, shared.me, &shared.limits)
    }

    /// Refuses the command as busy, so that its router sends it again.
    pub fn refuse_busy(self, ctx: &mut Context) {
        self.refuse_with_session(NotApplied::Busy, ctx);
    }

    /// Refuses the command, and with it the later ones of its session in this step. All get the reason of the first.
    pub(super) fn refuse_with_session(self, why: NotApplied, ctx: &mut Context) {
        let why = ctx.shared.load.note_refused(&self, why);
        self.refuse(why, ctx);
    }

    /// Sends the reply of an executed command.
    pub fn answer(self, response: impl Into<Response>, ctx: &mut Context) {
        let response = response.into();
        if let Response::Reply(reply) = &response {
            ctx.shared.load.count_reply(reply, &ctx.shared.limits);
        }
        ctx.answer(self.ticket, self.place, response.into());
    }

    pub(in crate::chain) fn session(&self) -> Session {
        (self.from, self.request.session)
    }

    pub(in crate::chain) fn bytes(&self) -> usize {
        self.request.contents().iter().map(|word| word.len() + 32).sum()
    }
}

impl WaitingReply {
    fn until(&self, shared: &StoreContext) -> Instant {
        match self.kind {
            ReplyKind::Read => self.since + shared.park,
            ReplyKind::Write => self.since + shared.write_timeout(),
        }
    }

    fn refuse(self, why: NotApplied, ctx: &mut Context) {
        let outcome = match self.kind {
            ReplyKind::Write => Outcome::Uncertain,
            ReplyKind::Read => Outcome::NotApplied(why),
        };
        ctx.answer(self.ticket, self.place, outcome);
    }
}

impl StoreContext {
    /// How long a client waits for an executed write to replicate: `client.park` plus two failure timeouts.
    pub fn write_timeout(&self) -> Duration {
        self.park + 2 * self.mesh.timing().failure_timeout
    }
}

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && self.replies.is_empty()
    }

    pub fn held(&self) -> usize {
        self.held.len()
    }

    pub fn waiting(&self) -> usize {
        self.replies.len()
    }

    /// Queues a command that cannot run yet, or refuses it if the store's queues are full.
    pub fn hold(&mut self, mut pending: PendingRequest, ctx: &mut Context) {
        ctx.shared.cascades.mark(&mut pending);
        if !ctx.shared.load.has_room_to_hold(&pending, self.held.len(), &ctx.shared.limits) {
            return pending.refuse_busy(ctx);
        }
        // A read that waits for a reason other than blocked writes must be retried even while writes stay blocked.
        self.behind_writes &= self.holds_back(&pending);
        self.count(&pending, ctx);
        self.held.push_back(pending);
    }

    /// Puts a command that had been started back at the front of the queue, ahead of those that came after it.
    pub fn hold_first(&mut self, pending: PendingRequest, ctx: &mut Context) {
        self.behind_writes = false;
        self.count(&pending, ctx);
        self.held.push_front(pending);
    }

    /// Queues a command that has waited elsewhere, ahead of those that did not arrive before it.
    pub fn hold_by_arrival(&mut self, mut pending: PendingRequest, ctx: &mut Context) {
        ctx.shared.cascades.mark(&mut pending);
        let place = self.held.iter().take_while(|held| held.since < pending.since).count();
        self.behind_writes = false;
        self.count(&pending, ctx);
        self.held.insert(place, pending);
    }

    /// Has a session's commands relocated when their turn comes.
    pub fn cascade(&mut self, session: Session) {
        if self.sessions.contains_key(&session) {
            self.held.iter_mut().filter(|held| held.session() == session).for_each(PendingRequest::cascade);
        }
    }

    /// Removes a session's commands, and returns them in order.
    pub fn take_session(&mut self, session: Session, ctx: &mut Context) -> VecDeque<PendingRequest> {
        if !self.sessions.contains_key(&session) {
            return VecDeque::new();
        }
        let (taken, others): (VecDeque<_>, _) = self.held.drain(..).partition(|held| held.session() == session);
        self.held = others;
        taken.iter().for_each(|pending| self.uncount(pending, ctx));
        taken
    }

    /// Whether a queued command must run before this one: it is of the same session, or both are writes.
    pub fn holds_back(&self, pending: &PendingRequest) -> bool {
        let (all, reads) = (self.held.len(), self.reads);
        all > 0 && (pending.request.write && all > reads || self.sessions.contains_key(&pending.session()))
    }

    /// Updates the per-session and store-wide counters for a command that enters `held`.
    fn count(&mut self, pending: &PendingRequest, ctx: &mut Context) {
        ctx.shared.load.add_command(pending);
        *self.sessions.entry(pending.session()).or_default() += 1;
        self.reads += usize::from(!pending.request.write);
    }

    /// Updates the per-session and store-wide counters for a command that leaves `held`.
    fn uncount(&mut self, pending: &PendingRequest, ctx: &mut Context) {
        ctx.shared.load.remove_command(pending);
        self.reads -= usize::from(!pending.request.write);
        let session = pending.session();
        let count = self.sessions.get_mut(&session).expect("every held command's session is counted");
        *count -= 1;
        if *count == 0 {
            self.sessions.remove(&session);
        }
    }

    /// Removes the oldest of the commands that have not run yet.
    fn take(&mut self, ctx: &mut Context) -> Option<PendingRequest> {
        self.held.pop_front().inspect(|pending| self.uncount(pending, ctx))
    }

    /// Prefetches the front of the reply queue into the CPU cache.
    #[inline]
    pub fn prefetch(&self) {
        prefetch::queue_front(&self.replies);
    }

    /// Whether one more reply may wait.
    pub fn has_room(&self, ctx: &Context) -> bool {
        self.replies.len() < ctx.shared.limits.waiting_a_range && ctx.shared.load.waiting() < ctx.shared.limits.waiting
    }

    /// Queues a reply until the writes up to `sequence` are on all replicas. Sequence numbers must not decrease between calls.
    pub fn wait(&mut self, to: ReplyTo, reply: Response, sequence: Sequence, kind: ReplyKind, ctx: &mut Context) {
        if let Response::Reply(reply) = &reply {
            ctx.shared.load.count_reply(reply, &ctx.shared.limits);
        }
        let answer = WaitingReply { ticket: to.ticket, place: to.place, since: to.since, reply, sequence, kind };
        let until = answer.until(ctx.shared);
        self.reply_deadline = Some(self.reply_deadline.map_or(until, |known| known.min(until)));
        ctx.shared.load.add_reply();
        self.replies.push_back(answer);
    }

    /// Drops the reply that was queued last, because another replica sends it.
    pub fn forget_last_reply(&mut self, ctx: &mut Context) {
        self.replies.pop_back().expect("a reply is waiting");
        ctx.shared.load.remove_reply();
        if self.replies.is_empty() {
            self.reply_deadline = None;
        }
    }

    /// Sends the replies up to the commit point `clean`. With fewer than the minimum of replicas, replies to writes stay and those
    /// to reads overtake them. The caller has checked the leases.
    pub fn send_replies(&mut self, clean: Sequence, has_min_replicas: bool, ctx: &mut Context) {
        let mut stay = 0;
        while let Some(answer) = self.replies.get(stay).filter(|answer| answer.sequence <= clean) {
            if answer.kind == ReplyKind::Write && !has_min_replicas {
                stay += 1;
                continue;
            }
            let answer = self.replies.remove(stay).expect("the index was just checked");
            ctx.shared.load.remove_reply();
            ctx.answer(answer.ticket, answer.place, answer.reply.into());
        }
        if self.replies.is_empty() {
            prefetch::rewind(&mut self.replies);
            self.reply_deadline = None;
        }
    }

    /// Refuses the commands and replies that have timed out.
    pub fn expire_overdue(&mut self, ctx: &mut Context) {
        let now = ctx.instant();
        while self.held.front().is_some_and(|pending| now >= pending.since + ctx.shared.park) {
            let pending = self.take(ctx).expect("the queue is not empty");
            ctx.answer(pending.ticket, pending.place, Outcome::NotApplied(NotApplied::Held));
        }
        if self.reply_deadline.is_none_or(|until| now < until) {
            return;
        }
        for answer in std::mem::take(&mut self.replies) {
            if now < answer.until(ctx.shared) {
                self.replies.push_back(answer);
            } else {
                ctx.shared.load.remove_reply();
                answer.refuse(NotApplied::Held, ctx);
            }
        }
        self.reply_deadline = self.replies.iter().map(|answer| answer.until(ctx.shared)).min();
    }

    /// Refuses all commands and replies, because this node is no longer the head.
    pub fn dismiss_all(&mut self, epoch: Epoch, ctx: &mut Context) {
        self.dismiss_waiting(epoch, ctx);
        while let Some(pending) = self.take(ctx) {
            pending.refuse_not_head(epoch, ctx);
        }
    }

    /// Fails the waiting replies, because the copy that they were computed on is no longer authoritative.
    pub fn dismiss_waiting(&mut self, epoch: Epoch, ctx: &mut Context) {
        self.reply_deadline = None;
        for answer in std::mem::take(&mut self.replies) {
            ctx.shared.load.remove_reply();
            answer.refuse(NotApplied::NotHead(epoch), ctx);
        }
    }

    /// When the next command or reply times out.
    pub fn next_deadline(&self, shared: &StoreContext) -> Option<Instant> {
        let held = self.held.front().map(|pending| pending.since + shared.park);
        held.into_iter().chain(self.reply_deadline).min()
    }
}

impl Execution {
    /// Until when this range's timeouts are suspended, because it waits for a replica or an archive that is busy with a large
    /// value, for a long script, or for copies that make room.
    #[inline]
    pub(super) fn deadlines_suspended_until(&self, replication: &Replication, ctx: &Context) -> Option<Instant> {
        let (now, StoreContext { large_transfers, archive, limits, memory, .. }) = (ctx.instant(), &*ctx.shared);
        if large_transfers.latest() <= now {
            return None;
        }
        let is_waiting =
            !replication.is_clean() || self.is_lent() || archive.is_full(limits) || memory.is_waiting_for_spread();
        Some(large_transfers.until_in(replication.chain())).filter(|until| is_waiting && now < *until)
    }

    /// Queues the reply to a read that has run outside the range. Without room for it, the router sends the read again.
    pub fn reply_when_clean(&mut self, replication: &Replication, to: ReplyTo, reply: Reply, ctx: &mut Context) {
        if !self.queue.has_room(ctx) {
            return ctx.answer(to.ticket, to.place, Outcome::NotApplied(NotApplied::Busy));
        }
        let to = ReplyTo { since: ctx.instant(), ..to };
        self.queue.wait(to, reply.into(), replication.applied().sequence, ReplyKind::Read, ctx);
    }

    /// Sends the waiting replies whose writes are on all replicas, if the leases are valid.
    pub fn send_replies(&mut self, replication: &mut Replication, ctx: &mut Context) {
        // The leases must be valid now, for writes as for reads (guard G11).
        if self.queue.waiting() > 0 && (replication.may_reply(ctx) || planted::is(Bug::WaitingUnleased)) {
            if let Some(oldest) = self.queue.replies.front().filter(|it| it.sequence <= replication.clean()) {
                ctx.shared.delays.note(replication.id(), Phase::Replication, oldest.since, ctx.now.instant);
            }
            self.queue.send_replies(replication.clean(), replication.has_min_replicas(ctx), ctx);
        }
    }

    /// Runs the queued commands that can run now. It keeps the order within each session, and the order of all writes.
    pub(super) fn run_held(&mut self, replication: &mut Replication, siblings: &mut Siblings<'_>, ctx: &mut Context) {
        if self.queue.held() == 0
            || self.is_lent()
            || self.queue.behind_writes && replication.writes_wait(ctx)
            || !replication.may_execute(ctx)
        {
            return;
        }
        let (mut staying, mut sessions, mut writes_stay) = (Vec::new(), BTreeSet::new(), false);
        let mut has_refused = false;
        self.queue.behind_writes = true;
        // Stop early if only blocked writes remain, unless one of them might overtake a command that was just refused.
        while !(writes_stay && self.queue.reads == 0 && !has_refused)
            && let Some(pending) = self.queue.held.pop_front()
        {
            let (session, write) = (pending.session(), pending.request.write);
            let is_stale = replication.predates_tenure(pending.request.id.as_ref());
            if is_stale || pending.is_over_step_limit(ctx.shared) {
                self.queue.uncount(&pending, ctx);
                pending.refuse_with_session(
                    if is_stale { NotApplied::NotHead(replication.epoch()) } else { NotApplied::Busy },
                    ctx,
                );
                has_refused = true;
                continue;
            }
            let waits = write && writes_stay || sessions.contains(&session);
            let back = if waits { Err(pending) } else { self.execute_held(replication, siblings, pending, ctx) };
            let Err(pending) = back else { continue };
            self.queue.behind_writes &= write || waits;
            sessions.insert(session);
            writes_stay |= write;
            staying.push(pending);
        }
        staying.into_iter().rev().for_each(|pending| self.queue.held.push_front(pending));
    }

    #[expect(clippy::result_large_err, reason = "a blocked request is handed back, which must not allocate")]
    fn execute_held(
        &mut self,
        replication: &mut Replication,
        siblings: &mut Siblings<'_>,
        pending: PendingRequest,
        ctx: &mut Context,
    ) -> Result<(), PendingRequest> {
        self.queue.uncount(&pending, ctx);
        let since = pending.since;
        self.execute_request(replication, siblings, pending, ctx)
            .inspect_err(|pending| self.queue.count(pending, ctx))?;
        ctx.shared.delays.note(replication.id(), Phase::Queue, since, ctx.now.instant);
        Ok(())
    }
}
