//! Parks (holds) commands that cannot be sent yet, and sends them once their range has a reachable head.

use std::sync::Arc;
use std::time::Duration;

use super::refusals::{self, ParkReason};
use super::state::{CommandId, LinkState};
use super::{Action, Effect, MAX_PARKED, MAX_PARKED_BYTES, Router};
use keyval_dictionary::Adoption;
use keyval_messages::response::{Rejection, Response};
use keyval_types::{Instant, NodeId, RangeId, Version};

/// The bounds of the exponential backoff for a range whose head refused a command, and for an unreachable node.
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(80);

impl Router {
    /// Holds a new command until it can be sent, or refuses it if too many commands or bytes are held. The limit does not apply to
    /// commands that are in doubt or that a head returns as not applied, because those were accepted before.
    pub(super) fn park_new(&mut self, now: Instant, command: CommandId, reason: ParkReason, effects: &mut Vec<Effect>) {
        let bytes = refusals::bytes_of(self.request(command));
        let is_full =
            self.parked.len() >= MAX_PARKED || self.parked_bytes > 0 && self.parked_bytes + bytes > MAX_PARKED_BYTES;
        if is_full && !self.entry(command).numbering.has_id() {
            return self.refuse(command, refusals::too_many_parked(), effects);
        }
        self.park(now, command, reason, effects);
    }

    /// Holds a command until its range has a reachable head, or refuses it if its deadline has passed or a write ahead of it has
    /// failed.
    pub(super) fn park(&mut self, now: Instant, command: CommandId, reason: ParkReason, effects: &mut Vec<Effect>) {
        self.entry_mut(command).park_reason = reason;
        let request = self.request(command);
        let range = request.range();
        let session = request.session;
        let bytes = refusals::bytes_of(request);
        let deadline = self.command_deadline(command);
        if deadline <= now && !self.may_stay_parked(now, command) || self.is_withdrawn(command) {
            return self.refuse(command, self.refusal(command), effects);
        }
        if self.is_behind_failure(command) {
            return self.refuse(command, Rejection::BehindFailure, effects);
        }
        self.check_parked_at(command, deadline);
        self.parked_bytes += bytes;
        self.parked_queues.insert((range, session));
        self.queues.get_or_create(range, session).parked.insert(command);
        self.request_creation(now, range, effects);
    }

    /// Asks for the missing range of a pinned (single-range) database to be created, unless the backoff from the last request is
    /// still running.
    fn request_creation(&mut self, now: Instant, range: RangeId, effects: &mut Vec<Effect>) {
        let is_missing = self.dictionary().is_some_and(|known| known.can_create(range));
        if is_missing && self.range_state(range).not_before.is_none_or(|at| at <= now) {
            effects.push(Effect::CreateRange(range));
            self.back_off_range(now, range);
        }
    }

    fn unpark(&mut self, command: CommandId) {
        let request = self.request(command);
        let range = request.range();
        let session = request.session;
        let bytes = refusals::bytes_of(request);
        self.parked.remove(&(self.entry(command).check_at, command));
        self.parked_bytes -= bytes;
        let queue = self.queues.get_or_create(range, session);
        queue.parked.remove(&command);
        if queue.parked.is_empty() {
            self.parked_queues.remove(&(range, session));
            self.unblocked.push((range, session));
        }
    }

    pub(super) fn refuse_parked(&mut self, command: CommandId, error: impl Into<Response>, effects: &mut Vec<Effect>) {
        self.unpark(command);
        self.refuse(command, error, effects);
    }

    pub(super) fn on_withdraw(&mut self, session: u64, effects: &mut Vec<Effect>) {
        let mut commands = Vec::new();
        for (number, batch) in self.batches.iter_mut().filter(|(_, batch)| batch.session == session) {
            batch.is_withdrawn = true;
            let unanswered = (0..).zip(&batch.commands).filter(|(_, entry)| entry.request.is_some());
            commands.extend(unanswered.map(|(index, entry)| (entry.check_at, CommandId { batch: *number, index })));
        }
        for (check_at, command) in commands {
            if self.parked.contains(&(check_at, command)) && self.is_withdrawn(command) {
                self.refuse_parked(command, self.refusal(command), effects);
            }
        }
    }

    /// Whether a command must not be sent again. A write in doubt must, because its reply may have
    /// the only copy of an element.
    fn is_withdrawn(&self, command: CommandId) -> bool {
        self.batches[&command.batch].is_withdrawn && self.uncertain_reply(command).is_none()
    }

    fn first_parked(&self, range: RangeId, session: u64) -> Option<CommandId> {
        self.queues.get(range, session)?.parked.first().copied()
    }

    /// Starts a backoff for a range, twice as long as its last, unless one is running.
    pub(super) fn back_off_range(&mut self, now: Instant, range: RangeId) {
        let state = self.range_state(range);
        if state.not_before.is_some_and(|at| now < at) {
            return;
        }
        state.backoff = (state.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        let at = now + state.backoff;
        state.not_before = Some(at);
        self.retries.insert((at, range));
    }

    /// Resets a range's backoff. Returns whether one was running.
    pub(super) fn reset_backoff(&mut self, range: RangeId) -> bool {
        let state = self.range_state(range);
        state.backoff = Duration::ZERO;
        state.not_before.take().is_some_and(|at| self.retries.remove(&(at, range)))
    }

    /// Starts a backoff for a node, twice as long as its last, unless one is running.
    pub(super) fn back_off_node(&mut self, now: Instant, node: NodeId) {
        let link = self.links.entry(node).or_default();
        if link.is_blocked() {
            return;
        }
        link.backoff = (link.backoff * 2).clamp(MIN_BACKOFF, MAX_BACKOFF);
        link.blocked_until = Some(now + link.backoff);
    }

    pub(super) fn on_link_up(&mut self, now: Instant, peer: NodeId, effects: &mut Vec<Effect>) {
        let last_reported = self.links.remove(&peer).and_then(|link| link.last_reported);
        if last_reported.is_some() {
            self.links.insert(peer, LinkState { last_reported, ..LinkState::default() });
        }
        self.resume_all(now, effects);
    }

    pub(super) fn on_adopt(&mut self, now: Instant, adoption: Arc<Adoption>, effects: &mut Vec<Effect>) {
        let known = self.adoption.replace(Arc::clone(&adoption));
        let known = known.as_ref().map(|known| &*known.published.dictionary);
        let version = known.map_or(Version(0), |known| known.version);
        let dictionary = &adoption.published.dictionary;
        if dictionary.version == version {
            return;
        }
        self.links.retain(|node, _| dictionary.roster.contains_key(node));
        self.abandon_lost(now, dictionary, effects);
        for (range, _) in dictionary.changed_ranges(known).filter(|(_, chain)| chain.changed > version) {
            self.reset_backoff(range);
        }
        self.reroute(now, effects);
        self.resume_all(now, effects);
    }

    /// Tries to send all held commands.
    pub(super) fn resume_all(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.resume_queues(now, self.parked_queues.iter().copied().collect(), effects);
    }

    /// Tries to send the held commands of all sessions for one range.
    pub(super) fn resume(&mut self, now: Instant, range: RangeId, effects: &mut Vec<Effect>) {
        self.resume_queues(now, self.parked_queues.range((range, 0)..=(range, u64::MAX)).copied().collect(), effects);
    }

    /// Tries to send the commands that were held behind in-flight ones of the same session and range, and removes the queues that
    /// are now empty.
    pub(super) fn resume_unblocked(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.refuse_behind_failures(effects);
        let parked = self.unblocked.iter().filter(|queue| self.parked_queues.contains(queue));
        self.resume_queues(now, parked.copied().collect(), effects);
        self.queues.remove_empty(self.unblocked.drain(..));
    }

    /// Tries to send the held commands of these (range, session) queues, starting with the queue that has waited longest.
    fn resume_queues(&mut self, now: Instant, mut queues: Vec<(RangeId, u64)>, effects: &mut Vec<Effect>) {
        self.refuse_behind_failures(effects);
        queues.sort_by_cached_key(|(range, session)| self.first_parked(*range, *session));
        for (range, session) in queues {
            self.resume_queue(now, range, session, effects);
        }
    }

    /// Sends one session's held commands for a range in order, until one must keep waiting.
    fn resume_queue(&mut self, now: Instant, range: RangeId, session: u64, effects: &mut Vec<Effect>) {
        if self.route(range).is_none() {
            return self.request_creation(now, range, effects);
        }
        if self.range_state(range).not_before.is_some_and(|at| now < at)
            || self.queues.get(range, session).is_some_and(|queue| queue.in_flight > 0 || now < queue.paused_until)
        {
            return;
        }
        while let Some(command) = self.first_parked(range, session) {
            match self.decide(now, range) {
                Action::Send(to) if self.send(command, to) => self.unpark(command),
                Action::Send(_) | Action::Park(_) => return,
            }
        }
    }

    pub(super) fn on_timer(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.time_out(now, effects);
        while let Some((_, range)) = self.retries.first().copied().filter(|(at, _)| *at <= now) {
            self.retries.pop_first();
            self.range_state(range).not_before = None;
            self.resume(now, range, effects);
        }
        while let Some((_, range, session)) = self.paused_queues.first().copied().filter(|(at, ..)| *at <= now) {
            self.paused_queues.pop_first();
            self.unblocked.push((range, session));
        }
        if self.expire_link_backoffs(now) {
            self.resume_all(now, effects);
        }
    }

    /// Ends the expired backoffs of nodes. Returns whether there were any.
    fn expire_link_backoffs(&mut self, now: Instant) -> bool {
        let mut opened = false;
        for link in self.links.values_mut() {
            opened |= link.blocked_until.take_if(|at| *at <= now).is_some();
        }
        opened
    }
}
