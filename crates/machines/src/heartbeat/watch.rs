//! Detects failed nodes: drones report silence, and the commander probes the node and then declares it suspect.
//!
//! A report decides nothing. Any number of reports about a live node cost one probe per T/5, and any later message from the node clears
//! them. There are two exceptions, which stall their chains just as a dead node does, and so are probed like silent nodes:
//!
//! - A *deaf* node sends heartbeats but receives nothing, so it grants no lease and accepts no write.
//! - A *stuck* node does not apply the Raft log, usually because its disk hangs.
//!
//! The verdict says who reported what and how long the probe went unanswered, so that each resulting chain change can be explained.

use std::time::Duration;

use super::facts::Life;
use super::{Effect, Heartbeat, Published, send};
use keyval_messages::heartbeat::{HeartbeatMessage, Silence};
use keyval_types::{Incarnation, Instant, NodeId, Timing, Version};

/// The most reports kept about one node.
const MISSES: usize = 8;

/// How long nodes may take to reconnect after a partition heals: a number of failure timeouts, and a minimum. A dead connection times out
/// after four failure timeouts, and a second at least. The redial may then take a second, after a backoff of up to a second.
const MENDED: (u32, Duration) = (6, Duration::from_secs(3));

/// A node may lag behind the committed dictionary for this many failure timeouts before it is stuck. Disks are slow at times.
const BEHIND: u32 = 10;

/// Each time a node gets stuck again, it must keep up for twice as long before it is trusted. This bounds the number of doublings.
const RELAPSES: u32 = 6;

/// A node's relapses are forgotten once it has kept up for this many times its probation.
const FORGOTTEN: u32 = 4;

fn probation(patience: Duration, relapses: u32) -> Duration {
    patience * (1 << relapses.min(RELAPSES))
}

/// The failure detector's state for one peer.
#[derive(Debug, Default)]
pub(super) struct Suspicion {
    /// On the commander: the peer was declared suspect, and has not recovered since.
    suspect: bool,
    /// On the commander: the suspect still sends heartbeats, but is deaf or stuck.
    ails: bool,
    /// On the commander: the verdict was that the peer's process has exited.
    exited: bool,
    /// On the commander: the incarnation and health problems in the last `Effect::Alive` for the peer.
    told: Option<(Incarnation, Vec<String>)>,
    /// Reports since the peer's last message. Other nodes keep them too, in case they are about to become commander.
    misses: Vec<Miss>,
    /// On the commander: the peer reported that it receives no messages, and nothing has shown otherwise since.
    deaf: bool,
    /// On the commander: the dictionary version that the peer has yet to adopt, and since when.
    awaited: Option<(Version, Instant)>,
    /// On the commander: the peer lagged for too long, and has not completed its probation since.
    stuck: bool,
    /// On the commander: when the peer last lagged for too long, and its number of relapses. A disk that is slow again and again does more
    /// harm than one that hangs.
    late: Option<(Instant, u32)>,
    /// On the commander: the outstanding probe.
    probe: Option<Probe>,
    /// On the commander: when the last probe was sent.
    probed: Option<Instant>,
    /// On the commander: the incarnation that was given up in this term (G24).
    given_up: Option<Incarnation>,
    /// On other nodes: when the peer was last reported to the commander.
    reported: Option<Instant>,
}

#[derive(Debug)]
struct Miss {
    by: NodeId,
    why: Silence,
    /// When the report was last repeated.
    at: Instant,
    /// Whether the reporter and the peer have both been in contact with this node for `RECONNECT_TIME`.
    lasting: bool,
}

#[derive(Debug)]
struct Probe {
    id: u64,
    sent: Instant,
}

impl Suspicion {
    fn note(&mut self, miss: Miss) {
        if let Some(known) = self.misses.iter_mut().find(|known| known.by == miss.by && known.why == miss.why) {
            *known = miss;
        } else if self.misses.len() < MISSES {
            self.misses.push(miss);
        }
    }

    /// Resets the state when this node becomes commander or steps down. Keeps only the reports made at or after `since`.
    fn begin_anew(&mut self, since: Instant) {
        let mut misses = std::mem::take(&mut self.misses);
        misses.retain(|miss| miss.at >= since);
        *self = Self { misses, ..Self::default() };
    }

    /// Forgets the lag of the previous incarnation, which says nothing about the new one.
    pub(super) fn begin_life(&mut self) {
        (self.awaited, self.stuck) = (None, false);
    }

    /// Restarts the lag timer after a silence, during which the peer's version was unknown.
    pub(super) fn await_anew(&mut self) {
        self.awaited = None;
    }

    /// Cancels the probe and the lag timer after this node was paused, because the peer's replies may still be queued.
    pub(super) fn forget_probe(&mut self) {
        self.probe = None;
        self.probed = None;
        self.awaited = None;
    }

    /// Updates `stuck`, given that the peer has adopted version `adopted` and the commander has `committed`.
    fn follow(&mut self, now: Instant, has: Version, agreed: Version, patience: Duration) {
        match self.awaited {
            Some((version, since)) if has < version => {
                if now.since(since) >= patience {
                    let relapses = match self.late {
                        Some((_, relapses)) if self.stuck => relapses,
                        Some((at, relapses)) if now.since(at) < probation(patience, relapses) * FORGOTTEN => {
                            relapses + 1
                        }
                        _ => 0,
                    };
                    (self.late, self.stuck) = (Some((now, relapses)), true);
                }
            }
            _ => self.awaited = (has < agreed).then_some((agreed, now)),
        }
        let is_old = |(at, relapses): (Instant, u32)| now.since(at) >= probation(patience, relapses);
        self.stuck &= self.awaited.is_some() || !self.late.is_none_or(is_old);
    }

    /// Why the peer cannot do its work although its messages arrive.
    fn ailment(&self) -> Option<Silence> {
        match () {
            () if self.deaf => Some(Silence::Deaf),
            () if self.stuck => Some(Silence::Stuck),
            () => None,
        }
    }

    /// When the commander must next probe or judge a peer whose silence counts from `last`. Giving up (G24) has its own deadline.
    fn deadline(&self, last: Instant, timing: &Timing) -> Option<Instant> {
        match &self.probe {
            // A deaf or stuck suspect may also fall silent, which changes the verdict.
            _ if self.suspect => self.ails.then_some(last + timing.failure_timeout * 2),
            Some(probe) => Some(probe.sent + timing.beat()),
            None if self.misses.is_empty() => Some(last + timing.failure_timeout),
            // The probe is deferred rather than dropped: the node may have died right after it answered the last one.
            None => Some(self.probed.map_or(last, |probed| probed + timing.beat())),
        }
    }
}

impl Heartbeat {
    /// Resets failure detection when this node becomes commander or steps down.
    ///
    /// A new commander restarts every peer's timeout and considers no peer given up: its predecessor's decisions are either in the log by
    /// now or void. But peers that are already missing are probed at once. Drones report to an elected commander before it has committed
    /// in its own term, and usually the missing node is its predecessor.
    pub(super) fn follow_reign(&mut self, now: Instant, known: Option<&Published>, effects: &mut Vec<Effect>) {
        let Some(published) = self.published.clone() else { return };
        let was = known.filter(|known| known.commanding).map(|known| known.term);
        let is = published.commanding.then_some(published.term);
        if was == is {
            return;
        }
        self.giving.forget_reign();
        self.reign = is.map(|_| now);
        let timing = published.dictionary.settings.timing;
        for peer in self.peers.values_mut() {
            let silent = peer.heard.is_some() && peer.last() + timing.failure_timeout <= now;
            let missed = if peer.gone { Some(Silence::LinkBroken) } else { silent.then_some(Silence::NoBeacon) };
            peer.since = now;
            peer.suspicion.begin_anew(now - timing.failure_timeout);
            if let Some(why) = missed.filter(|_| is.is_some()) {
                peer.suspicion.note(Miss { by: self.me, why, at: now, lasting: false });
            }
        }
        if is.is_some() {
            self.tell_own_life(effects);
            self.ask_myself(now, &timing);
            self.giving.on_timer(now, &timing, effects);
            self.watch(now, effects);
        }
    }

    /// Records the version that shortened `give_up`. A longer limit needs no care, but a shorter one is safe only for nodes that know of it.
    pub(super) fn note_shortening(&mut self, known: Option<&Published>, published: &Published) {
        let Some(known) = known else { return };
        let before = known.dictionary.settings.give_up_after().unwrap_or(Duration::MAX);
        let after = published.dictionary.settings.give_up_after().unwrap_or(Duration::MAX);
        if after < before {
            self.shortened = Some(published.dictionary.version);
        }
    }

    pub(super) fn tell_own_life(&self, effects: &mut Vec<Effect>) {
        effects.push(Effect::Alive { node: self.me, incarnation: self.incarnation, ailing: self.ailing.clone() });
    }

    pub(super) fn on_link_broken(&mut self, now: Instant, about: NodeId, effects: &mut Vec<Effect>) {
        if let Some(peer) = self.peers.get_mut(&about) {
            peer.gone = true;
        }
        self.miss(now, about, Silence::LinkBroken, effects);
    }

    /// Corrects the verdict on a suspect that was only silent, and has exited since. A broken link does not show that, because links
    /// to a frozen process time out too. A node that this one has never heard from may still be starting.
    pub(super) fn on_port_closed(&mut self, node: NodeId, effects: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.heard.is_some()) else { return };
        let suspicion = &mut peer.suspicion;
        // A suspect that still sends heartbeats runs, even if a firewall refuses connections to it.
        if suspicion.suspect && !suspicion.exited && !suspicion.ails {
            suspicion.exited = true;
            let evidence = "it was unresponsive, and its peer port is now closed".to_owned();
            effects.push(Effect::Suspect { node, incarnation: peer.incarnation, evidence, gone: true, heard: false });
        }
    }

    /// Handles this node's own observation that a peer is unreachable: the commander probes it, and any other node reports it.
    pub(super) fn miss(&mut self, now: Instant, about: NodeId, why: Silence, effects: &mut Vec<Effect>) {
        if self.reign.is_some() {
            self.complain(now, about, self.me, why, effects);
        } else {
            self.report(now, about, why, effects);
        }
    }

    /// Handles another node's report that a peer is unreachable.
    pub(super) fn on_report(&mut self, now: Instant, by: NodeId, about: Life, why: Silence, effects: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(&about.0).filter(|peer| peer.incarnation <= about.1) else { return };
        if self.reign.is_some() {
            self.complain(now, about.0, by, why, effects);
        } else {
            peer.suspicion.note(Miss { by, why, at: now, lasting: false });
        }
    }

    /// On the commander: whether a message shows its sender to be deaf or stuck. A node that has not been announced as alive yet is not
    /// deaf, because a node that has just started has no contacts.
    pub(super) fn ailment(&mut self, now: Instant, from: Life, message: &HeartbeatMessage) -> Option<Silence> {
        let dictionary = &self.published.as_ref().filter(|_| self.reign.is_some())?.dictionary;
        let suspicion = &mut self.peers.get_mut(&from.0)?.suspicion;
        let known = suspicion.told.as_ref().is_some_and(|(life, _)| *life == from.1);
        match message {
            HeartbeatMessage::Beacon(beacon) => {
                suspicion.deaf = known && beacon.hears <= 1;
                let patience = dictionary.settings.timing.failure_timeout * BEHIND;
                suspicion.follow(now, beacon.version, dictionary.version, patience);
            }
            // A deaf node can still send reports, so a report does not show that it receives.
            HeartbeatMessage::Report { .. } => {}
            _ => suspicion.deaf = false,
        }
        suspicion.ailment()
    }

    /// Clears the reports about a peer, and the suspicion, because a message from it has arrived.
    pub(super) fn pardon(&mut self, node: NodeId, effects: &mut Vec<Effect>) {
        let commanding = self.reign.is_some();
        let Some(peer) = self.peers.get(&node) else { return };
        let given_up = self.is_given_up((node, peer.incarnation));
        let peer = self.peers.get_mut(&node).expect("just seen");
        let suspicion = &mut peer.suspicion;
        let misses = std::mem::take(&mut suspicion.misses);
        suspicion.probe = None;
        suspicion.reported = None;
        if !commanding || given_up {
            return;
        }
        // The peer is alive, yet its heartbeats did not reach the reporters.
        let missed_by = misses.iter().filter(|miss| miss.why == Silence::NoBeacon && miss.by != self.me);
        effects.extend(missed_by.map(|miss| Effect::Apart { by: miss.by, about: node, lasting: miss.lasting }));
        let told =
            suspicion.told.as_ref().is_some_and(|(life, ailing)| (*life, ailing) == (peer.incarnation, &peer.ailing));
        if told && !suspicion.suspect {
            return;
        }
        suspicion.suspect = false;
        suspicion.told = Some((peer.incarnation, peer.ailing.clone()));
        effects.push(Effect::Alive { node, incarnation: peer.incarnation, ailing: peer.ailing.clone() });
    }

    /// Whether the commander must refuse leases to this incarnation: it is off the roster, dead in the dictionary, or was just given up.
    pub(super) fn is_given_up(&self, (node, incarnation): Life) -> bool {
        let given_up = self.peers.get(&node).and_then(|peer| peer.suspicion.given_up);
        let dead = self.published.as_ref().is_none_or(|known| known.dictionary.is_dead(node, incarnation));
        dead || given_up.is_some_and(|dead| incarnation <= dead)
    }

    /// Sends the reports, probes and verdicts that are due.
    pub(super) fn watch(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let nodes: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in nodes {
            if self.reign.is_some() {
                self.judge(now, node, effects);
                self.give_up(now, node, effects);
            } else if self.report_at(node).is_some_and(|at| at <= now) {
                self.report(now, node, Silence::NoBeacon, effects);
            }
        }
    }

    /// When the next report, probe or verdict is due.
    pub(super) fn watch_deadline(&self) -> Option<Instant> {
        let timing = self.timing()?;
        if self.reign.is_none() {
            return self.facts.neighbours.iter().filter_map(|node| self.report_at(*node)).min();
        }
        let verdicts = self.peers.values().filter_map(|peer| peer.suspicion.deadline(peer.last(), &timing));
        let ends = self.peers.keys().filter_map(|node| self.give_up_at(*node));
        verdicts.chain(ends).min()
    }

    fn report(&mut self, now: Instant, about: NodeId, why: Silence, effects: &mut Vec<Effect>) {
        let Some(published) = &self.published else { return };
        // The election machine handles a silent commander.
        let Some(commander) = published.commander.filter(|commander| *commander != about && *commander != self.me)
        else {
            return;
        };
        let beat = published.dictionary.settings.timing.beat();
        let Some(peer) = self.peers.get_mut(&about) else { return };
        if peer.suspicion.reported.is_some_and(|reported| now < reported + beat) {
            return;
        }
        peer.suspicion.reported = Some(now);
        let report = HeartbeatMessage::Report { about, incarnation: peer.incarnation, why };
        effects.push(send(commander, report));
    }

    /// When a neighbour's silence is reported, or reported again.
    fn report_at(&self, node: NodeId) -> Option<Instant> {
        let published = self.published.as_ref()?;
        let told = published.commander.is_some_and(|commander| commander != node && commander != self.me);
        let peer = self.peers.get(&node).filter(|_| told && self.facts.neighbours.contains(&node))?;
        let last = peer.suspicion.reported.map_or(peer.last(), |reported| reported.max(peer.last()));
        Some(last + published.dictionary.settings.timing.failure_timeout)
    }

    pub(super) fn complain(
        &mut self,
        now: Instant,
        about: NodeId,
        by: NodeId,
        why: Silence,
        effects: &mut Vec<Effect>,
    ) {
        let lasting = self.have_been_heard(now, [about, by]);
        let Some(peer) = self.peers.get_mut(&about) else { return };
        if peer.suspicion.suspect {
            // The suspect was silent and is sending again. It is still deaf or stuck, but its process is running.
            let is_back = by == self.me && peer.suspicion.ailment() == Some(why) && !peer.suspicion.ails;
            if is_back {
                (peer.suspicion.ails, peer.suspicion.exited) = (true, false);
                let (incarnation, evidence) = (peer.incarnation, why.words().to_owned());
                effects.push(Effect::Suspect { node: about, incarnation, evidence, gone: false, heard: true });
            }
            return;
        }
        peer.suspicion.note(Miss { by, why, at: now, lasting });
        self.judge(now, about, effects);
    }

    /// Whether both nodes have been in contact with this one for long enough to have reconnected to each other. A node that was
    /// partitioned from all others does not regain all its links at the same moment.
    fn have_been_heard(&self, now: Instant, nodes: [NodeId; 2]) -> bool {
        let Some(timing) = self.timing() else { return false };
        let span = (timing.failure_timeout * MENDED.0).max(MENDED.1);
        nodes.iter().all(|node| self.peers.get(node).is_some_and(|peer| now.since(peer.heard_since) >= span))
    }

    fn judge(&mut self, now: Instant, node: NodeId, effects: &mut Vec<Effect>) {
        let Some(timing) = self.timing() else { return };
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let due = peer.suspicion.deadline(peer.last(), &timing).is_some_and(|at| at <= now);
        if !due {
            return;
        }
        if peer.suspicion.probe.is_some() || peer.suspicion.suspect {
            let evidence = self.evidence(now, node);
            let peer = self.peers.get_mut(&node).expect("just seen");
            let gone = peer.gone || peer.suspicion.misses.iter().any(|miss| miss.why == Silence::LinkBroken);
            let heard = !peer.suspicion.suspect && peer.suspicion.ailment().is_some();
            (peer.suspicion.suspect, peer.suspicion.ails, peer.suspicion.exited) = (true, heard, gone);
            peer.suspicion.probe = None;
            peer.suspicion.misses.clear();
            effects.push(Effect::Suspect { node, incarnation: peer.incarnation, evidence, gone, heard });
            return;
        }
        if peer.last() + timing.failure_timeout <= now {
            peer.suspicion.note(Miss { by: self.me, why: Silence::NoBeacon, at: now, lasting: false });
        }
        self.probes += 1;
        peer.suspicion.probe = Some(Probe { id: self.probes, sent: now });
        peer.suspicion.probed = Some(now);
        effects.push(send(node, HeartbeatMessage::Probe(self.probes)));
    }

    fn evidence(&self, now: Instant, node: NodeId) -> String {
        let peer = &self.peers[&node];
        let silent = match peer.heard.filter(|heard| *heard >= peer.since) {
            Some(heard) => format!("last seen {:.3}s ago", now.since(heard).as_secs_f64()),
            None => format!(
                "not seen in the {:.3}s that this commander has waited for it",
                now.since(peer.since).as_secs_f64()
            ),
        };
        let misses = peer.suspicion.misses.iter().map(|miss| match miss.by {
            by if by == self.me => format!("; {}", miss.why.words()),
            by => format!("; {} reports: {}", self.name(by), miss.why.words()),
        });
        let probe =
            peer.suspicion.probe.as_ref().filter(|_| peer.suspicion.ailment().is_none()).map(|probe| {
                format!("; probe {} unanswered for {:.3}s", probe.id, now.since(probe.sent).as_secs_f64())
            });
        [silent].into_iter().chain(misses).chain(probe).collect()
    }

    fn name(&self, node: NodeId) -> String {
        let member = self.published.as_ref().and_then(|known| known.dictionary.roster.get(&node));
        member.map_or_else(|| node.to_string(), |member| member.node.name.clone())
    }

    /// Announces, once, that an incarnation has fenced itself (G24). That is certain, because it requested its last lease from any
    /// commander before its last message arrived here, or before this commander was elected.
    ///
    /// Only the incarnation on the roster is given up. A later one that has not been admitted yet holds nothing, and may come back.
    fn give_up(&mut self, now: Instant, node: NodeId, effects: &mut Vec<Effect>) {
        if self.give_up_at(node).is_none_or(|at| now < at) {
            return;
        }
        let Some(incarnation) = self.listed(node) else { return };
        let peer = self.peers.get_mut(&node).expect("it has a deadline");
        let silent_for = now.since(peer.last());
        peer.suspicion.given_up = Some(incarnation);
        effects.push(Effect::Expired { node, incarnation, silent_for });
    }

    /// The node's incarnation on the roster.
    fn listed(&self, node: NodeId) -> Option<Incarnation> {
        Some(self.published.as_ref()?.dictionary.roster.get(&node)?.node.incarnation)
    }

    /// When a silent node will have fenced itself. None unless ranges wait for it: any other node may return without restarting.
    fn give_up_at(&self, node: NodeId) -> Option<Instant> {
        let dictionary = &self.published.as_ref()?.dictionary;
        let settings = &dictionary.settings;
        let span = settings.timing.giver(settings.give_up_after()?);
        let peer = self.peers.get(&node)?;
        let present = self.listed(node)?;
        let counts = dictionary.lists(node, present) || self.facts.keepers.contains(&(node, present));
        let unaware = peer.heard >= self.reign && self.shortened.is_some_and(|version| peer.version < version);
        let settled = unaware || dictionary.is_dead(node, present) || self.is_given_up((node, present));
        (counts && !settled).then(|| peer.last() + span)
    }
}
