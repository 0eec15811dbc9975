//! The replies that wait until the writes which they reflect are clean, under valid leases (guard
//! G11 in docs/internals/protocol.md).
//!
//! A reply to a command that wrote nothing is refused after `client.park`, as certainly not applied.
//! An executed write waits for its chain as long as the epoch lasts, but after
//! [`StoreContext::write_timeout`] its client is told that the outcome is uncertain. By then a failed
//! replica has been detected and removed and its lease has expired, or that will not happen soon.

use std::collections::VecDeque;
use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::node::traces::Phase;
use keyval_messages::request::{NotApplied, Outcome};
use keyval_messages::response::Response;
use keyval_types::{Epoch, Instant, Sequence, prefetch};

use super::Executor;
use super::request::ReplyTo;
use crate::chain::context::{Context, StoreContext};
use crate::router::hold_time;
use keyval_replication::Replication;

/// The least time between two searches for replies that have timed out, each of which reads the whole queue.
const TIMEOUT_RESOLUTION: Duration = Duration::from_millis(20);

/// Whether a waiting reply belongs to a write, which decides the error if the reply cannot be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyKind {
    /// The client's write was applied here, so a failure leaves its outcome uncertain.
    Write,
    /// The command changed nothing that matters to the client, so it is safe to retry.
    Read,
}

impl ReplyKind {
    #[inline]
    pub fn of(writes: bool) -> Self {
        if writes { Self::Write } else { Self::Read }
    }
}

/// A reply that may be sent once the writes up to `sequence` are clean.
#[derive(Clone, Debug)]
struct WaitingReply {
    to: ReplyTo,
    reply: Response,
    sequence: Sequence,
    kind: ReplyKind,
}

impl WaitingReply {
    fn until(&self, shared: &StoreContext) -> Instant {
        match self.kind {
            ReplyKind::Read => self.to.since + shared.park,
            ReplyKind::Write => self.to.since + shared.write_timeout(),
        }
    }

    fn refuse(self, why: NotApplied, ctx: &mut Context) {
        let outcome = match self.kind {
            ReplyKind::Write => Outcome::Uncertain,
            ReplyKind::Read => Outcome::NotApplied(why),
        };
        ctx.shared.load.remove_reply();
        ctx.answer(self.to, outcome);
    }
}

impl StoreContext {
    /// How long a request that has not run is held, before it goes back to its router.
    pub fn hold_time(&self) -> Duration {
        hold_time(self.park)
    }

    /// How long a client waits for an executed write to replicate: `client.park` plus two failure timeouts.
    pub fn write_timeout(&self) -> Duration {
        self.park + 2 * self.env.mesh.timing().failure_timeout
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct WaitingReplies {
    /// In the order of their sequence numbers.
    queue: VecDeque<WaitingReply>,
    /// The verdicts on transactions, each with the write that all replicas must first sync (guard D3).
    unsynced: VecDeque<(Sequence, WaitingReply)>,
    /// When to look for replies that have timed out.
    deadline: Option<Instant>,
}

impl WaitingReplies {
    #[inline]
    pub fn len(&self) -> usize {
        self.queue.len() + self.unsynced.len()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    #[inline(always)]
    fn count(&mut self, waiting: &WaitingReply, ctx: &mut Context) {
        if let Response::Reply(reply) = &waiting.reply {
            ctx.shared.load.count_reply(reply, &ctx.shared.env.limits);
        }
        let until = waiting.until(ctx.shared);
        self.deadline = Some(self.deadline.map_or(until, |known| known.min(until)));
        ctx.shared.load.add_reply();
    }

    /// Lets the replies whose writes are synced wait like any other.
    fn release_synced(&mut self, synced: Sequence) {
        while let Some((_, waiting)) = self.unsynced.pop_front_if(|(needed, _)| *needed <= synced) {
            self.queue.insert(self.queue.partition_point(|other| other.sequence <= waiting.sequence), waiting);
        }
    }

    /// Sends the replies up to the commit point `clean`. With fewer than the minimum of replicas,
    /// replies to writes stay and those to reads overtake them.
    fn send(&mut self, clean: Sequence, has_min_replicas: bool, ctx: &mut Context) {
        let mut staying = 0;
        while let Some(waiting) = self.queue.get(staying).filter(|waiting| waiting.sequence <= clean) {
            if waiting.kind == ReplyKind::Write && !has_min_replicas {
                staying += 1;
                continue;
            }
            let waiting = self.queue.remove(staying).expect("the index was just checked");
            ctx.shared.load.remove_reply();
            ctx.answer(waiting.to, waiting.reply.into());
        }
        self.rewind_if_empty();
    }

    fn rewind_if_empty(&mut self) {
        if self.len() == 0 {
            prefetch::rewind(&mut self.queue);
            self.deadline = None;
        }
    }

    /// Refuses the replies that have timed out.
    pub fn refuse_overdue(&mut self, ctx: &mut Context) {
        if self.deadline.is_none_or(|deadline| ctx.instant() < deadline) {
            return;
        }
        for _ in 0..self.queue.len() {
            let waiting = self.queue.pop_front().expect("the replies were counted");
            if ctx.instant() < waiting.until(ctx.shared) {
                self.queue.push_back(waiting);
            } else {
                waiting.refuse(NotApplied::Held, ctx);
            }
        }
        while let Some((_, waiting)) = self.unsynced.pop_front_if(|(_, it)| ctx.instant() >= it.until(ctx.shared)) {
            waiting.refuse(NotApplied::Held, ctx);
        }
        let all = self.queue.iter().chain(self.unsynced.front().map(|(_, waiting)| waiting));
        let first = all.map(|waiting| waiting.until(ctx.shared)).min();
        self.deadline = first.map(|first| first.max(ctx.instant() + TIMEOUT_RESOLUTION));
    }

    /// Fails all replies, because the copy that they were computed on is no longer authoritative.
    pub fn dismiss(&mut self, epoch: Epoch, ctx: &mut Context) {
        self.release_synced(Sequence(u64::MAX));
        std::mem::take(self).queue.into_iter().for_each(|waiting| waiting.refuse(NotApplied::NotHead(epoch), ctx));
    }
}

impl Executor {
    /// Whether one more reply may wait.
    #[inline]
    pub(super) fn has_reply_room(&self, ctx: &Context) -> bool {
        let StoreContext { env, load, .. } = &*ctx.shared;
        let limits = &env.limits;
        self.replies.len() < limits.waiting_a_range.saturating_mul(self.ranges.all().len())
            && load.waiting() < limits.waiting
    }

    /// Queues a reply until all writes so far are clean.
    #[inline]
    pub(super) fn reply_later(
        &mut self,
        replication: &Replication,
        to: ReplyTo,
        reply: Response,
        kind: ReplyKind,
        ctx: &mut Context,
    ) {
        let waiting = WaitingReply { to, reply, sequence: replication.applied().sequence, kind };
        self.replies.count(&waiting, ctx);
        self.replies.queue.push_back(waiting);
        self.is_unsettled = true;
    }

    /// Like [`Executor::reply_later`], for verdicts. They also wait until all replicas have synced the records of transactions so far.
    pub(super) fn reply_when_synced(
        &mut self,
        replication: &Replication,
        to: ReplyTo,
        reply: Response,
        ctx: &mut Context,
    ) {
        let waiting = WaitingReply { to, reply, sequence: replication.applied().sequence, kind: ReplyKind::Read };
        self.replies.count(&waiting, ctx);
        self.replies.unsynced.push_back((replication.last_ledger_write(), waiting));
        self.is_unsettled = true;
    }

    /// Queues the reply to a read that has run outside the executor. Without room for it, the router
    /// sends the read again. The caller must have the shard settled.
    pub fn reply_when_clean(&mut self, replication: &Replication, to: ReplyTo, reply: Reply, ctx: &mut Context) {
        if !self.has_reply_room(ctx) {
            return ctx.answer(to, Outcome::NotApplied(NotApplied::Busy));
        }
        self.reply_later(replication, ReplyTo { since: ctx.instant(), ..to }, reply.into(), ReplyKind::Read, ctx);
    }

    /// Sends the waiting replies whose writes are clean, if the leases are valid now.
    pub(super) fn send_replies(&mut self, replication: &mut Replication, ctx: &mut Context) {
        if !self.replies.unsynced.is_empty() {
            self.replies.release_synced(replication.synced(&ctx.shared.env));
        }
        let Some(oldest) = self.replies.queue.front().filter(|it| it.sequence <= replication.clean()) else { return };
        if replication.may_reply(ctx) || planted::is(Bug::WaitingUnleased) {
            ctx.shared.delays.note(replication.id(), Phase::Replication, oldest.to.since, ctx.now.instant);
            self.replies.send(
                replication.clean(),
                replication.membership().has_min_replicas(&ctx.shared.env.mesh),
                ctx,
            );
        }
    }
}
