//! Campaigning and voting: when this node starts an election, which candidates it prefers, and how it tracks the result.
//!
//! A node campaigns when its election timeout (`timer`) passes without contact with a commander. It starts with a pre-vote, which nodes
//! that still have a commander refuse, so one bad link cannot depose the commander. Elapsed time is passed to raft-rs in ticks of a
//! thousandth of the failure timeout, so raft-rs needs no reconfiguration when that setting changes.

use super::timer::{self, TICKS};
use super::{Effect, Election, rivalry};
use keyval_messages::election::{ElectionMessage, MessageKind};
use keyval_messages::events::EventKind;
use keyval_messages::ownership::Role;
use keyval_types::{Instant, NodeId};

/// A witness starts an election of its own after refusing this many vote requests from candidates with a log older than its own.
const WITNESS_MAX_REFUSALS: u32 = 3;

/// A learner forgets its commander after this many failure timeouts without contact.
const LEARNER_TIMEOUTS: u64 = 2;

/// A witness also campaigns after this many failure timeouts without a commander, even if it got no vote requests. The drones' logs may
/// be too old to list it as a voter.
const WITNESS_TIMEOUTS: u64 = 20;

/// Once the commander's peer port is found closed, the election timer jumps to this many ticks before the failure timeout. That
/// leaves time for a live commander's next heartbeat, which comes every `TICKS / 5`.
const CLOSED_PORT_GRACE: u64 = TICKS / 4;

impl Election {
    /// Shortens the election timeout when the commander's port is closed, since its process has probably exited. If the commander
    /// is alive, its next message restores the full timeout, and a pre-vote fails unless a majority has lost contact with it too.
    pub(super) fn on_port_closed(&mut self, node: NodeId) {
        if self.leader() == Some(node) {
            let elapsed = &mut self.node.raft.election_elapsed;
            *elapsed = (*elapsed).max((TICKS - CLOSED_PORT_GRACE) as usize);
        }
    }

    /// Advances the election clock of raft-rs to `now`, and handles a suspension of the process.
    pub(super) fn advance_clock(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let timing = self.timing();
        let passed = now.since(self.clock);
        let was_suspended = self.due.is_some_and(|due| now.since(due) > timing.failure_timeout / 2);
        if self.writes.is_saving_snapshot() {
            self.clock = now;
            return;
        }
        if self.is_leader() {
            self.clock = now;
            if was_suspended && passed >= timing.failure_timeout && !self.is_sole_voter() {
                // This process was suspended for so long that the others have probably elected a new commander, so it must step
                // down.
                let reason =
                    format!("this process was suspended for {} ms while it was the commander", passed.as_millis());
                self.step_down(reason, effects);
            }
            return;
        }
        let ticks = timer::ticks(passed, &timing);
        self.clock = self.clock + timer::span(ticks, &timing);
        let mut elapsed = self.node.raft.election_elapsed as u64 + ticks;
        if was_suspended {
            // Messages that arrived while this process was suspended are still unread. Allow one heartbeat interval for them before
            // campaigning.
            elapsed = elapsed.min(self.timeout_ticks().saturating_sub(TICKS / 5));
        }
        self.node.raft.election_elapsed = elapsed as usize;
    }

    /// Starts an election with a pre-vote, if this node is eligible.
    pub(super) fn campaign(&mut self, effects: &mut Vec<Effect>) {
        if self.is_leader() || self.writes.is_saving_snapshot() || !self.may_campaign() && !self.is_long_leaderless() {
            return;
        }
        if !self.writes.is_drained() {
            // The node cannot vote for itself while disk writes are pending. Keep the timeout expired, so that it campaigns once
            // they finish.
            self.node.raft.election_elapsed = self.node.raft.election_elapsed.max(self.timeout_ticks() as usize);
            return;
        }
        if let Some(lost) = self.leader() {
            let text = format!("no contact with {} for too long; starting an election", self.name(lost));
            self.note(EventKind::CommanderLost, Some(lost), text, effects);
        }
        self.timer.on_campaign(self.roster_size());
        self.reset_priority();
        self.node.raft.election_elapsed = 0;
        if let Err(error) = self.node.campaign() {
            tracing::debug!(%error, "the Raft library refused to start an election");
        }
    }

    /// Restarts the election timeout when a vote or a request for votes leaves after a slow sync.
    pub(super) fn on_vote_sent(&mut self, now: Instant, message: &ElectionMessage) {
        match message.kind {
            MessageKind::RequestVote => self.timer.on_votes_requested(now, message.term),
            MessageKind::RequestVoteResponse if !message.reject => {}
            _ => return,
        }
        if self.leader().is_none() && self.timer.allow_for_disks(self.writes.last_sync, &self.timing()) {
            self.node.raft.election_elapsed = 0;
        }
    }

    /// The number of ticks without a commander after which this node campaigns, or forgets the commander if it is a learner. A sole voter
    /// does not wait.
    pub(super) fn timeout_ticks(&self) -> u64 {
        match self.may_campaign() {
            true if self.is_sole_voter() => 0,
            true => self.timer.timeout_ticks(),
            false if self.node.raft.promotable() => WITNESS_TIMEOUTS * TICKS,
            false => LEARNER_TIMEOUTS * TICKS,
        }
    }

    /// Makes a learner forget a silent commander. A learner never campaigns, so it would otherwise keep referring others to a dead
    /// node.
    pub(super) fn forget_commander(&mut self, effects: &mut Vec<Effect>) {
        let Some(lost) = self.leader() else { return };
        let text = format!("no contact with {} for too long", self.name(lost));
        self.note(EventKind::CommanderLost, Some(lost), text, effects);
        self.node.raft.leader_id = raft::INVALID_ID;
    }

    fn is_long_leaderless(&self) -> bool {
        self.node.raft.promotable() && self.node.raft.election_elapsed as u64 >= WITNESS_TIMEOUTS * TICKS
    }

    /// Sets this node's priority before raft-rs handles a vote request. raft-rs refuses a candidate with an equal log and a lower priority,
    /// and this node must then campaign soon itself, or no one would win. Returns whether the message is a vote or pre-vote request.
    pub(super) fn prepare_vote(&mut self, from: NodeId, message: &ElectionMessage) -> bool {
        if !matches!(message.kind, MessageKind::RequestVote | MessageKind::RequestPreVote) {
            return false;
        }
        if !message.context.is_empty() {
            // The commander chose this candidate for a leadership transfer, which overrides any priority.
            self.node.raft.set_priority(0);
            return true;
        }
        self.reset_priority();
        self.honour_pre_vote(from, message);
        if !self.has_older_log(message) {
            rivalry::yield_to_rival(&mut self.node.raft, from, message);
        }
        let raft = &self.node.raft;
        let leaderless = raft.leader_id == raft::INVALID_ID || raft.election_elapsed as u64 >= TICKS;
        if leaderless && self.config.role == Role::Witness && self.has_older_log(message) {
            self.outdated_candidates += 1;
        }
        let raft = &self.node.raft;
        let refuses = raft.priority > message.priority && message.index <= raft.raft_log.last_index();
        if leaderless && refuses && !self.is_leader() && self.may_campaign() {
            let wait = self.timer.draw_short_delay();
            let soon = self.timeout_ticks().saturating_sub(wait) as usize;
            self.node.raft.election_elapsed = self.node.raft.election_elapsed.max(soon);
        }
        true
    }

    /// Waives this node's priority for a candidate that had enough priority at its pre-vote. Priorities change in between: they rise as
    /// the nodes start to contact each other, and the candidate's falls to zero if it has had to repeat the pre-vote.
    fn honour_pre_vote(&mut self, from: NodeId, message: &ElectionMessage) {
        if message.kind == MessageKind::RequestPreVote && message.priority >= self.node.raft.priority {
            self.accepted_candidates.insert(from, message.term);
        } else if message.kind == MessageKind::RequestVote && self.accepted_candidates.get(&from) == Some(&message.term)
        {
            self.node.raft.set_priority(0);
        }
    }

    /// Whether a candidate's log is older than this node's. A witness that refuses every candidate for this reason may be the only survivor
    /// with all committed entries, so no drone could ever win. It then becomes the leader itself, only to replicate its log and transfer
    /// leadership.
    fn has_older_log(&self, candidate: &ElectionMessage) -> bool {
        let log = &self.node.raft.raft_log;
        (candidate.log_term, candidate.index) < (log.last_term(), log.last_index())
    }

    /// Whether this node is a witness. As the leader, a witness only replicates its log and never acts as commander.
    pub(super) fn is_witness(&self) -> bool {
        self.config.role == Role::Witness
    }

    /// Sets the Raft election priority to the number of nodes that this node reaches, undoing any override for a single vote
    /// request.
    pub(super) fn reset_priority(&mut self) {
        let priority = if self.may_campaign() { self.timer.priority(self.last_leader) } else { 0 };
        self.node.raft.set_priority(priority);
    }

    /// Whether this node may campaign: it must be a voter, and a witness qualifies only after refusing several candidates with
    /// outdated logs.
    pub(super) fn may_campaign(&self) -> bool {
        (self.config.role != Role::Witness || self.outdated_candidates >= WITNESS_MAX_REFUSALS)
            && self.node.raft.promotable()
    }

    /// Brings the leader state and the known commander in line with raft-rs, and logs a change of commander.
    pub(super) fn track_leadership(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.is_leader()
            && self.leader_state.as_ref().is_none_or(|leader_state| leader_state.term != self.node.raft.term)
        {
            self.end_leadership(effects);
            self.begin_leadership(now);
        } else if !self.is_leader() && self.leader_state.is_some() {
            self.end_leadership(effects);
        }
        match self.leader() {
            Some(leader) => {
                self.leaderless_since = None;
                if self.node.raft.election_elapsed < TICKS as usize {
                    self.outdated_candidates = 0;
                }
                self.timer.on_leader_contact(self.roster_size());
                if self.last_leader != Some(leader) || self.last_leader_term != self.node.raft.term {
                    self.last_leader = Some(leader);
                    self.last_leader_term = self.node.raft.term;
                    self.accepted_candidates.clear();
                    let text = format!("{} is the commander in term {}", self.name(leader), self.node.raft.term);
                    let event = self.event(EventKind::CommanderElected, Some(leader), text);
                    self.note_for_all(self.last_leader_term, event, effects);
                }
            }
            None => {
                self.leaderless_since.get_or_insert(now);
            }
        }
    }
}
