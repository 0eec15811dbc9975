//! What this node itself observes of the others, for status replies, metrics and the reports of broken links.
//!
//! Only a commander can mark a node as suspect in the dictionary. A mesh that has lost its majority has none, so the dictionary alone
//! would show dead nodes as up for as long as the outage lasts.

use std::sync::Arc;

use super::{Heartbeat, SMALL_MESH};
use keyval_dictionary::Published;
use keyval_messages::ownership::{Member, MemberState};
use keyval_types::{Instant, NodeId, Timing};

/// Whether a peer's heartbeats reach this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    /// The peer has no reason to send heartbeats to this node, so its silence means nothing.
    NotExpected,
    /// The peer should send heartbeats. Its silence counts from this instant.
    ExpectedSince(Instant),
    /// The peer has been silent for a failure timeout, or its process has exited.
    Lost,
}

impl Heartbeat {
    /// `published`, corrected by what this node observes: a node that it has lost contact with is suspect, and the listed incarnation
    /// of a node that has restarted is dead. Returns the same `Arc` if there is nothing to correct.
    pub fn observed(&self, published: &Arc<Published>) -> Arc<Published> {
        let mut observed = Arc::clone(published);
        for member in published.dictionary.roster.values() {
            let (standing, dead) = (self.observed_standing(member), self.has_restarted(member));
            if standing == member.standing && (!dead || member.is_dead()) {
                continue;
            }
            let dictionary = Arc::make_mut(&mut Arc::make_mut(&mut observed).dictionary);
            let corrected = dictionary.roster.get_mut(&member.node.id).expect("a copy of the same roster");
            corrected.standing = standing;
            corrected.dead = if dead { Some(member.node.incarnation) } else { member.dead };
        }
        observed
    }

    fn observed_standing(&self, member: &Member) -> MemberState {
        match self.peers.get(&member.node.id) {
            Some(peer) if peer.contact == Contact::Lost => MemberState::Suspect,
            Some(_) if member.standing != MemberState::Suspect && self.has_restarted(member) => MemberState::Joining,
            _ => member.standing,
        }
    }

    fn has_restarted(&self, member: &Member) -> bool {
        let own = (member.node.id == self.me).then_some(self.incarnation);
        let running = own.or_else(|| self.peers.get(&member.node.id).map(|peer| peer.incarnation));
        running.is_some_and(|running| running > member.node.incarnation)
    }

    /// Updates each peer's [`Contact`], which says whether its heartbeats arrive. Runs once per heartbeat interval.
    pub(super) fn review_contact(&mut self, now: Instant, timing: &Timing) {
        let expected: Vec<bool> = self.peers.keys().map(|node| self.expects_heartbeats(*node)).collect();
        for (peer, is_expected) in self.peers.values_mut().zip(expected) {
            peer.contact = match peer.contact {
                _ if !is_expected => Contact::NotExpected,
                Contact::NotExpected => Contact::ExpectedSince(now),
                Contact::ExpectedSince(since)
                    if peer.gone || now.since(since.max(peer.silent_since())) >= timing.failure_timeout =>
                {
                    Contact::Lost
                }
                contact => contact,
            };
        }
    }

    /// Whether a live `node` would send heartbeats to this one (the converse of `wanted_targets`), or reply to its probes.
    fn expects_heartbeats(&self, node: NodeId) -> bool {
        let Some(published) = &self.published else { return false };
        self.topology.neighbours.contains(&node)
            || self.probes_link_to(node)
            || match published.commander {
                Some(commander) => commander == self.me || commander == node,
                None => self.peers.len() < SMALL_MESH || published.seats.is_voter(self.me),
            }
    }
}
