//! Judges each link by whether work could get through it (guard H1 in docs/internals/protocol.md).
//!
//! That messages arrive proves little. They may be too late for a lease, or only the small ones may
//! pass. So a node measures two things about each peer:
//!
//! - The round trip of a probe. It uses the control connection, which client load does not delay.
//! - Whether the peer's data connections deliver anything. Each carries a keepalive in every
//!   interval, so a sound one is never silent, however long its queue is. An overloaded worker
//!   pauses its connections too, so silence does not count while either end is overloaded.
//!
//! A link that fails now is in *doubt*. One that keeps failing has a symptom, which the node reports
//! as a health problem. Neither says which end is at fault: `poor_links` decides that from the
//! reports of all nodes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use keyval_faults::planted::{self, Bug};
use keyval_messages::node::{HealthProblem, LinkSymptom, LivenessMessage};
use keyval_types::{Instant, NodeId, Timing};

use super::{Effect, Heartbeat, send};

/// A peer is probed once in this many heartbeat intervals.
const PROBE_INTERVALS: u64 = 2;

/// A lease lasts about 4.3 heartbeat intervals from its request, and the next is requested after
/// one. So it cannot be renewed in time if a round trip takes more than this many.
const LATE_INTERVALS: u32 = 3;

/// The most probes to one peer whose send times are remembered.
const MAX_UNANSWERED: usize = 32;

/// A failed check counts as much as two that pass. So a link is unusable after two failure timeouts
/// of failing, or if it keeps failing for more than a third of the time.
const FAILING: Scale = Scale { rise: 2, fall: 1, limit: 20, most: 40 };

/// A link is slow after sixteen failure timeouts of slow round trips, or if more than three in four
/// are slow for long.
const SLOWNESS: Scale = Scale { rise: 1, fall: 3, limit: 40, most: 60 };

/// A link with this score on the scale `FAILING` stays in doubt while its checks pass.
const DOUBTFUL_SCORE: u32 = 8;

/// A round trip is slow if it takes this share of the failure timeout, at least `MIN_SLOW`, and
/// `SLOW_FACTOR` times as long as that to the nearest other peer.
const SLOW_DIVISOR: u32 = 25;
const MIN_SLOW: Duration = Duration::from_millis(20);
const SLOW_FACTOR: u32 = 4;

/// For how many failure timeouts a node counts as overloaded after it last was.
const OVERLOAD_TIMEOUTS: u32 = 2;

/// How samples add up to a verdict.
struct Scale {
    /// What a bad sample adds to the score, and what a good one takes from it.
    rise: u32,
    fall: u32,
    /// The score at which the verdict begins. It ends at zero.
    limit: u32,
    most: u32,
}

/// The evidence against a link on one scale.
#[derive(Debug, Default)]
struct Score {
    points: u32,
    /// What the link showed when the score reached the limit.
    verdict: Option<LinkSymptom>,
}

impl Score {
    fn add(&mut self, scale: &Scale, sample: Option<LinkSymptom>) {
        self.points = match sample {
            Some(_) => (self.points + scale.rise).min(scale.most),
            None => self.points.saturating_sub(scale.fall),
        };
        if self.points == 0 {
            self.verdict = None;
        } else if self.points >= scale.limit {
            // An answer that has arrived since tells more than its absence did.
            let is_settled = self.verdict.is_some_and(|symptom| symptom != LinkSymptom::Unanswered);
            self.verdict = if is_settled { self.verdict } else { sample.or(self.verdict) };
        }
    }
}

/// What this node has measured of its link to one peer.
#[derive(Debug, Default)]
pub(super) struct LinkQuality {
    /// The ids and send times of the probes without an answer, oldest first.
    unanswered: VecDeque<(u64, Instant)>,
    /// That of the latest answer.
    round_trip: Option<Duration>,
    /// When the peer last probed this node. Only a peer that does so sends keepalives.
    last_probed: Option<Instant>,
    /// Whether a data connection from the peer was silent at the last check.
    lacks_data: bool,
    /// Until when the peer counts as overloaded.
    overloaded_until: Instant,
    /// Whether the last check failed, or the peer was silent at it.
    is_failing: bool,
    failing: Score,
    slowness: Score,
}

impl LinkQuality {
    /// Drops the measurements under way after this process was paused, which is no fault of the link.
    pub fn forget_samples(&mut self) {
        self.unanswered.clear();
        self.round_trip = None;
        self.lacks_data = false;
    }

    /// Whether there is evidence against the link.
    pub fn has_failed_checks(&self) -> bool {
        self.failing.points > 0 || self.slowness.points > 0
    }

    /// What has been wrong with the link for long enough to be reported.
    fn symptom(&self) -> Option<LinkSymptom> {
        self.failing.verdict.or(self.slowness.verdict)
    }

    fn add_probe(&mut self, now: Instant, id: u64) {
        if self.unanswered.len() == MAX_UNANSWERED {
            self.unanswered.pop_front();
        }
        self.unanswered.push_back((id, now));
    }

    /// Returns the round trip, unless the probe is unknown. Earlier probes were lost.
    fn on_answer(&mut self, now: Instant, id: u64) -> Option<Duration> {
        let position = self.unanswered.iter().position(|(sent, _)| *sent == id)?;
        self.round_trip = Some(now.since(self.unanswered[position].1));
        self.unanswered.drain(..=position);
        self.round_trip
    }

    /// What is wrong with the link at this moment.
    fn check(&self, now: Instant, timing: &Timing, is_overloaded: bool) -> Option<LinkSymptom> {
        let limit = timing.heartbeat_interval() * LATE_INTERVALS;
        if let Some(round_trip) = self.round_trip.filter(|round_trip| *round_trip >= limit) {
            return Some(LinkSymptom::Late(milliseconds(round_trip)));
        }
        if self.unanswered.front().is_some_and(|(_, sent)| now.since(*sent) >= limit) {
            return Some(LinkSymptom::Unanswered);
        }
        let sends_keepalives = self.last_probed.is_some_and(|at| now.since(at) < timing.failure_timeout);
        let is_excused = is_overloaded || now < self.overloaded_until;
        (self.lacks_data && sends_keepalives && !is_excused).then_some(LinkSymptom::NoData)
    }
}

/// This node's part in measuring its links.
#[derive(Debug, Default)]
pub(super) struct LinkChecks {
    /// The number of heartbeat intervals with a check.
    count: u64,
    /// Until when this node counts as overloaded.
    overloaded_until: Instant,
    /// The peers whose links were in doubt at the last check.
    pub doubts: Vec<NodeId>,
    /// The peers last reported in [`Effect::SlowPeers`].
    slow_peers: Arc<BTreeSet<NodeId>>,
}

impl Heartbeat {
    /// Makes this node measure its links. Its actor must answer [`Effect::CheckData`].
    #[must_use]
    pub fn with_link_checks(mut self) -> Self {
        self.link_checks = Some(LinkChecks::default());
        self
    }

    /// The health problems that name this node's poor links.
    pub(super) fn poor_link_problems(&self) -> impl Iterator<Item = HealthProblem> {
        self.peers.iter().filter(|(node, _)| self.is_watched(**node)).filter_map(|(node, peer)| {
            let symptom = peer.link.symptom()?;
            let is_running = self.connected.contains(node) || self.is_listed_as_up(*node);
            is_running.then(|| HealthProblem::PoorLink(self.name(*node), symptom))
        })
    }

    /// Checks each link, and starts the next measurements. Runs once per heartbeat interval.
    pub(super) fn check_links(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        if self.published.is_none() || planted::is(Bug::LinksUnjudged) {
            return;
        }
        let Some(checks) = &mut self.link_checks else { return };
        checks.count += 1;
        let probes = checks.count.is_multiple_of(PROBE_INTERVALS);
        let is_overloaded = now < checks.overloaded_until;
        self.last_probe_id += u64::from(probes);

        let watched: Vec<NodeId> = self.peers.keys().copied().filter(|node| self.is_watched(*node)).collect();
        let mut doubts = Vec::new();
        for node in watched.iter().copied() {
            let is_connected = self.connected.contains(&node);
            let is_listed = self.is_listed_as_up(node);
            let peer = self.peers.get_mut(&node).expect("the peer was just listed");
            let is_reconnecting = now < peer.reconnecting_until;
            let link = &mut peer.link;
            let is_starting = peer.watch.is_starting(now);
            let symptom = if is_starting { None } else { link.check(now, timing, is_overloaded) };
            link.is_failing = symptom.is_some() || !is_connected && !is_starting;
            // Complete silence is a matter for the failure detector, or for `links`.
            if is_connected {
                // After an absence, the connections recover one by one.
                let lacks_connection = matches!(symptom, Some(LinkSymptom::NoData | LinkSymptom::Unanswered));
                if is_reconnecting && lacks_connection && link.failing.verdict.is_none() {
                    link.failing.points = link.failing.points.min(DOUBTFUL_SCORE);
                }
                link.failing.add(&FAILING, symptom);
            } else {
                link.forget_samples();
                if !is_listed {
                    link.failing.add(&FAILING, None);
                }
            }
            if link.is_failing || link.failing.points >= DOUBTFUL_SCORE {
                doubts.push(node);
            }
            if probes && (is_connected || is_listed) {
                link.add_probe(now, self.last_probe_id);
                effects.push(send(node, LivenessMessage::Probe(self.last_probe_id)));
                effects.extend(is_overloaded.then(|| send(node, LivenessMessage::Overloaded)));
            }
        }
        self.link_checks.as_mut().expect("checked above").doubts = doubts;
        self.announce_slow_peers(effects);
        let kept_alive =
            self.peers.iter().filter(|(node, peer)| watched.contains(node) || peer.watch.needs_keepalives(now));
        effects.push(Effect::CheckData(kept_alive.map(|(node, _)| *node).collect()));
    }

    /// Tells the stores if the set of peers with a poor link has changed.
    fn announce_slow_peers(&mut self, effects: &mut Vec<Effect>) {
        let poor = self.peers.iter().filter(|(node, peer)| peer.link.symptom().is_some() && self.is_watched(**node));
        let slow_peers: BTreeSet<NodeId> = poor.map(|(node, _)| *node).collect();
        if let Some(checks) = &mut self.link_checks
            && *checks.slow_peers != slow_peers
        {
            checks.slow_peers = Arc::new(slow_peers);
            effects.push(Effect::SlowPeers(Arc::clone(&checks.slow_peers)));
        }
    }

    /// Handles the answer to [`Effect::CheckData`].
    pub(super) fn on_data_checked(&mut self, now: Instant, silent: &[NodeId], used: &[NodeId], is_overloaded: bool) {
        let Some(timing) = self.timing() else { return };
        for (node, peer) in &mut self.peers {
            peer.link.lacks_data = silent.contains(node);
            if used.contains(node) {
                peer.watch.on_use(now, &timing);
            }
        }
        if is_overloaded && let Some(checks) = &mut self.link_checks {
            checks.overloaded_until = now + timing.failure_timeout * OVERLOAD_TIMEOUTS;
        }
    }

    /// Takes what a peer's message tells about the link.
    pub(super) fn measure_link(
        &mut self,
        now: Instant,
        from: NodeId,
        message: &LivenessMessage,
        effects: &mut Vec<Effect>,
    ) {
        let Some(timing) = self.timing() else { return };
        let peer = self.peers.get_mut(&from).expect("the sender is a known peer");
        let link = &mut peer.link;
        match message {
            LivenessMessage::WatchLink => peer.watch.on_request(now, &timing),
            LivenessMessage::Probe(id) if *id != 0 => link.last_probed = Some(now),
            LivenessMessage::Overloaded => link.overloaded_until = now + timing.failure_timeout * OVERLOAD_TIMEOUTS,
            LivenessMessage::Probed(id) => {
                if let Some(round_trip) = link.on_answer(now, *id) {
                    self.compare_round_trip(from, round_trip, &timing);
                    self.announce_slow_peers(effects);
                }
            }
            _ => {}
        }
    }

    fn compare_round_trip(&mut self, node: NodeId, round_trip: Duration, timing: &Timing) {
        let others = self.peers.iter().filter(|(other, peer)| **other != node && !peer.link.is_failing);
        let nearest = others.filter_map(|(_, peer)| peer.link.round_trip).min();
        let is_slow = round_trip >= (timing.failure_timeout / SLOW_DIVISOR).max(MIN_SLOW)
            && nearest.is_some_and(|nearest| round_trip >= nearest * SLOW_FACTOR);
        let link = &mut self.peers.get_mut(&node).expect("the sender is a known peer").link;
        link.slowness.add(&SLOWNESS, is_slow.then_some(LinkSymptom::Slow(milliseconds(round_trip))));
    }
}

fn milliseconds(span: Duration) -> u32 {
    u32::try_from(span.as_millis()).unwrap_or(u32::MAX)
}
