//! Decides which links this node watches with probes and keepalives.
//!
//! A small mesh watches every link. In a larger one that would make an idle node's work grow with
//! the mesh, so a node watches the links that matter now:
//!
//! - those that failover needs: to the nodes that share a chain with it, to the commander, and
//!   between voters;
//! - those that have recently carried commands;
//! - those that have shown a fault, until they are sound again;
//! - one more at a time, in turn, so that a fault of an unused link is found too.
//!
//! Only the sender knows of commands that do not arrive, and only the receiver sees that keepalives
//! are missing. So a node asks its peer to watch the link too.

use keyval_messages::node::LivenessMessage;
use keyval_types::{Instant, NodeId, Timing};

use super::contact::Contact;
use super::{Effect, Heartbeat, SMALL_MESH, send};

/// A mesh of up to this many nodes watches every link.
const FULLY_WATCHED_MESH: usize = 12;

/// For how many failure timeouts a link is watched after it has last carried a command.
const USE_TIMEOUTS: u32 = 20;

/// How many failure timeouts a link's turn lasts.
const TURN_TIMEOUTS: u32 = 4;

/// Whether and why this node watches one link.
#[derive(Debug, Default)]
pub(super) struct LinkWatch {
    is_suspended: bool,
    /// Until when the link counts as being in use.
    used_until: Instant,
    /// Until when the peer wants the link to be watched.
    requested_until: Instant,
    /// Until when the link is not judged, because the peer may not have begun to watch it.
    starting_until: Instant,
    /// Until when keepalives go on after the watch. The peer expects them for a failure timeout after
    /// a probe.
    keepalives_until: Instant,
}

impl LinkWatch {
    pub fn on_use(&mut self, now: Instant, timing: &Timing) {
        self.used_until = now + timing.failure_timeout * USE_TIMEOUTS;
    }

    pub fn on_request(&mut self, now: Instant, timing: &Timing) {
        self.requested_until = now + timing.failure_timeout;
    }

    pub fn is_starting(&self, now: Instant) -> bool {
        now < self.starting_until
    }

    pub fn needs_keepalives(&self, now: Instant) -> bool {
        now < self.keepalives_until
    }

    fn resume(&mut self, now: Instant, timing: &Timing) {
        if std::mem::replace(&mut self.is_suspended, false) {
            self.starting_until = now + timing.failure_timeout;
        }
    }

    fn suspend(&mut self, now: Instant, timing: &Timing) {
        if !std::mem::replace(&mut self.is_suspended, true) {
            self.keepalives_until = now + timing.failure_timeout;
        }
    }
}

impl Heartbeat {
    /// Whether this node measures its link to a peer.
    pub(super) fn is_watched(&self, node: NodeId) -> bool {
        let is_unwatched = self.peers.get(&node).is_some_and(|peer| peer.watch.is_suspended);
        self.topology.neighbours.contains(&node) || self.peers.len() < SMALL_MESH && !is_unwatched
    }

    fn can_watch_on_demand(&self) -> bool {
        self.published.is_some()
            && self.link_checks.is_some()
            && (FULLY_WATCHED_MESH..SMALL_MESH).contains(&self.peers.len())
    }

    fn is_needed_for_failover(&self, node: NodeId) -> bool {
        let Some(published) = &self.published else { return false };
        published.commander.is_none_or(|commander| commander == self.me || commander == node)
            || self.topology.neighbours.contains(&node)
            || published.seats.is_voter(self.me) && published.seats.is_voter(node)
    }

    /// The peer whose turn it is. Nodes start at different peers.
    fn peer_in_turn(&self, now: Instant, timing: &Timing) -> Option<NodeId> {
        let turn = now.since(Instant(0)).as_millis() / (timing.failure_timeout * TURN_TIMEOUTS).as_millis().max(1);
        let first = self.peers.range(..self.me).count();
        let position = (first + turn as usize).checked_rem(self.peers.len())?;
        self.peers.keys().nth(position).copied()
    }

    /// Starts and ends watches. Runs once per heartbeat interval.
    pub(super) fn review_watches(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        let watches_all = !self.can_watch_on_demand();
        let in_turn = self.peer_in_turn(now, timing);
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in nodes {
            let is_needed = watches_all || self.is_needed_for_failover(node);
            let is_listed = self.is_listed_as_up(node);
            let peer = self.peers.get_mut(&node).expect("the peer was just listed");
            let has_fault = peer.contact == Contact::Lost || peer.link.has_failed_checks();
            let is_wanted = is_listed && (has_fault || now < peer.watch.used_until || in_turn == Some(node));
            if is_wanted && !is_needed {
                effects.push(send(node, LivenessMessage::WatchLink));
            }
            if is_needed || is_wanted || now < peer.watch.requested_until {
                peer.watch.resume(now, timing);
            } else {
                peer.watch.suspend(now, timing);
                peer.link.forget_samples();
            }
        }
    }
}
