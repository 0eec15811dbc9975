//! Detects failed nodes: drones report silence, and the commander probes the node and then declares it suspect.
//!
//! A report decides nothing. Any number of reports about a live node cost one probe per heartbeat interval, and any later message
//! from the node clears them. There are two exceptions, which stall their chains just as a dead node does, and so are probed like
//! silent nodes:
//!
//! - A *deaf* node sends heartbeats but receives nothing, so it grants no lease and accepts no write.
//! - A *stuck* node does not apply the Raft log, usually because its disk hangs.
//!
//! The verdict says who reported what and how long the probe went unanswered, so that each resulting chain change can be explained.

use std::time::Duration;

use super::topology::NodeIncarnation;
use super::{Effect, Heartbeat, Published, send};
use keyval_messages::heartbeat::FailureReason;
use keyval_messages::node::{HealthProblem, LivenessMessage};
use keyval_types::{Incarnation, Instant, NodeId, Timing, Version};

/// The most failure reports that are kept about one node.
const MAX_REPORTS: usize = 8;

/// How long nodes may take to reconnect after a partition heals: a number of failure timeouts, and a minimum. A dead connection
/// times out after four failure timeouts, and a second at least. The redial may then take a second, after a backoff of up to a
/// second.
const RECONNECT_TIME: (u32, Duration) = (6, Duration::from_secs(3));

/// A node may lag behind the committed dictionary for this many failure timeouts before it counts as stuck. The limit is generous
/// because disks are slow at times.
const MAX_LAG_TIMEOUTS: u32 = 10;

/// A node that reports a slow disk may lag for this many syncs more. It is slow, not stuck.
const MAX_LAG_SYNCS: u32 = 4;

/// Each time a node again stalls in applying the Raft log, it must keep up for twice as long before it is trusted. This bounds the
/// number of doublings.
const MAX_RELAPSES: u32 = 6;

/// A node's earlier stalls in applying the Raft log are forgotten once it has kept up for this many times its `probation` period.
const RELAPSE_MEMORY: u32 = 4;

/// How long a node that was absent may take to reconnect to all its peers.
pub(crate) fn reconnect_time(timing: &Timing) -> Duration {
    (timing.failure_timeout * RECONNECT_TIME.0).max(RECONNECT_TIME.1)
}

fn probation(max_lag: Duration, relapses: u32) -> Duration {
    max_lag * (1 << relapses.min(MAX_RELAPSES))
}

/// The failure detector's state for one peer.
#[derive(Debug, Default)]
pub(super) struct Suspicion {
    /// On the commander: the peer was declared suspect, and has not recovered since.
    suspect: bool,
    /// On the commander: the suspected peer still sends heartbeats, but receives nothing (`deaf`) or does not apply the Raft log
    /// (`stuck`).
    is_impaired: bool,
    /// On the commander: the peer is suspected because its process appears to have exited, not merely because it is silent.
    exited: bool,
    /// On the commander: the incarnation and health problems in the last `Effect::Alive` for the peer.
    announced: Option<(Incarnation, Vec<HealthProblem>)>,
    /// On the commander: the peers in the last `Effect::Doubts` for the peer.
    pub doubts: Vec<NodeId>,
    /// The failure reports about the peer since its last message. Followers keep them too, in case they are about to become
    /// commander.
    reports: Vec<FailureReport>,
    /// On the commander: the peer reported that it receives no messages, and nothing has shown otherwise since.
    deaf: bool,
    /// On the commander: the dictionary version that the peer has yet to adopt, and since when.
    lagging: Option<(Version, Instant)>,
    /// On the commander: the peer lagged behind the dictionary for too long, and has not yet kept up for long enough to be trusted
    /// again.
    stuck: bool,
    /// On the commander: when the peer last lagged behind the dictionary for too long, and how often that has recurred. Recurrences
    /// are penalized, because a disk that is slow again and again does more harm than one that hangs.
    last_stuck: Option<(Instant, u32)>,
    /// On the commander: the liveness probe that the peer has not answered yet.
    probe: Option<Probe>,
    /// On the commander: when the last probe was sent.
    last_probed: Option<Instant>,
    /// On the commander: the peer's incarnation that was presumed dead in this term, after `replication.give_up` of silence (guard
    /// G24 in docs/internals/protocol.md).
    given_up: Option<Incarnation>,
    /// On nodes other than the commander: when this node last reported the peer to the commander as unreachable.
    last_reported: Option<Instant>,
    /// On other nodes: when its missing heartbeats were last reported. Only such reports prove a partition, so the reports that
    /// failed commands cause must not hold them back.
    last_reported_silent: Option<Instant>,
}

#[derive(Debug)]
struct FailureReport {
    by: NodeId,
    why: FailureReason,
    /// When the report was last repeated.
    at: Instant,
    /// Whether the reporter and the reported peer have both been in contact with this node for `RECONNECT_TIME`, long enough to
    /// have reconnected to each other.
    lasting: bool,
}

#[derive(Debug)]
struct Probe {
    id: u64,
    sent: Instant,
}

impl Suspicion {
    fn add_report(&mut self, report: FailureReport) {
        if let Some(known) = self.reports.iter_mut().find(|known| known.by == report.by && known.why == report.why) {
            *known = report;
        } else if self.reports.len() < MAX_REPORTS {
            self.reports.push(report);
        }
    }

    /// Resets the state when this node becomes commander or steps down. Keeps only the reports made at or after `since`.
    fn reset(&mut self, since: Instant) {
        let mut reports = std::mem::take(&mut self.reports);
        reports.retain(|report| report.at >= since);
        *self = Self { reports, ..Self::default() };
    }

    /// Forgets that the peer lagged behind the dictionary, because it has restarted and the new incarnation may keep up.
    pub(super) fn on_new_incarnation(&mut self) {
        (self.lagging, self.stuck) = (None, false);
    }

    /// Restarts the measurement of how long the peer lags behind the dictionary. Called after a silence, during which its version
    /// was unknown.
    pub(super) fn restart_lag_timer(&mut self) {
        self.lagging = None;
    }

    /// Cancels the outstanding probe and the measurement of the peer's lag after this process was paused, because the peer's
    /// replies may still be queued.
    pub(super) fn forget_probe(&mut self) {
        self.probe = None;
        self.last_probed = None;
        self.lagging = None;
    }

    /// Marks the peer as `stuck` if its dictionary version, `adopted`, stays behind the commander's, `committed`, for `max_lag`.
    /// Clears the mark once the peer has kept up for long enough.
    fn track_lag(&mut self, now: Instant, adopted: Version, committed: Version, max_lag: Duration) {
        match self.lagging {
            Some((version, since)) if adopted < version => {
                if now.since(since) >= max_lag {
                    let relapses = match self.last_stuck {
                        Some((_, relapses)) if self.stuck => relapses,
                        Some((at, relapses)) if now.since(at) < probation(max_lag, relapses) * RELAPSE_MEMORY => {
                            relapses + 1
                        }
                        _ => 0,
                    };
                    (self.last_stuck, self.stuck) = (Some((now, relapses)), true);
                }
            }
            _ => self.lagging = (adopted < committed).then_some((committed, now)),
        }
        let is_old = |(at, relapses): (Instant, u32)| now.since(at) >= probation(max_lag, relapses);
        self.stuck &= self.lagging.is_some() || !self.last_stuck.is_none_or(is_old);
    }

    /// Why the peer cannot do its work although its messages arrive.
    fn impairment(&self) -> Option<FailureReason> {
        match () {
            () if self.deaf => Some(FailureReason::Deaf),
            () if self.stuck => Some(FailureReason::Stuck),
            () => None,
        }
    }

    /// When the commander must next probe a peer that has been silent since `last`, or declare it suspect. Presuming the peer dead
    /// has a separate deadline, `give_up_at` (guard G24).
    fn deadline(&self, last: Instant, timing: &Timing) -> Option<Instant> {
        match &self.probe {
            // A peer that is suspected although it sends heartbeats may also fall silent, and must then be reported as silent
            // instead.
            _ if self.suspect => self.is_impaired.then_some(last + timing.failure_timeout * 2),
            Some(probe) => Some(probe.sent + timing.heartbeat_interval()),
            None if self.reports.is_empty() => Some(last + timing.failure_timeout),
            // A peer that was reported right after a probe is probed again one interval later: it may have died just after it
            // answered.
            None => Some(self.last_probed.map_or(last, |probed| probed + timing.heartbeat_interval())),
        }
    }
}

impl Heartbeat {
    /// Resets failure detection when this node becomes commander or steps down.
    ///
    /// A new commander restarts every peer's timeout and presumes no peer dead: its predecessor's decisions are either in the log
    /// by now or void. But peers that are already missing are probed at once. Drones report to an elected commander before it has
    /// committed in its own term, and usually the missing node is its predecessor.
    pub(super) fn on_leadership_change(&mut self, now: Instant, known: Option<&Published>, effects: &mut Vec<Effect>) {
        let Some(published) = self.published.clone() else { return };
        let was = known.filter(|known| known.commanding).map(|known| known.term);
        let is = published.commanding.then_some(published.term);
        if was == is {
            return;
        }
        self.grantor.reset_commander_state();
        self.commander_since = is.map(|_| now);
        self.announced.1.clear();
        let timing = published.dictionary.settings.timing;
        for peer in self.peers.values_mut() {
            let silent = peer.last_seen.is_some() && peer.silent_since() + timing.failure_timeout <= now;
            let missed =
                if peer.gone { Some(FailureReason::LinkBroken) } else { silent.then_some(FailureReason::NoBeacon) };
            peer.grace_from = now;
            peer.suspicion.reset(now - timing.failure_timeout);
            if let Some(why) = missed.filter(|_| is.is_some()) {
                peer.suspicion.add_report(FailureReport { by: self.me, why, at: now, lasting: false });
            }
        }
        if is.is_some() {
            self.announce_self_alive(effects);
            self.request_own_lease(now, &timing);
            self.grantor.on_timer(now, &timing, effects);
            self.detect_failures(now, effects);
        }
    }

    pub(super) fn announce_self_alive(&mut self, effects: &mut Vec<Effect>) {
        self.announced.0 = self.own_problems();
        effects.push(Effect::Alive { node: self.me, incarnation: self.incarnation, ailing: self.announced.0.clone() });
    }

    /// The commander's own problems. It has no broken links, because it suspects a silent peer instead.
    pub(super) fn own_problems(&self) -> Vec<HealthProblem> {
        self.health_problems.iter().cloned().chain(self.poor_link_problems()).chain(self.disk_problem()).collect()
    }

    pub(super) fn on_link_broken(&mut self, now: Instant, about: NodeId, effects: &mut Vec<Effect>) {
        if let Some(peer) = self.peers.get_mut(&about) {
            peer.gone = true;
        }
        self.on_unreachable(now, about, FailureReason::LinkBroken, effects);
    }

    /// Reports that a suspected node has exited, now that its port refuses connections. A broken link does not prove an exit,
    /// because links to a frozen process time out too. A node that this one has never heard from is ignored, since it may still be
    /// starting.
    pub(super) fn on_port_closed(&mut self, node: NodeId, effects: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.last_seen.is_some()) else { return };
        let suspicion = &mut peer.suspicion;
        // A suspected node that still sends heartbeats has not exited, even if a firewall refuses connections to it.
        if suspicion.suspect && !suspicion.exited && !suspicion.is_impaired {
            suspicion.exited = true;
            let evidence = "it was unresponsive, and its peer port is now closed".to_owned();
            effects.push(Effect::Suspect { node, incarnation: peer.incarnation, evidence, gone: true, heard: false });
        }
    }

    /// Handles this node's own observation that a peer is unreachable: the commander probes it, and any other node reports it.
    pub(super) fn on_unreachable(
        &mut self,
        now: Instant,
        about: NodeId,
        why: FailureReason,
        effects: &mut Vec<Effect>,
    ) {
        if self.commander_since.is_some() {
            self.investigate(now, about, self.me, why, effects);
        } else {
            self.report(now, about, why, effects);
        }
    }

    /// Handles another node's report that a peer is unreachable.
    pub(super) fn on_report(
        &mut self,
        now: Instant,
        by: NodeId,
        about: NodeIncarnation,
        why: FailureReason,
        effects: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(&about.0).filter(|peer| peer.incarnation <= about.1) else { return };
        if self.commander_since.is_some() {
            self.investigate(now, about.0, by, why, effects);
        } else {
            peer.suspicion.add_report(FailureReport { by, why, at: now, lasting: false });
        }
    }

    /// On the commander: whether a message shows that its sender receives nothing (deaf) or does not apply the Raft log (stuck). A
    /// node that has not been announced as alive yet never counts as deaf, because a node that has just started has no contacts.
    pub(super) fn detect_impairment(
        &mut self,
        now: Instant,
        from: NodeIncarnation,
        message: &LivenessMessage,
    ) -> Option<FailureReason> {
        let dictionary = &self.published.as_ref().filter(|_| self.commander_since.is_some())?.dictionary;
        let suspicion = &mut self.peers.get_mut(&from.0)?.suspicion;
        let known = suspicion.announced.as_ref().is_some_and(|(incarnation, _)| *incarnation == from.1);
        match message {
            LivenessMessage::Beacon(heartbeat) => {
                suspicion.deaf = known && heartbeat.hears <= 1;
                let sync = heartbeat.ailing.iter().find_map(HealthProblem::sync_time).unwrap_or_default();
                let max_lag = dictionary.settings.timing.failure_timeout * MAX_LAG_TIMEOUTS + sync * MAX_LAG_SYNCS;
                suspicion.track_lag(now, heartbeat.version, dictionary.version, max_lag);
            }
            // A node that receives nothing can still send these, so they do not clear `deaf`.
            LivenessMessage::Report { .. }
            | LivenessMessage::Probe(_)
            | LivenessMessage::Overloaded
            | LivenessMessage::WatchLink => {}
            _ => suspicion.deaf = false,
        }
        suspicion.impairment()
    }

    /// Clears the failure reports about a peer and any suspicion of it, because a message from it has arrived.
    pub(super) fn clear_suspicion(&mut self, node: NodeId, effects: &mut Vec<Effect>) {
        let commanding = self.commander_since.is_some();
        let Some(peer) = self.peers.get(&node) else { return };
        let given_up = self.is_given_up((node, peer.incarnation));
        let peer = self.peers.get_mut(&node).expect("the peer was just looked up");
        let suspicion = &mut peer.suspicion;
        let reports = std::mem::take(&mut suspicion.reports);
        suspicion.probe = None;
        (suspicion.last_reported, suspicion.last_reported_silent) = (None, None);
        if !commanding || given_up {
            return;
        }
        // The peer is alive, yet the nodes that reported it missed its heartbeats, so it may be partitioned from them.
        let missed_by = reports.iter().filter(|report| report.why == FailureReason::NoBeacon && report.by != self.me);
        effects.extend(missed_by.map(|report| Effect::Apart { by: report.by, about: node, lasting: report.lasting }));
        let is_announced = suspicion
            .announced
            .as_ref()
            .is_some_and(|(incarnation, ailing)| (*incarnation, ailing) == (peer.incarnation, &peer.health_problems));
        if is_announced && !suspicion.suspect {
            return;
        }
        suspicion.suspect = false;
        suspicion.announced = Some((peer.incarnation, peer.health_problems.clone()));
        effects.push(Effect::Alive { node, incarnation: peer.incarnation, ailing: peer.health_problems.clone() });
    }

    /// Whether the commander must refuse leases to this incarnation: it is off the roster, dead in the dictionary, or was just
    /// presumed dead after a long silence.
    pub(super) fn is_given_up(&self, (node, incarnation): NodeIncarnation) -> bool {
        let given_up = self.peers.get(&node).and_then(|peer| peer.suspicion.given_up);
        let dead = self.published.as_ref().is_none_or(|known| known.dictionary.is_dead(node, incarnation));
        dead || given_up.is_some_and(|dead| incarnation <= dead)
    }

    /// Does the failure detection that is due: a follower reports silent neighbours, and the commander probes nodes, suspects them
    /// or presumes them dead.
    pub(super) fn detect_failures(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in nodes {
            if self.commander_since.is_some() {
                self.probe_or_suspect(now, node, effects);
                self.give_up(now, node, effects);
            } else if self.report_at(node).is_some_and(|at| at <= now) {
                self.report(now, node, FailureReason::NoBeacon, effects);
            }
        }
    }

    /// When `detect_failures` next has work: a failure report, a probe, or a decision that a node is suspect or dead.
    pub(super) fn failure_deadline(&self) -> Option<Instant> {
        let timing = self.timing()?;
        if self.commander_since.is_none() {
            return self.topology.neighbours.iter().filter_map(|node| self.report_at(*node)).min();
        }
        let verdicts = self.peers.values().filter_map(|peer| peer.suspicion.deadline(peer.silent_since(), &timing));
        let ends = self.peers.keys().filter_map(|node| self.give_up_at(*node));
        verdicts.chain(ends).min()
    }

    fn report(&mut self, now: Instant, about: NodeId, why: FailureReason, effects: &mut Vec<Effect>) {
        let Some(published) = &self.published else { return };
        // A silent commander is not reported: the Raft election timeout deals with it.
        let Some(commander) = published.commander.filter(|commander| *commander != about && *commander != self.me)
        else {
            return;
        };
        let beat = published.dictionary.settings.timing.heartbeat_interval();
        let Some(peer) = self.peers.get_mut(&about) else { return };
        if why == FailureReason::NoBeacon {
            peer.suspicion.last_reported_silent = Some(now);
        } else if peer.suspicion.last_reported.is_some_and(|reported| now < reported + beat) {
            return;
        }
        peer.suspicion.last_reported = Some(now);
        let report = LivenessMessage::Report { about, incarnation: peer.incarnation, why };
        effects.push(send(commander, report));
    }

    /// When this node next reports to the commander that `node`, with which it shares a chain, is silent.
    fn report_at(&self, node: NodeId) -> Option<Instant> {
        let published = self.published.as_ref()?;
        let can_report = published.commander.is_some_and(|commander| commander != node && commander != self.me);
        let peer = self.peers.get(&node).filter(|_| can_report && self.topology.neighbours.contains(&node))?;
        let last = peer
            .suspicion
            .last_reported_silent
            .map_or(peer.silent_since(), |reported| reported.max(peer.silent_since()));
        Some(last + published.dictionary.settings.timing.failure_timeout)
    }

    pub(super) fn investigate(
        &mut self,
        now: Instant,
        about: NodeId,
        by: NodeId,
        why: FailureReason,
        effects: &mut Vec<Effect>,
    ) {
        let lasting = self.had_time_to_reconnect(now, [about, by]);
        let Some(peer) = self.peers.get_mut(&about) else { return };
        if peer.suspicion.suspect {
            // The suspected node was silent and is sending again. Its process is running, although it still receives nothing or
            // does not apply the log.
            let is_back = by == self.me && peer.suspicion.impairment() == Some(why) && !peer.suspicion.is_impaired;
            if is_back {
                (peer.suspicion.is_impaired, peer.suspicion.exited) = (true, false);
                let (incarnation, evidence) = (peer.incarnation, why.description().to_owned());
                effects.push(Effect::Suspect { node: about, incarnation, evidence, gone: false, heard: true });
            }
            return;
        }
        peer.suspicion.add_report(FailureReport { by, why, at: now, lasting });
        self.probe_or_suspect(now, about, effects);
    }

    /// Whether both nodes have been in contact with this one for long enough to have reconnected to each other. A node that was
    /// partitioned from all others does not regain all its links at the same moment.
    fn had_time_to_reconnect(&self, now: Instant, nodes: [NodeId; 2]) -> bool {
        let Some(timing) = self.timing() else { return false };
        let span = reconnect_time(&timing);
        nodes.iter().all(|node| self.peers.get(node).is_some_and(|peer| now.since(peer.connected_since) >= span))
    }

    fn probe_or_suspect(&mut self, now: Instant, node: NodeId, effects: &mut Vec<Effect>) {
        let Some(timing) = self.timing() else { return };
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let due = peer.suspicion.deadline(peer.silent_since(), &timing).is_some_and(|at| at <= now);
        if !due {
            return;
        }
        if peer.suspicion.probe.is_some() || peer.suspicion.suspect {
            let evidence = self.evidence(now, node);
            let peer = self.peers.get_mut(&node).expect("the peer was just looked up");
            let gone = peer.gone || peer.suspicion.reports.iter().any(|report| report.why == FailureReason::LinkBroken);
            let heard = !peer.suspicion.suspect && peer.suspicion.impairment().is_some();
            (peer.suspicion.suspect, peer.suspicion.is_impaired, peer.suspicion.exited) = (true, heard, gone);
            peer.suspicion.probe = None;
            peer.suspicion.reports.clear();
            effects.push(Effect::Suspect { node, incarnation: peer.incarnation, evidence, gone, heard });
            return;
        }
        if peer.silent_since() + timing.failure_timeout <= now {
            peer.suspicion.add_report(FailureReport {
                by: self.me,
                why: FailureReason::NoBeacon,
                at: now,
                lasting: false,
            });
        }
        self.last_probe_id += 1;
        peer.suspicion.probe = Some(Probe { id: self.last_probe_id, sent: now });
        peer.suspicion.last_probed = Some(now);
        effects.push(send(node, LivenessMessage::Probe(self.last_probe_id)));
    }

    fn evidence(&self, now: Instant, node: NodeId) -> String {
        let peer = &self.peers[&node];
        let silent = match peer.last_seen.filter(|seen| *seen >= peer.grace_from) {
            Some(seen) => format!("last seen {:.3}s ago", now.since(seen).as_secs_f64()),
            None => format!(
                "not seen in the {:.3}s that this commander has waited for it",
                now.since(peer.grace_from).as_secs_f64()
            ),
        };
        let reports = peer.suspicion.reports.iter().map(|report| match report.by {
            by if by == self.me => format!("; {}", report.why.description()),
            by => format!("; {} reports: {}", self.name(by), report.why.description()),
        });
        let probe =
            peer.suspicion.probe.as_ref().filter(|_| peer.suspicion.impairment().is_none()).map(|probe| {
                format!("; probe {} unanswered for {:.3}s", probe.id, now.since(probe.sent).as_secs_f64())
            });
        [silent].into_iter().chain(reports).chain(probe).collect()
    }

    pub(super) fn name(&self, node: NodeId) -> String {
        let member = self.published.as_ref().and_then(|known| known.dictionary.roster.get(&node));
        member.map_or_else(|| node.to_string(), |member| member.node.name.clone())
    }

    /// Announces, once, that an incarnation has been silent for so long that it must have stopped serving by its own clock (guard
    /// G24). That is certain, because it requested its last lease from any commander before its last message arrived here, or
    /// before this commander was elected.
    ///
    /// This applies only to the incarnation on the roster. A later one that has not been admitted yet holds nothing, and may come
    /// back.
    fn give_up(&mut self, now: Instant, node: NodeId, effects: &mut Vec<Effect>) {
        if self.give_up_at(node).is_none_or(|at| now < at) {
            return;
        }
        let Some(incarnation) = self.roster_incarnation(node) else { return };
        let peer = self.peers.get_mut(&node).expect("only a known peer has a deadline");
        let silent_for = now.since(peer.silent_since());
        peer.suspicion.given_up = Some(incarnation);
        effects.push(Effect::Expired { node, incarnation, silent_for });
    }

    /// The node's incarnation on the roster.
    fn roster_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        Some(self.published.as_ref()?.dictionary.roster.get(&node)?.node.incarnation)
    }

    /// When a silent node will certainly have stopped serving by its own clock, so that it may be presumed dead. None if no range
    /// depends on the node: it is then never presumed dead, and may return without restarting.
    fn give_up_at(&self, node: NodeId) -> Option<Instant> {
        let dictionary = &self.published.as_ref()?.dictionary;
        let span = dictionary.settings.timing.for_grantor(dictionary.presumed_dead_after()?);
        let peer = self.peers.get(&node)?;
        let present = self.roster_incarnation(node)?;
        let counts =
            dictionary.is_in_any_chain(node, present) || self.topology.former_replicas.contains(&(node, present));
        let settled = dictionary.is_dead(node, present) || self.is_given_up((node, present));
        (counts && !settled).then(|| peer.silent_since() + span)
    }
}
