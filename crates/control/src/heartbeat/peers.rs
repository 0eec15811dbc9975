//! Tracks the other nodes on the roster: which get heartbeats, which are in contact, and what they report about a newer commander.

use std::collections::BTreeSet;
use std::time::Duration;

use super::clocks::PeerClock;
use super::contact::Contact;
use super::failure_detector::Suspicion;
use super::link_quality::LinkQuality;
use super::link_watch::LinkWatch;
use super::topology::CountedSet;
use super::{Effect, Heartbeat, SMALL_MESH};
use keyval_dictionary::Published;
use keyval_messages::heartbeat::LeaseRequestId;
use keyval_messages::node::{HealthProblem, HeartbeatBody};
use keyval_types::{Incarnation, Instant, NodeId, Term, Version};

/// What this node knows about another node on the roster.
#[derive(Debug)]
pub(super) struct Peer {
    /// The peer's newest known incarnation, from the roster or from its messages. Messages from older ones are ignored.
    pub incarnation: Incarnation,
    /// When the last message from the peer's newest incarnation arrived.
    pub last_seen: Option<Instant>,
    /// Since when the peer's messages have arrived without a gap of a failure timeout.
    pub connected_since: Instant,
    /// The peer's failure timeout starts no earlier than this, as when it has just joined a chain of this node, or this process was
    /// paused.
    pub grace_from: Instant,
    /// The peer's last lease request, and when it arrived.
    pub last_request: Option<(LeaseRequestId, Instant)>,
    /// The dictionary version in the peer's last heartbeat.
    pub version: Version,
    /// The `indexed` of the peer's last heartbeat.
    pub indexed: Option<Version>,
    /// The `all_indexed` of that heartbeat.
    pub all_indexed: Option<Version>,
    /// The peer's own health problems.
    pub health_problems: Vec<HealthProblem>,
    /// The health problems of other nodes that the peer has relayed.
    pub relayed_problems: Vec<(NodeId, Vec<HealthProblem>)>,
    /// The peer's last reported total of bytes streamed to joining replicas.
    pub streamed: Option<u64>,
    /// When the peer was last sent an extra heartbeat because its term or commander was out of date.
    last_extra_heartbeat: Option<Instant>,
    /// The link broke and an immediate reconnect failed, so the peer's process has probably exited. A paused or partitioned peer
    /// is only silent.
    pub gone: bool,
    /// The failure detector's state for the peer.
    pub suspicion: Suspicion,
    /// Whether the peer's heartbeats reach this node, for status replies.
    pub contact: Contact,
    /// Since when contact has been lost although the peer is known to be running.
    pub link_down_since: Option<Instant>,
    /// Until when a lost contact is put down to an absence of either node, after which they need time to reconnect.
    pub reconnecting_until: Instant,
    /// What this node has measured of the link.
    pub link: LinkQuality,
    pub watch: LinkWatch,
    /// The peer's wall clock, compared with this node's.
    pub clock: PeerClock,
}

impl Peer {
    fn new(now: Instant, incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            last_seen: None,
            connected_since: now,
            grace_from: now,
            last_request: None,
            version: Version(0),
            indexed: None,
            all_indexed: None,
            health_problems: Vec::new(),
            relayed_problems: Vec::new(),
            streamed: None,
            last_extra_heartbeat: None,
            gone: false,
            suspicion: Suspicion::default(),
            contact: Contact::NotExpected,
            link_down_since: None,
            reconnecting_until: now,
            link: LinkQuality::default(),
            watch: LinkWatch::default(),
            clock: PeerClock::default(),
        }
    }

    /// The start of the peer's failure timeout: its last message, or `grace_from` if that is later.
    pub fn silent_since(&self) -> Instant {
        self.last_seen.map_or(self.grace_from, |last_seen| last_seen.max(self.grace_from))
    }

    /// Restarts the peer's timeouts, so that a pause of this node is not blamed on the peer.
    fn restart_timeouts(&mut self, now: Instant) {
        self.grace_from = now;
        self.suspicion.forget_probe();
        self.link.forget_samples();
    }

    fn on_new_incarnation(&mut self, incarnation: Incarnation) {
        self.incarnation = incarnation;
        self.last_request = None;
        self.health_problems.clear();
        self.streamed = None;
        self.clock = PeerClock::default();
        self.link = LinkQuality::default();
        self.suspicion.on_new_incarnation();
    }
}

/// A commander that peers report in heartbeats but that this node's Raft state does not know. This is how a node that is
/// partitioned from only the commander learns its name. The hint expires unless it is repeated.
#[derive(Debug)]
pub(super) struct CommanderHint {
    term: Term,
    pub commander: NodeId,
    /// When the hint expires.
    pub until: Instant,
}

impl CommanderHint {
    /// Whether this commander, which peers have reported, is of a newer term than `published`, or of the same term while
    /// `published` has none.
    pub fn is_newer_than(&self, published: &Published) -> bool {
        self.term > published.term || (self.term == published.term && published.commander.is_none())
    }

    /// A copy of `published` with the term and commander that peers have reported. This confers no authority: only Raft makes a
    /// node commander.
    pub fn applied_to(&self, published: &Published) -> Published {
        let mut published = published.clone();
        published.term = self.term;
        published.commander = Some(self.commander);
        published.commanding = false;
        published
    }
}

impl Heartbeat {
    /// Detects from a long gap between steps that this node was paused, and restarts all timeouts: peers' messages may still be queued.
    pub(super) fn detect_own_pause(&mut self, now: Instant) {
        let last = std::mem::replace(&mut self.last_step, now);
        let was_paused = self.timing().is_some_and(|timing| now.since(last) > timing.failure_timeout / 2);
        if was_paused {
            self.peers.values_mut().for_each(|peer| peer.restart_timeouts(now));
        }
    }

    /// Records that a message arrived. Returns false if the sender is not on the roster, or is an outdated incarnation.
    pub(super) fn record_contact(&mut self, now: Instant, (from, incarnation): (NodeId, Incarnation)) -> bool {
        let timeout = self.timing().map_or(Duration::ZERO, |timing| timing.failure_timeout);
        let Some(peer) = self.peers.get_mut(&from) else { return false };
        if incarnation < peer.incarnation {
            return false;
        }
        let is_new = incarnation > peer.incarnation;
        if is_new {
            peer.on_new_incarnation(incarnation);
        }
        if is_new || peer.last_seen.is_none_or(|last_seen| now.since(last_seen) >= timeout) {
            peer.connected_since = now;
            peer.suspicion.restart_lag_timer();
        }
        peer.last_seen = Some(now);
        peer.gone = false;
        peer.contact = Contact::ExpectedSince(now);
        true
    }

    /// Syncs `peers` with the roster. The failure timeout of a node that newly shares a chain with this one starts now, because it
    /// had no reason to send heartbeats before.
    pub(super) fn sync_roster(&mut self, now: Instant, neighbours: &CountedSet<NodeId>) {
        let Some(published) = self.published.clone() else { return };
        let roster = &published.dictionary.roster;
        self.peers.retain(|node, _| roster.contains_key(node));
        for (node, member) in roster.iter().filter(|(node, _)| **node != self.me) {
            let listed = member.node.incarnation;
            let peer = self.peers.entry(*node).or_insert_with(|| Peer::new(now, listed));
            if listed > peer.incarnation {
                peer.on_new_incarnation(listed);
            }
            if self.topology.neighbours.contains(node) && !neighbours.contains(node) && self.commander_since.is_none() {
                peer.grace_from = now;
            }
        }
    }

    /// Recomputes the heartbeat targets, and sends a heartbeat to the new ones at once. With `announce`, a small mesh sends one
    /// to every peer.
    pub(super) fn update_targets(&mut self, now: Instant, announce: bool, effects: &mut Vec<Effect>) {
        let targets = self.wanted_targets();
        let mut at_once: BTreeSet<NodeId> = targets.difference(&self.targets).copied().collect();
        if announce && self.peers.len() < SMALL_MESH {
            at_once.extend(self.peers.keys());
        }
        self.targets = targets;
        self.send_heartbeats(now, &at_once, effects);
    }

    fn wanted_targets(&self) -> BTreeSet<NodeId> {
        let Some(published) = &self.published else { return BTreeSet::new() };
        let all = || self.peers.keys().copied().collect::<BTreeSet<_>>();
        let neighbours = || self.topology.neighbours.iter().copied();
        let mut targets: BTreeSet<NodeId> = match published.commander {
            Some(commander) if commander == self.me => all(),
            Some(commander) => neighbours().chain([commander]).collect(),
            // No commander is known. The election prefers well-connected candidates, so all nodes must measure their connectivity.
            None if self.peers.len() < SMALL_MESH => all(),
            None => {
                let seats = &published.seats;
                neighbours().chain(seats.voters.iter().chain(&seats.outgoing).copied()).collect()
            }
        };
        targets.extend(self.commander_hint.as_ref().map(|hint| hint.commander));
        targets.retain(|node| self.peers.contains_key(node));
        targets
    }

    /// Compares a heartbeat's term and commander with this node's. An outdated sender gets a heartbeat back, and a newer commander
    /// is stored in `commander_hint`.
    pub(super) fn compare_commander(
        &mut self,
        now: Instant,
        from: NodeId,
        heartbeat: &HeartbeatBody,
        effects: &mut Vec<Effect>,
    ) {
        let Some(published) = self.published.clone() else { return };
        let (timing, mine) = (published.dictionary.settings.timing, (published.term, published.commander.is_some()));
        if (heartbeat.term, heartbeat.commander.is_some()) < mine {
            let peer = self.peers.get_mut(&from).expect("the sender is a known peer");
            let due = peer.last_extra_heartbeat.is_none_or(|sent| sent + timing.heartbeat_interval() <= now);
            // Send an extra heartbeat only to a node that gets no regular ones. The others learn of the commander from the next
            // scheduled one.
            if due && !self.targets.contains(&from) {
                peer.last_extra_heartbeat = Some(now);
                self.send_heartbeats(now, &BTreeSet::from([from]), effects);
            }
            return;
        }
        let Some(commander) = heartbeat.commander else { return };
        let hint = CommanderHint { term: heartbeat.term, commander, until: now + timing.failure_timeout };
        let older = self.commander_hint.as_ref().is_some_and(|known| known.term > hint.term);
        if older || commander == self.me || !hint.is_newer_than(&published) {
            return;
        }
        let known = self.commander_hint.as_ref().map(|known| (known.term, known.commander));
        let new = known != Some((hint.term, hint.commander));
        self.commander_hint = Some(hint);
        if new {
            self.adopt(now, effects);
            self.update_targets(now, false, effects);
        }
    }

    /// Tells the `election` state machine which nodes are in contact, if that has changed.
    pub(super) fn publish_connected(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(timing) = self.timing() else { return };
        let is_recent = |at: Instant| now < at + timing.failure_timeout;
        let peers = self.peers.iter().filter(|(_, peer)| peer.last_seen.is_some_and(is_recent));
        let connected: BTreeSet<NodeId> = peers.map(|(node, _)| *node).chain([self.me]).collect();
        if connected != self.connected {
            self.connected.clone_from(&connected);
            effects.push(Effect::Hears(connected));
        }
    }

    /// When the next peer drops out of `connected` unless a message from it arrives.
    pub(super) fn connected_deadline(&self) -> Option<Instant> {
        let timeout = self.timing()?.failure_timeout;
        let last_seen = self.connected.iter().filter_map(|node| self.peers.get(node)?.last_seen);
        last_seen.map(|last_seen| last_seen + timeout).min()
    }
}
