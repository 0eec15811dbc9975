//! Settles sent commands when their outcome arrives, their link breaks, the dictionary changes, or they time out.

use std::collections::BTreeSet;
use std::time::Duration;

use super::refusals::{self, Why};
use super::traffic::{Destination, Route, Sent, Which};
use super::{Door, Effect};
use keyval_faults::planted::{self, Bug};
use keyval_messages::client::{NotApplied, Outcome, Reply, Request};
use keyval_messages::ownership::Standing;
use keyval_types::{Instant, NodeId, RangeId};

impl Door {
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
        if peer == node_of(sent.to) {
            let slots = sent.slots.get_mut(from as usize..).unwrap_or_default();
            for (slot, outcome) in slots.iter_mut().zip(outcomes) {
                let Some(which) = slot.take() else { continue };
                sent.open -= 1;
                self.on_outcome(now, (which, sent.to), outcome, effects);
            }
            if let Some(path) = peer.and_then(|peer| self.paths.get_mut(&peer)) {
                path.pause = Duration::ZERO;
            }
        }
        if sent.open > 0 {
            self.sent.insert(id, sent);
        }
    }

    fn on_outcome(
        &mut self,
        now: Instant,
        (which, to): (Which, Destination),
        outcome: Outcome,
        effects: &mut Vec<Effect>,
    ) {
        let (range, write) = self.land(which);
        // Only the current head's outcomes affect the range's backoff. If the head has changed since, the new one is tried at once.
        let is_of_head = |door: &Self| door.route(range) == Route::To(to);
        let why = match outcome {
            Outcome::Replied(reply) => {
                self.conclude(which, reply, effects);
                if self.was_held_back(range) && is_of_head(self) && self.let_go(range) {
                    self.resume(now, range, effects);
                }
                return;
            }
            Outcome::Uncertain if write => {
                return self.on_unknown_outcome(now, which, refusals::unconfirmed(), effects);
            }
            Outcome::Uncertain | Outcome::NotApplied(NotApplied::NotHead(_)) => Why::Moving,
            Outcome::NotApplied(NotApplied::Held) => Why::Held,
            Outcome::NotApplied(NotApplied::Busy) => Why::Busy,
        };
        // A head that timed out holding this command has served others meanwhile, so the range needs no backoff.
        if is_of_head(self) && why != Why::Held {
            self.hold_back(now, range);
        }
        self.park(now, which, why, effects);
    }

    /// Replies to a command that was applied, or may have been.
    pub(super) fn conclude(&mut self, which: Which, reply: Reply, effects: &mut Vec<Effect>) {
        if !self.standing.is_empty() {
            self.refuse_overtaken(which, effects);
        }
        self.answer(which, reply, effects);
    }

    pub(super) fn on_not_sent(&mut self, now: Instant, peer: NodeId, id: u64, effects: &mut Vec<Effect>) {
        let Some(sent) = self.sent.get(&id).filter(|sent| node_of(sent.to) == Some(peer)) else { return };
        assert!(sent.open > 0, "nothing of it is waited for");
        let sent = self.sent.remove(&id).expect("just seen");
        self.block(now, peer);
        self.tell_unreachable(now, peer, effects);
        for which in sent.slots.into_iter().flatten() {
            self.land(which);
            self.park(now, which, Why::Unreachable, effects);
        }
    }

    pub(super) fn on_link_down(&mut self, now: Instant, peer: NodeId, effects: &mut Vec<Effect>) {
        self.block(now, peer);
        self.unsettle(now, peer);
        let reply = refusals::link_broke(&self.name(peer));
        if self.lose(now, &reply, effects, |sent| node_of(sent.to) == Some(peer)) {
            self.tell_unreachable(now, peer, effects);
        }
        // A read that was just parked may already have another head.
        self.resume_all(now, effects);
    }

    /// Stops waiting for incarnations that the dictionary now marks as dead.
    pub(super) fn forget_lost(&mut self, effects: &mut Vec<Effect>, now: Instant) {
        let waited = self.sent.values().filter_map(|sent| match sent.to {
            Destination::There(node, life) => Some((node, life)),
            Destination::Here => None,
        });
        let lost: BTreeSet<_> = waited.filter(|(node, life)| !self.may_live(*node, *life)).collect();
        for (node, life) in lost {
            let reply = refusals::life_ended(&self.name(node));
            self.lose(now, &reply, effects, |sent| sent.to == Destination::There(node, life));
        }
    }

    /// Stops waiting for a suspected node once all the ranges asked of it have other heads. Otherwise a client whose write was
    /// forwarded to a frozen node would wait for its timeout, long after the failover.
    pub(super) fn forget_replaced(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let replaced = self.sent.iter().filter_map(|(id, sent)| Some((*id, self.replaced_suspect(sent)?)));
        for (id, node) in replaced.collect::<Vec<_>>() {
            let sent = self.sent.remove(&id).expect("just seen");
            self.lose_one(now, sent, &refusals::life_ended(&self.name(node)), effects);
        }
    }

    /// The receiver of `sent`, if it is suspect and none of its unanswered commands would be sent to it again.
    fn replaced_suspect(&self, sent: &Sent) -> Option<NodeId> {
        let node = node_of(sent.to)?;
        let is_suspect = self.adoption.as_ref()?.published.dictionary.member(node)?.standing == Standing::Suspect;
        let has_moved =
            |which: &Which| matches!(self.route(self.request(*which).range), Route::To(head) if head != sent.to);
        (is_suspect && sent.slots.iter().flatten().all(has_moved)).then_some(node)
    }

    /// A sent batch has timed out.
    pub(super) fn give_up_waiting(&mut self, now: Instant, id: u64, effects: &mut Vec<Effect>) {
        let sent = self.sent.remove(&id).expect("the batch is outstanding");
        let peer = node_of(sent.to);
        let name = peer.map_or_else(|| "this node's store".to_owned(), |node| self.name(node));
        self.lose_one(now, sent, &refusals::unanswered(&name), effects);
        if let Some(node) = peer {
            self.tell_unreachable(now, node, effects);
        }
    }

    /// Abandons all sent messages that match `lost`. Returns whether there were any.
    fn lose(&mut self, now: Instant, reply: &Reply, effects: &mut Vec<Effect>, lost: impl Fn(&Sent) -> bool) -> bool {
        let ids: Vec<u64> = self.sent.iter().filter(|(_, sent)| lost(sent)).map(|(id, _)| *id).collect();
        for id in &ids {
            let sent = self.sent.remove(id).expect("just seen");
            self.lose_one(now, sent, reply, effects);
        }
        !ids.is_empty()
    }

    /// Abandons a message whose reply will never come. Its writes may have been applied; its reads are parked to be resent.
    fn lose_one(&mut self, now: Instant, sent: Sent, reply: &Reply, effects: &mut Vec<Effect>) {
        for which in sent.slots.into_iter().flatten() {
            let (_, write) = self.land(which);
            if write && !planted::is(Bug::Resent) {
                self.on_unknown_outcome(now, which, reply.clone(), effects);
            } else {
                self.park(now, which, Why::Unreachable, effects);
            }
        }
    }

    /// Resends in-flight reads at once if their range has a new head, and ignores the old head's late replies. Writes keep waiting.
    pub(super) fn follow_heads(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        for (id, mut sent) in std::mem::take(&mut self.sent) {
            self.call_back_reads(now, &mut sent, effects);
            if sent.open > 0 {
                self.sent.insert(id, sent);
            }
        }
    }

    /// Takes back the reads of one message, from the end up to each queue's last write: an earlier read must not see that write.
    fn call_back_reads(&mut self, now: Instant, sent: &mut Sent, effects: &mut Vec<Effect>) {
        let mut stay = BTreeSet::new();
        for slot in sent.slots.iter_mut().rev() {
            let Some(which) = *slot else { continue };
            let Request { range, session, write, .. } = *self.request(which);
            let has_moved = matches!(self.route(range), Route::To(head) if head != sent.to);
            if has_moved && write {
                stay.insert((range, session));
            }
            if has_moved && !stay.contains(&(range, session)) {
                (*slot, sent.open) = (None, sent.open - 1);
                self.land(which);
                self.park(now, which, Why::Moving, effects);
            }
        }
    }

    /// Marks a command as no longer in flight. Returns its range, and whether it is a write.
    fn land(&mut self, which: Which) -> (RangeId, bool) {
        let Request { range, session, write, .. } = *self.request(which);
        let line = self.lines.of(range, session);
        line.flying -= 1;
        if line.flying == 0 {
            self.eased.push((range, session));
        }
        (range, write)
    }

    fn tell_unreachable(&mut self, now: Instant, node: NodeId, effects: &mut Vec<Effect>) {
        let Some(adoption) = &self.adoption else { return };
        let beat = adoption.published.dictionary.settings.timing.beat();
        let path = self.paths.entry(node).or_default();
        if path.told.is_none_or(|told| told + beat <= now) {
            path.told = Some(now);
            effects.push(Effect::Unreachable(node));
        }
    }
}

fn node_of(to: Destination) -> Option<NodeId> {
    match to {
        Destination::Here => None,
        Destination::There(node, _) => Some(node),
    }
}
