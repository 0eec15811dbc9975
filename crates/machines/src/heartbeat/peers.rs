//! Tracks the other nodes on the roster: which get heartbeats, which are in contact, and what they report about a newer commander.

use std::collections::BTreeSet;
use std::time::Duration;

use super::clocks::PeerClock;
use super::contact::Contact;
use super::facts::Tally;
use super::watch::Suspicion;
use super::{Effect, Heartbeat, SMALL_MESH};
use crate::election::Published;
use keyval_messages::heartbeat::{AskId, Beacon};
use keyval_types::{Incarnation, Instant, NodeId, Term, Version};

/// What this node knows about another node on the roster.
#[derive(Debug)]
pub(super) struct Peer {
    /// The peer's newest known incarnation, from the roster or from its messages. Messages from older ones are ignored.
    pub incarnation: Incarnation,
    /// When the last message from that incarnation arrived.
    pub heard: Option<Instant>,
    /// Since when the peer's messages have arrived without a gap of a failure timeout.
    pub heard_since: Instant,
    /// The peer's silence counts from this instant at the earliest.
    pub since: Instant,
    /// The peer's last lease request, and when it arrived.
    pub asked: Option<(AskId, Instant)>,
    /// The dictionary version in the peer's last heartbeat.
    pub version: Version,
    /// The peer's own health problems.
    pub ailing: Vec<String>,
    /// The health problems of other nodes that the peer has relayed.
    pub others_ailing: Vec<(NodeId, Vec<String>)>,
    /// The peer's last reported total of bytes streamed to joining replicas.
    pub streamed: Option<u64>,
    /// When the peer was last sent an extra heartbeat because its term or commander was out of date.
    told: Option<Instant>,
    /// The link broke and an immediate reconnect failed, so the peer's process has probably exited. A paused or partitioned peer is only
    /// silent.
    pub gone: bool,
    /// The failure detector's state for the peer.
    pub suspicion: Suspicion,
    /// Whether its heartbeats reach this node, for status replies.
    pub contact: Contact,
    /// Its wall clock, compared with this node's.
    pub clock: PeerClock,
}

impl Peer {
    fn new(now: Instant, incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            heard: None,
            heard_since: now,
            since: now,
            asked: None,
            version: Version(0),
            ailing: Vec::new(),
            others_ailing: Vec::new(),
            streamed: None,
            told: None,
            gone: false,
            suspicion: Suspicion::default(),
            contact: Contact::NotExpected,
            clock: PeerClock::default(),
        }
    }

    /// The instant from which the peer's silence counts.
    pub fn last(&self) -> Instant {
        self.heard.map_or(self.since, |heard| heard.max(self.since))
    }

    /// Restarts the peer's timeouts, so that a pause of this node is not blamed on the peer.
    fn begin_anew(&mut self, now: Instant) {
        self.since = now;
        self.suspicion.forget_probe();
    }

    fn on_life(&mut self, incarnation: Incarnation) {
        self.incarnation = incarnation;
        self.asked = None;
        self.ailing.clear();
        self.streamed = None;
        self.clock = PeerClock::default();
        self.suspicion.begin_life();
    }
}

/// A commander that peers report but this node's election machine does not know. This is how a node that is partitioned from only
/// the commander learns its name. The hint expires unless it is repeated.
#[derive(Debug)]
pub(super) struct Rumour {
    term: Term,
    commander: NodeId,
    /// When the hint expires.
    pub until: Instant,
}

impl Rumour {
    /// Whether the hint has a newer term than `published`, or names the commander that `published` lacks.
    pub fn tells_more_than(&self, published: &Published) -> bool {
        self.term > published.term || (self.term == published.term && published.commander.is_none())
    }

    /// `published` with the hinted term and commander. A hint confers no authority: only Raft makes a node commander.
    pub fn laid_over(&self, published: &Published) -> Published {
        let mut published = published.clone();
        published.term = self.term;
        published.commander = Some(self.commander);
        published.commanding = false;
        published
    }
}

impl Heartbeat {
    /// Detects from a long gap between steps that this node was paused, and restarts all timeouts: peers' messages may still be queued.
    pub(super) fn notice_absence(&mut self, now: Instant) {
        let last = std::mem::replace(&mut self.last_step, now);
        let absent = self.timing().is_some_and(|timing| now.since(last) > timing.failure_timeout / 2);
        if absent {
            self.peers.values_mut().for_each(|peer| peer.begin_anew(now));
        }
    }

    /// Records that a message arrived. Returns false if the sender is not on the roster, or is an outdated incarnation.
    pub(super) fn note_sign(&mut self, now: Instant, (from, incarnation): (NodeId, Incarnation)) -> bool {
        let patience = self.timing().map_or(Duration::ZERO, |timing| timing.failure_timeout);
        let Some(peer) = self.peers.get_mut(&from) else { return false };
        if incarnation < peer.incarnation {
            return false;
        }
        let is_new = incarnation > peer.incarnation;
        if is_new {
            peer.on_life(incarnation);
        }
        if is_new || peer.heard.is_none_or(|heard| now.since(heard) >= patience) {
            peer.heard_since = now;
            peer.suspicion.await_anew();
        }
        peer.heard = Some(now);
        peer.gone = false;
        peer.contact = Contact::ExpectedSince(now);
        true
    }

    /// Syncs `peers` with the roster. A new neighbour's silence counts from now, because it had no reason to send heartbeats before.
    pub(super) fn follow_roster(&mut self, now: Instant, neighbours: &Tally<NodeId>) {
        let Some(published) = self.published.clone() else { return };
        let roster = &published.dictionary.roster;
        self.peers.retain(|node, _| roster.contains_key(node));
        for (node, member) in roster.iter().filter(|(node, _)| **node != self.me) {
            let listed = member.node.incarnation;
            let peer = self.peers.entry(*node).or_insert_with(|| Peer::new(now, listed));
            if listed > peer.incarnation {
                peer.on_life(listed);
            }
            if self.facts.neighbours.contains(node) && !neighbours.contains(node) && self.reign.is_none() {
                peer.since = now;
            }
        }
    }

    /// Recomputes the heartbeat targets, and sends a heartbeat to the new ones at once. With `announce`, a small mesh sends one to every peer.
    pub(super) fn retarget(&mut self, now: Instant, news: bool, effects: &mut Vec<Effect>) {
        let targets = self.wanted_targets();
        let mut at_once: BTreeSet<NodeId> = targets.difference(&self.targets).copied().collect();
        if news && self.peers.len() < SMALL_MESH {
            at_once.extend(self.peers.keys());
        }
        self.targets = targets;
        self.send_beacons(now, &at_once, effects);
    }

    fn wanted_targets(&self) -> BTreeSet<NodeId> {
        let Some(published) = &self.published else { return BTreeSet::new() };
        let all = || self.peers.keys().copied().collect::<BTreeSet<_>>();
        let neighbours = || self.facts.neighbours.iter().copied();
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
        targets.extend(self.rumour.as_ref().map(|rumour| rumour.commander));
        targets.retain(|node| self.peers.contains_key(node));
        targets
    }

    /// Compares a heartbeat's term and commander with this node's. An outdated sender gets a heartbeat back; newer information becomes a hint.
    pub(super) fn hear_news(&mut self, now: Instant, from: NodeId, beacon: &Beacon, effects: &mut Vec<Effect>) {
        let Some(published) = self.published.clone() else { return };
        let (timing, mine) = (published.dictionary.settings.timing, (published.term, published.commander.is_some()));
        if (beacon.term, beacon.commander.is_some()) < mine {
            let peer = self.peers.get_mut(&from).expect("a sign was noted");
            let due = peer.told.is_none_or(|told| told + timing.beat() <= now);
            // A regular target learns it from the next scheduled heartbeat.
            if due && !self.targets.contains(&from) {
                peer.told = Some(now);
                self.send_beacons(now, &BTreeSet::from([from]), effects);
            }
            return;
        }
        let Some(commander) = beacon.commander else { return };
        let rumour = Rumour { term: beacon.term, commander, until: now + timing.failure_timeout };
        let older = self.rumour.as_ref().is_some_and(|known| known.term > rumour.term);
        if older || commander == self.me || !rumour.tells_more_than(&published) {
            return;
        }
        let known = self.rumour.as_ref().map(|known| (known.term, known.commander));
        let new = known != Some((rumour.term, rumour.commander));
        self.rumour = Some(rumour);
        if new {
            self.adopt(now, effects);
            self.retarget(now, false, effects);
        }
    }

    /// Tells the election machine which nodes are in contact, if that has changed.
    pub(super) fn tell_hears(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Some(timing) = self.timing() else { return };
        let heard = |at: Instant| now < at + timing.failure_timeout;
        let peers = self.peers.iter().filter(|(_, peer)| peer.heard.is_some_and(heard));
        let hears: BTreeSet<NodeId> = peers.map(|(node, _)| *node).chain([self.me]).collect();
        if hears != self.hears {
            self.hears.clone_from(&hears);
            effects.push(Effect::Hears(hears));
        }
    }

    /// When the next peer drops out of `connected` unless a message from it arrives.
    pub(super) fn hears_deadline(&self) -> Option<Instant> {
        let timeout = self.timing()?.failure_timeout;
        let heard = self.hears.iter().filter_map(|node| self.peers.get(node)?.heard);
        heard.map(|heard| heard + timeout).min()
    }
}
