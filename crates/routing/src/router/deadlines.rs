//! Times out commands that are parked (held until their range has a reachable head) or sent, except while they wait behind the
//! transfer of a large value that is making progress, for a live transaction, or for the turn of a blocked client.

use std::time::Duration;

use super::refusals::{self, ParkReason};
use super::state::{CommandId, Destination, Sent};
use super::{Effect, Router};
use crate::large_transfers::LARGE_TRANSFER_BYTES;
use keyval_faults::planted::{self, Bug};
use keyval_messages::ownership::MemberState;
use keyval_messages::request::{BatchKind, BlockingStep, RangeOperation};
use keyval_types::{Instant, RangeId};

/// How long beyond `client.park` the router waits for the reply to a sent command. The head may keep a reply for all of
/// `client.park`, so only a longer silence points to a broken link or a stopped process.
pub const GRACE: Duration = Duration::from_secs(1);

/// How often the deadlines of overdue commands are checked again while they wait behind the transfer of a large value.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long beyond its deadline a returned command is tried again during large transfers. Those may be unrelated, and never end.
const MAX_LATE_RETRY: Duration = Duration::from_secs(30);

/// How long a queue pauses when its head has no room for more commands that wait for locks.
const NO_ROOM_PAUSE: Duration = Duration::from_millis(100);

/// How long a head holds a request before it returns that to the router, which can then withdraw it
/// or send it elsewhere. Waits that only delay a retry or a fallback last as long.
pub fn hold_time(park: Duration) -> Duration {
    park.min(Duration::from_millis(1_500))
}

impl Router {
    pub(crate) fn set_park(&mut self, park: Duration) {
        self.config.park = park;
    }

    /// From when a command that would have to wait is refused instead.
    pub(super) fn command_deadline(&self, command: CommandId) -> Instant {
        let batch = &self.batches[&command.batch];
        let park = self.config.park;
        let deadline = batch.since + if self.is_patient(command) { park } else { hold_time(park) };
        let queue = self.queues.get(self.request(command).range(), batch.session);
        queue.map_or(deadline, |queue| queue.extended_until.max(deadline))
    }

    /// Whether a command waits for all of `client.park`. A count of keys serves `INFO` and the health
    /// check, which must answer during an outage. A transaction that lacks a head starts over by
    /// itself, and frees its keys in the other shards meanwhile. A snapshot locks none.
    fn is_patient(&self, command: CommandId) -> bool {
        let request = self.request(command);
        match request.operation {
            _ if planted::is(Bug::GivesUpEarly) => false,
            RangeOperation::KeyCount => false,
            RangeOperation::Batch(BatchKind::Snapshot, _) => true,
            RangeOperation::Participant(_) | RangeOperation::Batch(..) => {
                let has_head = self.route(request.range()).is_some_and(|head| !self.is_suspect(head));
                has_head || self.entry(command).numbering.is_in_doubt()
            }
            _ => true,
        }
    }

    /// Holds a command that waits for a live transaction, and gives its whole queue more time. The range gets no backoff, because its
    /// head serves the other keys.
    pub(super) fn on_locked(&mut self, now: Instant, command: CommandId, has_room: bool, effects: &mut Vec<Effect>) {
        let range = self.request(command).range();
        let session = self.request(command).session;
        let queue = self.queues.get_or_create(range, session);
        queue.extended_until = now + self.config.park;
        if !has_room {
            queue.paused_until = now + NO_ROOM_PAUSE.min(self.config.park / 2);
            self.paused_queues.insert((queue.paused_until, range, session));
        }
        self.park(now, command, ParkReason::Held, effects);
    }

    /// Enters a command in `parked`, or moves it there, to be checked at `deadline`.
    pub(super) fn check_parked_at(&mut self, command: CommandId, deadline: Instant) {
        let earlier = std::mem::replace(&mut self.entry_mut(command).check_at, deadline);
        self.parked.remove(&(earlier, command));
        self.parked.insert((deadline, command));
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let parked = self.parked.first().map(|(at, _)| self.recheck_at.unwrap_or(*at));
        let sent = self.sent.range(self.first_unchecked..).next().map(|(_, sent)| self.deadline_of(sent));
        let extended = self.extended.first().map(|(at, _)| *at);
        [parked, sent, extended].into_iter().flatten().min()
    }

    /// When a message is first checked. Most then get an [extension](Self::extension).
    fn deadline_of(&self, sent: &Sent) -> Instant {
        sent.at + hold_time(self.config.park) + GRACE
    }

    pub(super) fn time_out(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.recheck_at = None;
        let overdue = self.parked.iter().take_while(|(at, _)| *at <= now);
        for command in overdue.map(|(_, command)| *command).collect::<Vec<_>>() {
            let deadline = self.command_deadline(command);
            if now < deadline {
                self.check_parked_at(command, deadline);
            } else if self.may_stay_parked(now, command) {
                self.recheck_at = Some(now + RECHECK_INTERVAL);
            } else {
                self.refuse_parked(command, self.refusal(command), effects);
            }
        }
        let unchecked = self.sent.range(self.first_unchecked..);
        let mut overdue: Vec<u64> =
            unchecked.take_while(|(_, sent)| self.deadline_of(sent) <= now).map(|(id, _)| *id).collect();
        self.first_unchecked = overdue.last().map_or(self.first_unchecked, |id| id + 1);
        while let Some(&(at, id)) = self.extended.first()
            && at <= now
        {
            self.extended.pop_first();
            overdue.push(id);
        }
        overdue.sort_unstable();
        for id in overdue {
            let Some(sent) = self.sent.get(&id) else { continue };
            match self.extension(now, sent) {
                Some(until) => _ = self.extended.insert((until, id)),
                None => self.give_up_waiting(now, id, effects),
            }
        }
    }

    /// When to look again at a message that is unanswered, if its reply may still come.
    fn extension(&self, now: Instant, sent: &Sent) -> Option<Instant> {
        let hold = |command: &CommandId| match self.request(*command).operation {
            RangeOperation::Blocking(_, BlockingStep::Await(hold)) => hold.max(self.config.park),
            RangeOperation::KeyCount => Duration::ZERO,
            _ => self.config.park,
        };
        let held = match self.dictionary() {
            // A store of this node needs no link, and reports each write within its own timeout.
            Some(dictionary) if sent.raw.is_some() && sent.to == Destination::Here => {
                self.config.park + 2 * dictionary.settings.timing.failure_timeout
            }
            _ => sent.slots.iter().flatten().map(hold).max().unwrap_or(self.config.park),
        };
        let held_until = sent.at + held + GRACE;
        (now < held_until)
            .then_some(held_until)
            .or_else(|| self.may_be_answered(now, sent).then(|| now + RECHECK_INTERVAL))
    }

    /// Whether a held command may wait beyond its deadline, because it is only queued behind the transfer of a large value, or behind
    /// a diverted command, whose transaction has its own limits.
    pub(super) fn may_stay_parked(&self, now: Instant, command: CommandId) -> bool {
        if self.is_behind_diverted(command) {
            return true;
        }
        let request = self.request(command);
        let is_queued = match self.entry(command).park_reason {
            ParkReason::Order => true,
            // A large command gets no extension: each of its own retries would count as a large transfer in progress, and extend
            // its deadline.
            ParkReason::Busy => refusals::bytes_of(request) < LARGE_TRANSFER_BYTES,
            ParkReason::Moving | ParkReason::Held if self.has_waited_for_room(now, command) => return true,
            ParkReason::Moving | ParkReason::Held => self.may_retry_late(now, command),
            ParkReason::Unreachable | ParkReason::Lost => false,
        };
        is_queued && self.route(request.range()).is_some_and(|head| self.is_delayed(now, request.range(), head))
    }

    /// Whether a command that its head has returned may be tried again during a large transfer. The
    /// command or its return may have queued behind that value for all of its time.
    fn may_retry_late(&self, now: Instant, command: CommandId) -> bool {
        now < self.command_deadline(command) + MAX_LATE_RETRY
            && self.dictionary().is_some_and(|dictionary| dictionary.paused.is_none())
            && !self.entry(command).numbering.is_in_doubt()
            && refusals::bytes_of(self.request(command)) < LARGE_TRANSFER_BYTES
    }

    /// Whether a command that its head has returned was probably waiting for the mesh to spread,
    /// with its timeout suspended. The split or hand-over that ends such a wait must not fail it.
    fn has_waited_for_room(&self, now: Instant, command: CommandId) -> bool {
        let request = self.request(command);
        now < self.large_transfers.latest()
            && self.dictionary().is_some_and(|dictionary| dictionary.is_spreading_urgently())
            && self.route(request.range()).is_some()
            && !self.entry(command).numbering.is_in_doubt()
            && refusals::bytes_of(request) < LARGE_TRANSFER_BYTES
    }

    fn may_be_answered(&self, now: Instant, sent: &Sent) -> bool {
        self.ranges_of(sent).any(|range| self.is_delayed(now, range, sent.to))
    }

    /// Whether this node or a replica of the range is busy with a large value. A suspected node is not waited for.
    fn is_delayed(&self, now: Instant, range: RangeId, to: Destination) -> bool {
        let transfers = &self.large_transfers;
        let is_busy = now < transfers.until(self.config.me)
            || self.chain(range).is_some_and(|chain| now < transfers.until_in(chain));
        is_busy && !self.is_suspect(to)
    }

    fn is_suspect(&self, to: Destination) -> bool {
        let Some(dictionary) = self.dictionary() else { return true };
        to.node()
            .is_some_and(|node| dictionary.member(node).is_none_or(|member| member.standing == MemberState::Suspect))
    }
}
