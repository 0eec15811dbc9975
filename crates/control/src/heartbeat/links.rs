//! Detects a broken link between two nodes that are both up.
//!
//! Any node forwards commands to any head, so every link matters, also one between nodes that share no chain and exchange no heartbeats.
//! Such nodes probe each other while they watch their link (`link_watch`).
//! A node lists each broken link among the health problems in its heartbeats. From those, the commander
//! moves heads away from the link (`ownership::avoidance`), and the status of every node names it.

use keyval_messages::node::{HealthProblem, LivenessMessage};
use keyval_messages::ownership::MemberState;
use keyval_types::{Instant, NodeId, Timing};

use super::contact::Contact;
use super::failure_detector::reconnect_time;
use super::{Effect, Heartbeat, send};

/// A peer is probed once it has been silent for this many heartbeat intervals, which leaves time for more probes before the timeout.
const PROBE_AFTER_INTERVALS: u32 = 2;

/// A link counts as broken once contact has been lost for this many failure timeouts. By then the commander has marked a peer
/// that is really down as suspect.
const BROKEN_AFTER_TIMEOUTS: u32 = 2;

impl Heartbeat {
    /// The health problems that name this node's broken and poor links, and its slow disk.
    pub(super) fn measured_problems(&self, now: Instant) -> Vec<HealthProblem> {
        let Some(timing) = self.timing() else { return Vec::new() };
        let limit = timing.failure_timeout * BROKEN_AFTER_TIMEOUTS;
        let broken = self.peers.iter().filter(|(_, peer)| {
            let is_lasting = peer.link_down_since.is_some_and(|since| now.since(since) >= limit);
            peer.contact == Contact::Lost && is_lasting && now >= peer.reconnecting_until
        });
        let broken = broken.map(|(node, _)| HealthProblem::BrokenLink(self.name(*node)));
        broken.chain(self.poor_link_problems()).chain(self.disk_problem()).collect()
    }

    /// The peers whose links are in doubt.
    pub(super) fn doubts(&self) -> &[NodeId] {
        self.link_checks.as_ref().map_or(&[], |checks| &checks.doubts)
    }

    /// On the commander: tells `ownership` what has changed about its own links.
    pub(super) fn announce_own_links(&mut self, effects: &mut Vec<Effect>) {
        if self.announced.0 != self.own_problems() {
            self.announce_self_alive(effects);
        }
        if self.announced.1 != self.doubts() {
            self.announced.1 = self.doubts().to_vec();
            effects.push(Effect::Doubts(self.me, self.announced.1.clone()));
        }
    }

    /// On the commander: tells `ownership` if the doubts in a peer's heartbeat have changed.
    pub(super) fn on_peer_doubts(&mut self, from: NodeId, doubts: &[NodeId], effects: &mut Vec<Effect>) {
        let suspicion = &mut self.peers.get_mut(&from).expect("the sender is a known peer").suspicion;
        if self.commander_since.is_some() && suspicion.doubts != doubts {
            suspicion.doubts = doubts.to_vec();
            effects.push(Effect::Doubts(from, doubts.to_vec()));
        }
    }

    /// Whether this node watches the link to `node` with probes, because no heartbeats cross it.
    pub(super) fn probes_link_to(&self, node: NodeId) -> bool {
        let commander = self.published.as_ref().and_then(|published| published.commander);
        commander.is_some_and(|commander| commander != self.me && commander != node)
            && self.is_watched(node)
            && !self.topology.neighbours.contains(&node)
            && self.is_listed_as_up(node)
    }

    /// Probes the peers that have been silent for a while, and notes since when each link is down. Runs once per heartbeat interval.
    pub(super) fn watch_links(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in nodes {
            let (is_down, is_probed) = (self.is_lost(node) && self.is_known_to_run(node), self.probes_link_to(node));
            let is_either_absent = !self.is_listed_as_up(node) || self.connected.len() <= 1;
            let peer = self.peers.get_mut(&node).expect("the peer was just listed");
            if is_either_absent {
                peer.reconnecting_until = now + reconnect_time(timing);
            }
            peer.link_down_since = is_down.then(|| peer.link_down_since.unwrap_or(now));
            // The probes of `link_quality` keep a sound link from falling silent.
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

    pub(super) fn is_listed_as_up(&self, node: NodeId) -> bool {
        let member = self.published.as_ref().and_then(|published| published.dictionary.member(node));
        member.is_some_and(|member| {
            !member.is_dead() && matches!(member.standing, MemberState::Up | MemberState::Draining)
        })
    }
}
