//! The commander's duties: heartbeats, the quorum check, proposals, membership changes, snapshot retries and leadership transfer.
//!
//! The periodic duties run once per heartbeat interval, a fifth of the failure timeout. A commander that has had no response from a
//! majority for a failure timeout steps down, since it may have been replaced. One whose disk takes longer than that for a write,
//! and far longer than a majority of the others, transfers leadership, since it could not apply repairs or promotions in time.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::{ProgressState, SnapshotStatus};

use super::membership::{self, MembershipStep, NodeStatus, View};
use super::read_index::ReadIndexRounds;
use super::{Effect, Election, Proposed, convert};
use keyval_faults::planted::{self, Bug};
use keyval_messages::election::{MembershipChange, MessageKind};
use keyval_messages::events::EventKind;
use keyval_messages::node::Proposal;
use keyval_messages::ownership::{Command, MemberState, Role, VoterPreference};
use keyval_types::{Instant, NodeId, Term, Timing};

/// A follower whose log is at most this many entries behind the leader's counts as caught up.
const MAX_CAUGHT_UP_LAG: u64 = 16;

/// For how many failure timeouts the stopping nodes must stay the same before any loses its vote.
const STOP_SETTLING_TIMEOUTS: u32 = 2;

/// A commander hands over if its disk takes this many times as long as the others need for a commit.
const SLOWER_DISK_FACTOR: u32 = 4;

/// The state that this node keeps while it is the leader of one term.
pub(super) struct LeaderState {
    /// The term that this state belongs to.
    pub term: u64,
    /// When each node last responded in this term, which it does whatever the state of its disk.
    last_heard: BTreeMap<NodeId, Instant>,
    /// When each node last acknowledged entries, or responded with the whole log on its disk.
    last_response: BTreeMap<NodeId, Instant>,
    /// The number of a journal write whose entries the others have committed first, and how long they took.
    overtaken: Option<(u64, Duration)>,
    /// When each snapshot in flight was sent. raft-rs does not detect a lost snapshot, so these time out here.
    pub snapshots: BTreeMap<NodeId, Instant>,
    /// The pending requests to confirm leadership with a quorum (ReadIndex).
    pub rounds: ReadIndexRounds,
    /// The request id of each pending proposal, by log index. An entry of this term at that index is that proposal.
    pub proposals: BTreeMap<u64, u64>,
    /// Whether to check again if voters or learners must change. Set after entries were applied, and at each heartbeat.
    pub replan: bool,
    /// Removals from the roster that wait until the node is no longer a voter.
    removals: Vec<Removal>,
    /// Raft members that are off the roster: the applied index and the time at which this leader noticed the removal.
    removed_members: BTreeMap<NodeId, (u64, Instant)>,
    /// The nodes that have announced a planned stop.
    stopping: Vec<NodeId>,
    /// When `stopping` last changed.
    stopping_since: Instant,
    /// The target and the deadline of the leadership transfer in progress.
    transfer: Option<(NodeId, Instant)>,
    /// Whether that deadline has been put off, which happens at most once.
    is_transfer_extended: bool,
    /// When the leader's periodic work (heartbeats, quorum check, snapshot retries) runs next.
    next_heartbeat: Instant,
    /// When the last heartbeat was broadcast.
    last_broadcast: Instant,
    /// Why this node stepped down by itself, for the event log.
    step_down_reason: Option<String>,
}

struct Removal {
    request: u64,
    node: NodeId,
    proposal: Proposal,
}

impl LeaderState {
    pub(super) fn deadline(&self, timing: &Timing) -> Instant {
        self.rounds.deadline(timing).map_or(self.next_heartbeat, |rounds| rounds.min(self.next_heartbeat))
    }

    fn is_reachable(&self, node: NodeId, now: Instant, timing: &Timing) -> bool {
        self.last_response.get(&node).is_some_and(|last_response| now.since(*last_response) <= timing.failure_timeout)
    }

    fn is_heard(&self, node: NodeId, now: Instant, timing: &Timing) -> bool {
        self.last_heard.get(&node).is_some_and(|last_heard| now.since(*last_heard) <= timing.failure_timeout)
    }
}

impl Election {
    pub(super) fn begin_leadership(&mut self, now: Instant) {
        self.leader_state = Some(LeaderState {
            term: self.node.raft.term,
            last_heard: BTreeMap::new(),
            last_response: BTreeMap::new(),
            overtaken: None,
            snapshots: BTreeMap::new(),
            rounds: ReadIndexRounds::after(self.last_round),
            proposals: BTreeMap::new(),
            replan: true,
            removals: Vec::new(),
            removed_members: BTreeMap::new(),
            stopping: Vec::new(),
            stopping_since: now,
            transfer: None,
            is_transfer_extended: false,
            next_heartbeat: now + self.pace().heartbeat_interval(),
            // raft-rs broadcasts an append as soon as it wins the election.
            last_broadcast: now,
            step_down_reason: None,
        });
        self.track_members(now);
    }

    /// Drops the leader state and answers its pending requests. Appended proposals are `Unknown`, as the next leader may commit them.
    pub(super) fn end_leadership(&mut self, effects: &mut Vec<Effect>) {
        let Some(leader_state) = self.leader_state.take() else { return };
        self.last_round = leader_state.rounds.number();
        let reply = |request, outcome| Effect::Proposed { request, outcome };
        effects.extend(leader_state.proposals.into_values().map(|request| reply(request, Proposed::Unknown)));
        effects.extend(leader_state.removals.into_iter().map(|removal| reply(removal.request, Proposed::NotCommander)));
        leader_state.rounds.fail(effects);
        let why = leader_state.step_down_reason.unwrap_or_else(|| match leader_state.transfer {
            Some((to, _)) => format!("handed over to {}", self.name(to)),
            None => "another election has begun".into(),
        });
        let text = format!("this node is no longer the commander (term {}): {why}", leader_state.term);
        self.note(EventKind::CommanderLost, Some(self.me()), text, effects);
    }

    /// Becomes a follower without changing the term.
    pub(super) fn step_down(&mut self, why: String, effects: &mut Vec<Effect>) {
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.step_down_reason = Some(why);
        }
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, raft::INVALID_ID);
        self.end_leadership(effects);
    }

    pub(super) fn run_leader_duties(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let (timing, pace) = (self.timing(), self.pace());
        let Some(leader_state) = &mut self.leader_state else { return };
        leader_state.rounds.expire(now, &pace, effects);
        if now >= leader_state.next_heartbeat {
            leader_state.next_heartbeat = now + pace.heartbeat_interval();
            self.on_heartbeat(now, &timing, effects);
        }
        let Some(leader_state) = &mut self.leader_state else { return };
        if std::mem::take(&mut leader_state.replan) {
            self.release_removals(effects);
            self.advance_membership(now, &timing, effects);
        }
        self.upgrade_obsolete_mesh(now, effects);
        self.begin_round(now, &pace);
    }

    fn begin_round(&mut self, now: Instant, timing: &Timing) {
        let seats = self.storage().seats();
        let alone = seats.voters.len() == 1 && seats.outgoing.is_empty();
        let nodes = seats.voters.len() + seats.learners.len();
        let Some(leader_state) = &mut self.leader_state else { return };
        if let Some(context) = leader_state.rounds.begin(now, timing, nodes) {
            // ReadIndex broadcasts a heartbeat, unless this node is the only voter.
            if !alone {
                leader_state.last_broadcast = now;
            }
            self.node.read_index(context);
        }
    }

    fn on_heartbeat(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        self.track_members(now);
        if !self.has_quorum_contact(now, timing) {
            return self.step_down("no contact with a majority for a failure_timeout".into(), effects);
        }
        self.report_inactive_followers(now, timing);
        self.on_slow_disk(now, timing, effects);
        self.hand_over_if_witness(now, timing, effects);
        self.end_hand_over(now, effects);
        self.propose_observations();
        let pace = self.pace();
        let Some(leader_state) = &mut self.leader_state else { return };
        leader_state.replan = true;
        if now.since(leader_state.last_broadcast) >= pace.heartbeat_interval() / 2 {
            leader_state.last_broadcast = now;
            self.node.ping();
        }
    }

    /// Records a follower's message of this term.
    pub(super) fn note_response(&mut self, now: Instant, from: NodeId, kind: MessageKind) {
        let Some(leader_state) = &mut self.leader_state else { return };
        let raft = &self.node.raft;
        let keeps_up = match kind {
            MessageKind::AppendResponse => true,
            MessageKind::HeartbeatResponse => {
                raft.prs().get(from.0).is_none_or(|progress| progress.matched >= raft.raft_log.last_index())
            }
            _ => return,
        };
        leader_state.last_heard.insert(from, now);
        if keeps_up {
            leader_state.last_response.insert(from, now);
        }
    }

    /// Updates the times of responses to list exactly the current voters and learners. A new member counts as having just responded.
    fn track_members(&mut self, now: Instant) {
        let seats = self.node.store().seats();
        let members: Vec<NodeId> = [&seats.voters, &seats.outgoing, &seats.learners, &seats.learners_next]
            .into_iter()
            .flatten()
            .copied()
            .collect();
        let Some(leader_state) = &mut self.leader_state else { return };
        for times in [&mut leader_state.last_heard, &mut leader_state.last_response] {
            times.retain(|node, _| members.contains(node));
            for node in &members {
                times.entry(*node).or_insert(now);
            }
        }
    }

    fn has_quorum_contact(&self, now: Instant, timing: &Timing) -> bool {
        let Some(leader_state) = &self.leader_state else { return false };
        let of = |voters: &[NodeId]| {
            let reachable =
                voters.iter().filter(|node| **node == self.me() || leader_state.is_heard(**node, now, timing)).count();
            voters.is_empty() || reachable >= membership::majority(voters.len())
        };
        let seats = self.storage().seats();
        of(&seats.voters) && of(&seats.outgoing) || planted::is(Bug::ConfirmedAlone)
    }

    /// Tells raft-rs which followers are inactive, and which snapshots have timed out.
    fn report_inactive_followers(&mut self, now: Instant, timing: &Timing) {
        let Some(leader_state) = &mut self.leader_state else { return };
        let me = self.config.me;
        for node in leader_state.last_response.keys().copied().filter(|node| *node != me) {
            if let Some(progress) = self.node.raft.mut_prs().get_mut(node.0) {
                progress.recent_active = leader_state.is_heard(node, now, timing);
            }
        }
        let waiting = |node: &NodeId| {
            self.node.raft.prs().get(node.0).is_some_and(|progress| progress.state == ProgressState::Snapshot)
        };
        leader_state.snapshots.retain(|node, _| waiting(node));
        let lost = |sent: &Instant| now.since(*sent) >= timing.failure_timeout * 4;
        let lost: Vec<NodeId> =
            leader_state.snapshots.iter().filter(|(_, sent)| lost(sent)).map(|(node, _)| *node).collect();
        for node in lost {
            leader_state.snapshots.remove(&node);
            self.node.report_snapshot(node.0, SnapshotStatus::Failure);
        }
    }

    /// A witness that was elected as a last resort transfers leadership as soon as another voter has caught up with its log.
    fn hand_over_if_witness(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        let busy = self.leader_state.as_ref().is_none_or(|leader_state| leader_state.transfer.is_some());
        if busy || !self.is_witness() {
            return;
        }
        if let Ok(to) = self.successor(now, timing, None) {
            let text = format!(
                "a witness was elected because no other voter had the newest log; handing over to {}",
                self.name(to)
            );
            self.note(EventKind::Noticed, Some(self.me()), text, effects);
            self.hand_over(now, to);
        }
    }

    fn on_slow_disk(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        let Some(leader_state) = &mut self.leader_state else { return };
        let committed = self.node.raft.raft_log.committed;
        let Some(write) = self.writes.oldest_append().filter(|write| write.last_index <= Some(committed)) else {
            return;
        };
        let waited = now.since(write.requested);
        leader_state.overtaken.take_if(|(number, _)| *number != write.number);
        let (_, others) = *leader_state.overtaken.get_or_insert((write.number, waited));
        // If all disks are slow, another election would only add to the delay.
        if leader_state.transfer.is_some() || waited <= timing.failure_timeout.max(others * SLOWER_DISK_FACTOR) {
            return;
        }
        if let Ok(to) = self.successor(now, timing, None) {
            let text =
                format!("the disk has not finished a write for a failure_timeout; handing over to {}", self.name(to));
            self.note(EventKind::Noticed, Some(self.me()), text, effects);
            self.hand_over(now, to);
        }
    }

    pub(super) fn on_step_down(&mut self, now: Instant, to: Option<NodeId>, effects: &mut Vec<Effect>) {
        if let Some(learner) = to.filter(|to| self.storage().seats().learners.contains(to)) {
            if let Some(change) = self.seat_for_successor(now, learner) {
                self.propose_membership_change(&change);
            }
            return;
        }
        let outcome = if self.is_leader() {
            self.successor(now, &self.timing(), to)
        } else {
            Err("this node is not the commander".into())
        };
        match outcome {
            Ok(to) => self.hand_over(now, to),
            Err(why) => self.note(EventKind::Noticed, Some(self.me()), format!("cannot hand over: {why}"), effects),
        }
    }

    /// The change by which a learner that should take over gets the vote of a silent node, without the usual wait.
    fn seat_for_successor(&self, now: Instant, learner: NodeId) -> Option<MembershipChange> {
        let leader_state = self.leader_state.as_ref().filter(|it| it.transfer.is_none())?;
        let seats = self.storage().seats();
        let timing = self.timing();
        let status = |node: NodeId| self.node_status(node, leader_state, now, &timing);
        let is_settled = self.is_commanding() && seats.outgoing.is_empty() && !self.node.raft.has_pending_conf();
        let successor = status(learner);
        let is_ready = successor.live && successor.caught_up && !successor.witness;
        let silent = seats.voters.iter().copied().find(|node| !status(*node).reachable && !status(*node).wanted)?;
        let why = format!("{silent} is unreachable, and {learner} is to take over as the commander");
        let change = MembershipChange { voters: vec![learner], learners: vec![silent], why, ..Default::default() };
        (is_settled && is_ready).then_some(change)
    }

    /// Picks the target of a leadership transfer: `wanted` if it is eligible, or by default the eligible voter with the longest log.
    fn successor(&self, now: Instant, timing: &Timing, wanted: Option<NodeId>) -> Result<NodeId, String> {
        let Some(leader_state) = &self.leader_state else { return Err("this node is not the commander".into()) };
        let fault = |node: NodeId| {
            let status = self.node_status(node, leader_state, now, timing);
            let votes = self.storage().seats().voters.contains(&node);
            let faults = [
                (node == self.me(), "is this node"),
                (!votes, "does not vote"),
                (status.witness, "is a witness and cannot be the commander"),
                (!leader_state.is_reachable(node, now, timing), "has not responded recently"),
                (!status.caught_up, "lacks part of the log"),
            ];
            faults.into_iter().find(|(applies, _)| *applies).map(|(_, what)| what)
        };
        if let Some(node) = wanted {
            return fault(node).map_or(Ok(node), |what| Err(format!("{} {what}", self.name(node))));
        }
        let voters = self.storage().seats().voters.iter().copied();
        let fit = voters.filter(|node| fault(*node).is_none());
        let rank = |node: &NodeId| {
            let status = self.node_status(*node, leader_state, now, timing);
            (
                status.live,
                self.node.raft.prs().get(node.0).map_or(0, |progress| progress.matched),
                std::cmp::Reverse(*node),
            )
        };
        fit.max_by_key(rank).ok_or_else(|| "no other voter is reachable, caught up and eligible".into())
    }

    fn hand_over(&mut self, now: Instant, to: NodeId) {
        let until = now + self.timing().failure_timeout;
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.transfer = Some((to, until));
            leader_state.is_transfer_extended = false;
            self.node.transfer_leader(to.0);
        }
    }

    fn end_hand_over(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let timing = self.timing();
        let Some(leader_state) = &mut self.leader_state else { return };
        let Some((to, _)) = leader_state.transfer.take_if(|(_, until)| now >= *until) else { return };
        let raft = &mut self.node.raft;
        let last = raft.raft_log.last_index();
        let (matched, next) = raft.prs().get(to.0).map_or((0, 0), |progress| (progress.matched, progress.next_idx));
        if next > last && !std::mem::replace(&mut leader_state.is_transfer_extended, true) {
            // Over a slow link, the acknowledgement of the last entry may still be on its way. The successor gets
            // `TimeoutNow` after all entries, so it can win the vote, unless another entry reaches the voters first.
            if matched < last {
                raft.send_timeout_now(to.0);
            }
            if leader_state.is_heard(to, now, &timing) {
                leader_state.transfer = Some((to, now + timing.failure_timeout));
                return;
            }
        }
        raft.abort_leader_transfer();
        let text = format!("{} did not take over in time; this node remains the commander for now", self.name(to));
        self.note(EventKind::Noticed, Some(to), text, effects);
    }

    /// Collects what the membership planner needs to know about one node.
    fn node_status(&self, node: NodeId, leader_state: &LeaderState, now: Instant, timing: &Timing) -> NodeStatus {
        let member = self.dictionary().and_then(|dictionary| dictionary.roster.get(&node));
        let franchise = member.map(|member| member.franchise).unwrap_or_default();
        let leaving =
            franchise == VoterPreference::Learns || leader_state.removals.iter().any(|removal| removal.node == node);
        let draining = member.is_some_and(|member| member.drains);
        let stopping = self.dictionary().is_some_and(|dictionary| dictionary.is_stopping(node));
        let suspect = member.is_none_or(|member| member.standing == MemberState::Suspect);
        let me = node == self.me();
        let is_reachable = me || leader_state.is_reachable(node, now, timing);
        let silent_for =
            leader_state.last_response.get(&node).map(|last_response| now.since(*last_response)).unwrap_or_default();
        let progress = self.node.raft.prs().get(node.0);
        let last = self.node.raft.raft_log.last_index();
        NodeStatus {
            on_roster: member.is_some(),
            leaving,
            draining,
            stopping,
            reachable: is_reachable,
            live: is_reachable && !leaving && !draining && !stopping && (me || !suspect),
            responsive: me || silent_for <= timing.heartbeat_interval() * 2,
            dead: !me && silent_for >= timing.voter_timeout(),
            caught_up: me
                || progress
                    .is_some_and(|progress| progress.matched > 0 && progress.matched + MAX_CAUGHT_UP_LAG >= last),
            wanted: franchise == VoterPreference::Votes,
            witness: member.is_some_and(|member| member.node.role == Role::Witness),
            knows_removal: leader_state.removed_members.get(&node).is_some_and(|(index, since)| {
                let knows = progress.is_none_or(|progress| progress.committed_index >= *index);
                knows || !is_reachable || now.since(*since) >= timing.failure_timeout * 4
            }),
        }
    }

    /// Starts the next step of the membership plan, unless a configuration change or a leadership transfer is in progress.
    fn advance_membership(&mut self, now: Instant, timing: &Timing, effects: &mut Vec<Effect>) {
        if !self.is_commanding() || self.node.raft.has_pending_conf() || self.node.raft.lead_transferee.is_some() {
            return;
        }
        self.track_removed_members(now);
        self.track_stopping_nodes(now);
        let (Some(leader_state), Some(dictionary)) = (&self.leader_state, self.dictionary()) else { return };
        let seats = self.storage().seats();
        let all_nodes = dictionary.roster.keys().chain(&seats.voters).chain(&seats.learners);
        let nodes = all_nodes.map(|node| (*node, self.node_status(*node, leader_state, now, timing))).collect();
        let max_voters = dictionary.settings.voters.max(1).into();
        let have_stops_settled =
            now.since(leader_state.stopping_since) >= timing.failure_timeout * STOP_SETTLING_TIMEOUTS;
        match membership::plan(&View { me: self.me(), seats, max_voters, nodes: &nodes, have_stops_settled }) {
            None => {}
            Some(MembershipStep::Change(change)) => self.propose_membership_change(&change),
            Some(MembershipStep::HandOver) => {
                if let Ok(to) = self.successor(now, timing, None) {
                    let text = format!("this node is being removed from the voters; handing over to {}", self.name(to));
                    self.note(EventKind::Noticed, Some(self.me()), text, effects);
                    self.hand_over(now, to);
                }
            }
        }
    }

    pub(super) fn propose_membership_change(&mut self, change: &MembershipChange) {
        let proposed = self.node.propose_conf_change(convert::change_bytes(change), convert::change_in(change));
        if let Err(error) = proposed {
            tracing::debug!(%error, "a change of voters has to wait");
        }
    }

    /// Tracks the Raft members that were removed from the roster, so that they keep receiving the log until they learn of their
    /// removal.
    fn track_removed_members(&mut self, now: Instant) {
        let Some(dictionary) = self.node.store().dictionary().cloned() else { return };
        let (seats, index) = (self.node.store().seats().clone(), self.node.store().applied().index);
        let Some(leader_state) = &mut self.leader_state else { return };
        let off = |node: &&NodeId| !dictionary.roster.contains_key(node);
        for node in seats.voters.iter().chain(&seats.learners).filter(off) {
            leader_state.removed_members.entry(*node).or_insert((index, now));
        }
        leader_state.removed_members.retain(|node, _| off(&node));
    }

    fn track_stopping_nodes(&mut self, now: Instant) {
        let Some(dictionary) = self.dictionary() else { return };
        let stopping: Vec<NodeId> = dictionary.stopping_nodes().collect();
        if let Some(leader_state) = self.leader_state.as_mut().filter(|it| it.stopping != stopping) {
            leader_state.stopping = stopping;
            leader_state.stopping_since = now;
        }
    }

    pub(super) fn on_confirm(&mut self, ask: u64, effects: &mut Vec<Effect>) {
        let commands = self.is_commanding() && self.writes.term_is_durable();
        match self.leader_state.as_mut().filter(|_| commands) {
            Some(_) if planted::is(Bug::ConfirmedAlone) => self.confirm_alone(ask, effects),
            Some(leader_state) => leader_state.rounds.enqueue(ask),
            None => effects.push(Effect::Again { ask }),
        }
    }

    fn confirm_alone(&self, ask: u64, effects: &mut Vec<Effect>) {
        effects.push(Effect::Confirmed { ask, term: Term(self.node.raft.term), version: self.version() });
    }

    pub(super) fn on_propose(&mut self, now: Instant, request: u64, proposal: Proposal, effects: &mut Vec<Effect>) {
        if !self.is_commanding() || !self.writes.term_is_durable() {
            return effects.push(Effect::Proposed { request, outcome: Proposed::NotCommander });
        }
        match self.voter_removed_by(&proposal) {
            None => self.propose(request, proposal, effects),
            Some(node) if node == self.me() => {
                // A commander cannot remove itself. Its successor will propose the removal again.
                self.on_step_down(now, None, effects);
                effects.push(Effect::Proposed { request, outcome: Proposed::NotCommander });
            }
            Some(node) => {
                if let Some(leader_state) = &mut self.leader_state {
                    // Replace any pending removal of the same node: the caller has retried, so it no longer waits for the earlier
                    // request.
                    leader_state.removals.retain(|removal| removal.node != node);
                    leader_state.removals.push(Removal { request, node, proposal });
                    leader_state.replan = true;
                }
            }
        }
    }

    fn propose(&mut self, request: u64, proposal: Proposal, effects: &mut Vec<Effect>) {
        let data = self.encode_entry(Some(proposal));
        match self.node.propose(Vec::new(), data) {
            Ok(()) => {
                let index = self.node.raft.raft_log.last_index();
                if let Some(leader_state) = &mut self.leader_state {
                    leader_state.proposals.insert(index, request);
                }
            }
            Err(_) => effects.push(Effect::Proposed { request, outcome: Proposed::NotCommander }),
        }
    }

    /// The voter that a proposal would remove from the roster, if any. It must be demoted first: if one of two voters exited on its
    /// removal, the other could never commit the membership change.
    fn voter_removed_by(&self, proposal: &Proposal) -> Option<NodeId> {
        let Command::Remove { node, .. } = proposal.command()? else { return None };
        let votes = self.storage().seats().is_voter(*node);
        let has_effect = || {
            let mut tried = self.dictionary().map(|dictionary| (**dictionary).clone())?;
            let before = tried.version;
            tried.apply_proposal(proposal);
            Some(tried.version > before)
        };
        (votes && has_effect() == Some(true)).then_some(*node)
    }

    fn release_removals(&mut self, effects: &mut Vec<Effect>) {
        let seats = self.node.store().seats().clone();
        let Some(leader_state) = &mut self.leader_state else { return };
        let (waiting, free): (Vec<Removal>, Vec<Removal>) =
            std::mem::take(&mut leader_state.removals).into_iter().partition(|removal| seats.is_voter(removal.node));
        leader_state.removals = waiting;
        for removal in free {
            self.propose(removal.request, removal.proposal, effects);
        }
    }
}
