//! Parks commands that cannot be sent yet, and resumes them when their range has a reachable head.

use std::sync::Arc;
use std::time::Duration;

use super::refusals::{self, Why};
use super::traffic::{Destination, Path, Route, Which};
use super::{Door, Effect, PARKED, PARKED_BYTES};
use crate::heartbeat::Adoption;
use keyval_messages::client::Request;
use keyval_messages::ownership::Standing;
use keyval_types::{Instant, NodeId, RangeId, Version};

/// The bounds of the exponential backoff for a range whose head refused a command, and for an unreachable node.
const SHORT: Duration = Duration::from_millis(5);
const LONG: Duration = Duration::from_millis(80);

/// After a link breaks, the cluster port waits this long for a new dictionary before it redirects clients to that node.
const SETTLE: Duration = Duration::from_millis(900);

impl Door {
    /// Parks a new command, or refuses it if too much is parked. The limit does not apply to commands that come back from a head, because
    /// those queued behind them would then run without them.
    pub(super) fn park_new(&mut self, now: Instant, which: Which, why: Why, effects: &mut Vec<Effect>) {
        let bytes = refusals::bytes_of(self.request(which));
        if self.parked.len() >= PARKED || self.parked_bytes > 0 && self.parked_bytes + bytes > PARKED_BYTES {
            return self.answer(which, refusals::overfull(), effects);
        }
        self.park(now, which, why, effects);
    }

    /// Parks a command until its range is reachable, or refuses it if its deadline has passed.
    pub(super) fn park(&mut self, now: Instant, which: Which, why: Why, effects: &mut Vec<Effect>) {
        let Some(batch) = self.batches.get_mut(&which.batch) else { return };
        let entry = &mut batch.commands[which.place as usize];
        entry.why = why;
        let Some(request) = &entry.request else { return };
        let (range, session, bytes) = (request.range, request.session, refusals::bytes_of(request));
        if batch.end <= now && !self.may_stay_parked(now, which) {
            return self.answer(which, self.refusal(which), effects);
        }
        self.parked.insert(which);
        self.parked_bytes += bytes;
        self.standing.insert((range, session));
        self.lines.of(range, session).parked.insert(which);
        self.request_creation(now, range, effects);
    }

    /// Requests the creation of a missing pinned range, unless the range is in backoff from the last request.
    fn request_creation(&mut self, now: Instant, range: RangeId, effects: &mut Vec<Effect>) {
        let is_missing = self.adoption.as_ref().is_some_and(|adoption| adoption.published.dictionary.can_create(range));
        if is_missing && self.traffic_of(range).not_before.is_none_or(|at| at <= now) {
            effects.push(Effect::CreateRange(range));
            self.hold_back(now, range);
        }
    }

    fn unpark(&mut self, which: Which) {
        let request = self.request(which);
        let (range, session, bytes) = (request.range, request.session, refusals::bytes_of(request));
        self.parked.remove(&which);
        self.parked_bytes -= bytes;
        let line = self.lines.of(range, session);
        line.parked.remove(&which);
        if line.parked.is_empty() {
            self.standing.remove(&(range, session));
            self.eased.push((range, session));
        }
    }

    pub(super) fn refuse_parked(&mut self, which: Which, overtaken: bool, effects: &mut Vec<Effect>) {
        let reply = if overtaken { refusals::overtaken() } else { self.refusal(which) };
        self.unpark(which);
        self.answer(which, reply, effects);
    }

    pub(super) fn on_withdraw(&mut self, now: Instant, session: u64, effects: &mut Vec<Effect>) {
        let parked = self.parked.iter().filter(|which| self.batches[&which.batch].session == session);
        for which in parked.copied().collect::<Vec<_>>() {
            self.refuse_parked(which, false, effects);
        }
        self.batches.values_mut().filter(|batch| batch.session == session).for_each(|batch| batch.end = now);
    }

    /// Refuses the parked commands that precede `by` in its queue. `by` may have been applied, so they would run out of order.
    pub(super) fn refuse_overtaken(&mut self, by: Which, effects: &mut Vec<Effect>) {
        let Request { range, session, .. } = *self.request(by);
        while let Some(which) = self.first_parked(range, session).filter(|which| *which < by) {
            self.refuse_parked(which, true, effects);
        }
    }

    fn first_parked(&self, range: RangeId, session: u64) -> Option<Which> {
        self.lines.get(range, session)?.parked.first().copied()
    }

    /// Starts a backoff for a range, twice as long as its last, unless one is running.
    pub(super) fn hold_back(&mut self, now: Instant, range: RangeId) {
        let traffic = self.traffic_of(range);
        if traffic.not_before.is_some_and(|at| now < at) {
            return;
        }
        traffic.pause = (traffic.pause * 2).clamp(SHORT, LONG);
        let at = now + traffic.pause;
        traffic.not_before = Some(at);
        self.retries.insert((at, range));
    }

    /// Resets a range's backoff. Returns whether one was running.
    pub(super) fn let_go(&mut self, range: RangeId) -> bool {
        let traffic = self.traffic_of(range);
        traffic.pause = Duration::ZERO;
        traffic.not_before.take().is_some_and(|at| self.retries.remove(&(at, range)))
    }

    /// Whether the head of a range has refused a command since its last successful reply.
    pub(super) fn was_held_back(&self, range: RangeId) -> bool {
        self.traffic.get(usize::from(range.0)).is_some_and(|traffic| !traffic.pause.is_zero())
    }

    /// Starts a backoff for a node, twice as long as its last, unless one is running.
    pub(super) fn block(&mut self, now: Instant, node: NodeId) {
        let path = self.paths.entry(node).or_default();
        if path.is_blocked() {
            return;
        }
        path.pause = (path.pause * 2).clamp(SHORT, LONG);
        path.blocked = Some(now + path.pause);
    }

    /// Whether a client that is redirected to this node would probably find it down.
    pub(super) fn is_unsettled(&self, now: Instant, node: NodeId) -> bool {
        let broken = self.paths.get(&node).and_then(|path| path.unsettled).is_some_and(|until| now < until);
        let roster = self.adoption.as_ref().map(|adoption| &adoption.published.dictionary.roster);
        let member = roster.and_then(|roster| roster.get(&node));
        broken || member.is_some_and(|member| member.standing == Standing::Suspect)
    }

    pub(super) fn unsettle(&mut self, now: Instant, node: NodeId) {
        let wait = SETTLE.min(self.config.park);
        self.paths.entry(node).or_default().unsettled = Some(now + wait);
    }

    pub(super) fn on_link_up(&mut self, now: Instant, peer: NodeId, effects: &mut Vec<Effect>) {
        let told = self.paths.remove(&peer).and_then(|path| path.told);
        if told.is_some() {
            self.paths.insert(peer, Path { told, ..Path::default() });
        }
        self.resume_all(now, effects);
    }

    pub(super) fn on_adopt(&mut self, now: Instant, adoption: Arc<Adoption>, effects: &mut Vec<Effect>) {
        let known = self.adoption.replace(Arc::clone(&adoption));
        self.traffic.iter_mut().for_each(|traffic| traffic.route = None);
        let known = known.as_ref().map(|known| &*known.published.dictionary);
        let version = known.map_or(Version(0), |known| known.version);
        let dictionary = &adoption.published.dictionary;
        if dictionary.version == version {
            return;
        }
        if let Some(known) = known {
            self.lessons.follow(now, known, dictionary, (self.config.me, self.config.incarnation));
        }
        self.paths.retain(|node, _| dictionary.roster.contains_key(node));
        self.forget_lost(effects, now);
        for (range, _) in dictionary.news(known).filter(|(_, chain)| chain.changed > version) {
            self.let_go(range);
        }
        self.follow_heads(now, effects);
        self.forget_replaced(now, effects);
        self.resume_all(now, effects);
    }

    /// Resumes every queue that has parked commands.
    pub(super) fn resume_all(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.resume_lines(now, self.standing.iter().copied().collect(), effects);
    }

    /// Resumes the queues of one range.
    pub(super) fn resume(&mut self, now: Instant, range: RangeId, effects: &mut Vec<Effect>) {
        self.resume_lines(now, self.standing.range((range, 0)..=(range, u64::MAX)).copied().collect(), effects);
    }

    /// Resumes the queues that were waiting for their own in-flight commands, and removes those that are now empty.
    pub(super) fn resume_eased(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let standing = self.eased.iter().filter(|line| self.standing.contains(line));
        self.resume_lines(now, standing.copied().collect(), effects);
        self.lines.end(self.eased.drain(..));
    }

    /// Resumes these queues, starting with the one that has waited longest.
    fn resume_lines(&mut self, now: Instant, mut lines: Vec<(RangeId, u64)>, effects: &mut Vec<Effect>) {
        lines.sort_by_cached_key(|(range, session)| self.first_parked(*range, *session));
        for (range, session) in lines {
            self.resume_line(now, range, session, effects);
        }
    }

    /// Sends or redirects the parked commands of a queue in order, until one must stay parked.
    fn resume_line(&mut self, now: Instant, range: RangeId, session: u64, effects: &mut Vec<Effect>) {
        let Route::To(to) = self.route(range) else { return self.request_creation(now, range, effects) };
        if self.traffic_of(range).not_before.is_some_and(|at| now < at) || self.lines.of(range, session).flying > 0 {
            return;
        }
        while let Some(which) = self.first_parked(range, session) {
            let passes_on = self.batches[&which.batch].passes_on
                || self.is_pinned(range)
                || self.lessons.spares(now, session, range);
            if !self.go_on(now, which, to, passes_on, effects) {
                return;
            }
        }
    }

    /// Sends or redirects one parked command. Returns false if it must stay parked.
    fn go_on(
        &mut self,
        now: Instant,
        which: Which,
        to: Destination,
        passes_on: bool,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if let Destination::There(node, _) = to {
            if !passes_on {
                if self.is_unsettled(now, node) {
                    return false;
                }
                self.unpark(which);
                self.send_back(now, which, node, effects);
                return true;
            }
            if self.paths.get(&node).is_some_and(Path::is_blocked) {
                return false;
            }
        }
        let is_sent = self.send(which, to);
        if is_sent {
            self.unpark(which);
        }
        is_sent
    }

    pub(super) fn on_timer(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.time_out(now, effects);
        while let Some((_, range)) = self.retries.first().copied().filter(|(at, _)| *at <= now) {
            self.retries.pop_first();
            self.traffic_of(range).not_before = None;
            self.resume(now, range, effects);
        }
        if self.open_paths(now) {
            self.resume_all(now, effects);
        }
    }

    /// Ends the expired backoffs and redirect delays of nodes. Returns whether there were any.
    fn open_paths(&mut self, now: Instant) -> bool {
        let mut opened = false;
        for path in self.paths.values_mut() {
            for end in [&mut path.blocked, &mut path.unsettled] {
                if end.is_some_and(|at| at <= now) {
                    *end = None;
                    opened = true;
                }
            }
        }
        opened
    }
}
