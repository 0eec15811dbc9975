//! Detects a broken link between two nodes that are both up.
//!
//! Any node forwards commands to any head, so every link matters, also one between nodes that share no chain and exchange no heartbeats.
//! Such nodes probe each other. A node lists each broken link among the health problems in its heartbeats. From those, the commander
//! moves heads away from the link (`ownership::broken_links`), and the status of every node names it.

use keyval_messages::node::{HealthProblem, LivenessMessage};
use keyval_messages::ownership::MemberState;
use keyval_types::{Instant, NodeId, Timing};

use super::contact::Contact;
use super::failure_detector::reconnect_time;
use super::{Effect, Heartbeat, SMALL_MESH, send};

/// A peer is probed once it has been silent for this many heartbeat intervals, which leaves time for more probes before the timeout.
const PROBE_AFTER_INTERVALS: u32 = 2;

impl Heartbeat {
    /// The health problems that name this node's broken links. A link counts as broken only once it has had time to reconnect. By then
    /// the commander has also marked a peer that is really down as suspect.
    pub(super) fn link_problems(&self, now: Instant) -> Vec<HealthProblem> {
        let Some(published) = &self.published else { return Vec::new() };
        let limit = reconnect_time(&published.dictionary.settings.timing);
        let broken = self.peers.iter().filter(|(_, peer)| {
            peer.contact == Contact::Lost && peer.link_down_since.is_some_and(|since| now.since(since) >= limit)
        });
        broken.map(|(node, _)| HealthProblem::BrokenLink(published.dictionary.name_of(*node))).collect()
    }

    /// Whether this node watches the link to `node` with probes, because no heartbeats cross it.
    pub(super) fn probes_link_to(&self, node: NodeId) -> bool {
        let commander = self.published.as_ref().and_then(|published| published.commander);
        commander.is_some_and(|commander| commander != self.me && commander != node)
            && self.peers.len() < SMALL_MESH
            && !self.topology.neighbours.contains(&node)
            && self.is_listed_as_up(node)
    }

    /// Probes the peers that have been silent for a while, and notes since when each link is down. Runs once per heartbeat interval.
    pub(super) fn watch_links(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in nodes {
            let (is_down, is_probed) = (self.is_lost(node) && self.is_known_to_run(node), self.probes_link_to(node));
            let peer = self.peers.get_mut(&node).expect("the peer was just listed");
            peer.link_down_since = is_down.then(|| peer.link_down_since.unwrap_or(now));
            if is_probed && now.since(peer.silent_since()) >= timing.heartbeat_interval() * PROBE_AFTER_INTERVALS {
                effects.push(send(node, LivenessMessage::Probe(0)));
            }
        }
    }

    /// Whether others confirm that a peer is running: the commander by its roster, or any node by naming the peer as commander. The
    /// commander itself marks a silent peer as suspect instead.
    fn is_known_to_run(&self, node: NodeId) -> bool {
        match (&self.commander_hint, self.published.as_ref().and_then(|published| published.commander)) {
            (Some(hint), _) => hint.commander == node,
            (None, Some(commander)) => commander != self.me && !self.is_lost(commander) && self.is_listed_as_up(node),
            (None, None) => false,
        }
    }

    fn is_lost(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.contact == Contact::Lost)
    }

    fn is_listed_as_up(&self, node: NodeId) -> bool {
        let member = self.published.as_ref().and_then(|published| published.dictionary.member(node));
        member.is_some_and(|member| {
            !member.is_dead() && matches!(member.standing, MemberState::Up | MemberState::Draining)
        })
    }
}
