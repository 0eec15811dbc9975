//! Settles sent commands when their outcome arrives, their link breaks, the dictionary changes, or they time out.

use std::collections::BTreeSet;
use std::time::Duration;

use super::refusals::{self, ParkReason};
use super::resending::is_head_lost;
use super::state::{CommandId, Destination, Sent};
use super::{Effect, Router};
use keyval_dictionary::Dictionary;
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::request::{NotApplied, Outcome, RangeRequest};
use keyval_messages::response::Response;
use keyval_types::{Instant, NodeId, RangeId};

impl Router {
    /// Handles the outcomes of a message that was sent to `peer`, or to the local stores if that is `None`.
    pub(super) fn on_outcomes(
        &mut self,
        now: Instant,
        peer: Option<NodeId>,
        id: u64,
        from: u32,
        outcomes: Vec<Outcome>,
        effects: &mut Vec<Effect>,
    ) {
        // The reply is late, or came over a link to another incarnation. No command waits for it.
        let Some(mut sent) = self.sent.remove(&id) else { return };
        if peer == sent.to.node() {
            let slots = sent.slots.get_mut(from as usize..).unwrap_or_default();
            for (slot, outcome) in slots.iter_mut().zip(outcomes) {
                let Some(command) = slot.take() else { continue };
                sent.outstanding -= 1;
                self.on_outcome(now, (command, sent.to), outcome, effects);
            }
            if let Some(link) = peer.and_then(|peer| self.links.get_mut(&peer)) {
                link.backoff = Duration::ZERO;
            }
        }
        if sent.is_awaited() {
            self.sent.insert(id, sent);
        }
    }

    fn on_outcome(
        &mut self,
        now: Instant,
        (command, to): (CommandId, Destination),
        outcome: Outcome,
        effects: &mut Vec<Effect>,
    ) {
        let (range, write) = self.end_flight(command);
        // Only the current head's outcomes affect the range's backoff. If the head has changed since, the new one is tried at once.
        let is_of_head = |router: &Self| router.route(range) == Some(to);
        let reason = match outcome {
            Outcome::Replied(reply) => return self.on_response(now, (command, to), reply.into(), effects),
            Outcome::Rejected(rejection) => return self.on_response(now, (command, to), rejection.into(), effects),
            Outcome::Uncertain if self.entry(command).numbering.has_id() => {
                if is_of_head(self) {
                    self.back_off_range(now, range);
                }
                return self.park_in_doubt(now, command, refusals::unconfirmed(), effects);
            }
            Outcome::Uncertain if write => {
                return self.on_unknown_outcome(command, refusals::unconfirmed(), effects);
            }
            Outcome::NotApplied(NotApplied::Locked) => return self.on_locked(now, command, true, effects),
            Outcome::NotApplied(NotApplied::LockedNoRoom) => return self.on_locked(now, command, false, effects),
            Outcome::Uncertain | Outcome::NotApplied(NotApplied::NotHead(_)) => ParkReason::Moving,
            Outcome::NotApplied(NotApplied::Held) => ParkReason::Held,
            Outcome::NotApplied(NotApplied::Busy) => ParkReason::Busy,
        };
        // `Held` means that this one command timed out at a head that has served others meanwhile, so the range needs no backoff.
        if is_of_head(self) && reason != ParkReason::Held {
            self.back_off_range(now, range);
        }
        self.park(now, command, reason, effects);
    }

    /// Gives up on a write without a number that may have been applied, such as a pull.
    fn on_unknown_outcome(&mut self, command: CommandId, reply: Reply, effects: &mut Vec<Effect>) {
        self.refuse_overtaken(command, effects);
        self.refuse(command, reply, effects);
    }

    fn on_response(
        &mut self,
        now: Instant,
        (command, to): (CommandId, Destination),
        response: Response,
        effects: &mut Vec<Effect>,
    ) {
        let range = self.request(command).range();
        self.on_head_response(now, command, response, effects);
        let has_backoff = !self.range_state(range).backoff.is_zero();
        if has_backoff && self.route(range) == Some(to) && self.reset_backoff(range) {
            self.resume(now, range, effects);
        }
    }

    pub(super) fn on_not_sent(&mut self, now: Instant, peer: NodeId, id: u64, effects: &mut Vec<Effect>) {
        let Some(sent) = self.sent.get(&id).filter(|sent| sent.to.node() == Some(peer)) else { return };
        assert!(sent.is_awaited(), "a sent message has no outstanding outcome");
        let sent = self.sent.remove(&id).expect("the entry was just looked up");
        // A link that is being dialled takes no raw commands, but may still take them as requests.
        if let Some(message) = sent.raw {
            return self.end_raw(message, effects, |_, _| {});
        }
        self.back_off_node(now, peer);
        self.report_unreachable(now, peer, effects);
        for command in sent.slots.into_iter().flatten() {
            self.end_flight(command);
            self.park(now, command, ParkReason::Unreachable, effects);
        }
    }

    pub(super) fn on_link_down(&mut self, now: Instant, peer: NodeId, effects: &mut Vec<Effect>) {
        self.back_off_node(now, peer);
        self.abandon_link(now, peer, |_| true, effects);
        // Retry the held commands now: the range of a read that was just taken back for resending may already have another head.
        self.resume_all(now, effects);
    }

    /// Abandons the messages to a peer that were on a connection which has broken.
    pub(super) fn abandon_link(
        &mut self,
        now: Instant,
        peer: NodeId,
        was_on_link: impl Fn(&Sent) -> bool,
        effects: &mut Vec<Effect>,
    ) {
        let lost = self.sent.iter().filter(|(_, sent)| sent.to.node() == Some(peer) && was_on_link(sent));
        let ids: Vec<u64> = lost.map(|(id, _)| *id).collect();
        let reply = refusals::link_broke(&self.name(peer));
        for id in &ids {
            self.abandon(now, *id, &reply, effects);
        }
        if !ids.is_empty() {
            self.report_unreachable(now, peer, effects);
        }
    }

    /// The ranges of the commands of a message that have no outcome yet.
    pub(super) fn ranges_of(&self, sent: &Sent) -> impl Iterator<Item = RangeId> {
        let of_requests = sent.slots.iter().flatten().map(|command| self.request(*command).range());
        of_requests.chain(sent.raw.as_ref().map(|message| message.shard().first_range()))
    }

    /// Stops waiting for the replies of the heads that are lost according to a new dictionary.
    pub(super) fn abandon_lost(&mut self, now: Instant, dictionary: &Dictionary, effects: &mut Vec<Effect>) {
        let lost = self.sent.iter().filter_map(|(id, sent)| {
            let Destination::There(node, incarnation) = sent.to else { return None };
            let is_lost = is_head_lost(dictionary, (node, incarnation), self.ranges_of(sent))
                || sent.raw.as_ref().is_some_and(|message| self.is_outdated(message, node));
            is_lost.then_some((*id, node))
        });
        for (id, node) in lost.collect::<Vec<_>>() {
            self.abandon(now, id, &refusals::head_lost(&self.name(node)), effects);
        }
    }

    /// Abandons a sent batch of commands that has timed out, and reports the node that it went to as unreachable.
    pub(super) fn give_up_waiting(&mut self, now: Instant, id: u64, effects: &mut Vec<Effect>) {
        let to = self.sent[&id].to;
        self.abandon(now, id, &refusals::unanswered(&self.name_of(to)), effects);
        if let Some(node) = to.node() {
            self.report_unreachable(now, node, effects);
        }
    }

    /// Abandons a message whose reply will never come. Its numbered commands and its reads are held to be resent.
    pub(super) fn abandon(&mut self, now: Instant, id: u64, reply: &Reply, effects: &mut Vec<Effect>) {
        let sent = self.sent.remove(&id).expect("the message is outstanding");
        if let Some(message) = sent.raw {
            return self.on_raw_lost(now, sent.at, message, reply, effects);
        }
        for command in sent.slots.into_iter().flatten() {
            let (_, write) = self.end_flight(command);
            if self.entry(command).numbering.has_id() {
                self.park_in_doubt(now, command, reply.clone(), effects);
            } else if write && !planted::is(Bug::Resent) {
                self.on_unknown_outcome(command, reply.clone(), effects);
            } else {
                self.park(now, command, ParkReason::Unreachable, effects);
            }
        }
    }

    /// Resends in-flight reads and numbered writes at once if their range has a new head, and ignores the old head's late replies.
    pub(super) fn reroute(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for (id, mut sent) in std::mem::take(&mut self.sent) {
            self.take_back(now, &mut sent, effects);
            if sent.is_awaited() {
                self.sent.insert(id, sent);
            }
        }
    }

    /// Takes back the commands of a sent message whose ranges have a new head, so that they can be resent. A write stays if it has no
    /// number or no time left, or is at a local store, which is sure to reply. The commands ahead of it in its queue then stay too.
    fn take_back(&mut self, now: Instant, sent: &mut Sent, effects: &mut Vec<Effect>) {
        let (mut stay, mut in_doubt) = (BTreeSet::new(), BTreeSet::new());
        let peer = sent.to.node();
        for slot in sent.slots.iter_mut().rev() {
            let Some(command) = *slot else { continue };
            let range = self.request(command).range();
            let RangeRequest { session, write, .. } = *self.request(command);
            let (queue, has_id) = ((range, session), self.entry(command).numbering.has_id());
            if self.route(range).is_none_or(|head| head == sent.to) || stay.contains(&queue) {
                continue;
            }
            if write {
                if !self.can_take_back(command) || peer.is_none() || self.command_deadline(command) <= now {
                    stay.insert(queue);
                    continue;
                }
                in_doubt.insert(queue);
            }
            (*slot, sent.outstanding) = (None, sent.outstanding - 1);
            self.end_flight(command);
            match peer.filter(|_| has_id && in_doubt.contains(&queue)) {
                Some(node) => self.park_in_doubt(now, command, refusals::head_lost(&self.name(node)), effects),
                None => self.park(now, command, ParkReason::Moving, effects),
            }
        }
    }

    /// Marks a command as no longer in flight. Returns its range, and whether it is a write.
    fn end_flight(&mut self, command: CommandId) -> (RangeId, bool) {
        let range = self.request(command).range();
        let RangeRequest { session, write, .. } = *self.request(command);
        let queue = self.queues.get_or_create(range, session);
        queue.in_flight -= 1;
        if queue.in_flight == 0 {
            self.unblocked.push((range, session));
        }
        (range, write)
    }

    fn report_unreachable(&mut self, now: Instant, node: NodeId, effects: &mut Vec<Effect>) {
        let Some(dictionary) = self.dictionary() else { return };
        let beat = dictionary.settings.timing.heartbeat_interval();
        let link = self.links.entry(node).or_default();
        if link.last_reported.is_none_or(|reported| reported + beat <= now) {
            link.last_reported = Some(now);
            effects.push(Effect::Unreachable(node));
        }
    }
}
