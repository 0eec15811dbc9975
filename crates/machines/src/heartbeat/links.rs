//! Detects a broken link between two nodes that are both up.
//!
//! Any node forwards commands to any head, so every link matters, also one between nodes that share no chain and exchange no heartbeats.
//! Such nodes probe each other, and report a silent peer to the commander as neighbours do. The commander moves heads away from a
//! broken link (`ownership::broken_links`). Both ends list it among their health problems, so that the status of every node names it.

use keyval_messages::heartbeat::{FailureReason, HeartbeatMessage};
use keyval_messages::ownership::MemberState;
use keyval_types::{Instant, NodeId, Timing};

use super::contact::Contact;
use super::{Effect, Heartbeat, SMALL_MESH, send};
use crate::links;

/// A peer is probed once it has been silent for this many heartbeat intervals, which leaves time for more probes before the timeout.
const PROBE_AFTER_INTERVALS: u32 = 2;

/// A link counts as broken after this many failure timeouts. By then the commander has marked a peer that is really down as suspect.
const BROKEN_AFTER_TIMEOUTS: u32 = 4;

impl Heartbeat {
    /// The health problems that name this node's broken links.
    pub(crate) fn link_problems(&self, now: Instant) -> Vec<String> {
        let Some(published) = &self.published else { return Vec::new() };
        let dictionary = &published.dictionary;
        let limit = dictionary.settings.timing.failure_timeout * BROKEN_AFTER_TIMEOUTS;
        // Without a working commander, nobody would tell this node that a peer is down.
        let is_lost = |node: &NodeId| self.peers.get(node).is_some_and(|peer| peer.contact == Contact::Lost);
        let commander = self.commander_hint.as_ref().map(|hint| hint.commander).or(published.commander);
        let Some(commander) = commander.filter(|commander| *commander != self.me) else { return Vec::new() };
        let can_judge =
            |node: NodeId| if is_lost(&commander) { node == commander && self.commander_hint.is_some() } else { true };
        let broken = self.peers.iter().filter(|(node, peer)| {
            is_lost(node)
                && can_judge(**node)
                && self.is_listed_as_up(**node)
                && now.since(peer.silent_since()) >= limit
        });
        broken.map(|(node, _)| links::describe(&dictionary.name_of(*node))).collect()
    }

    /// Whether this node watches the link to `node` with probes, because no heartbeats cross it.
    pub(super) fn probes_link_to(&self, node: NodeId) -> bool {
        let commander = self.published.as_ref().and_then(|published| published.commander);
        commander.is_some_and(|commander| commander != self.me && commander != node)
            && self.peers.len() < SMALL_MESH
            && !self.topology.neighbours.contains(&node)
            && self.is_listed_as_up(node)
    }

    /// Probes the peers that have been silent for a while, and reports those that stay silent. Runs once per heartbeat interval.
    pub(super) fn probe_links(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        let watched: Vec<NodeId> = self.peers.keys().copied().filter(|node| self.probes_link_to(*node)).collect();
        for node in watched {
            let peer = &self.peers[&node];
            if now.since(peer.silent_since()) >= timing.heartbeat_interval() * PROBE_AFTER_INTERVALS {
                effects.push(send(node, HeartbeatMessage::Probe(0)));
            }
            if peer.contact == Contact::Lost && !peer.suspicion.was_reported_since(now - timing.failure_timeout) {
                self.on_unreachable(now, node, FailureReason::NoBeacon, effects);
            }
        }
    }

    fn is_listed_as_up(&self, node: NodeId) -> bool {
        let member = self.published.as_ref().and_then(|published| published.dictionary.member(node));
        member.is_some_and(|member| {
            !member.is_dead() && matches!(member.standing, MemberState::Up | MemberState::Draining)
        })
    }
}
