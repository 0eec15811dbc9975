//! Campaigning and voting: when this node starts an election, which candidates it prefers, and how it tracks the result.
//!
//! A node campaigns when its election timeout (`timer`) passes without contact with a commander. It starts with a pre-vote, which nodes
//! that still have a commander refuse, so one bad link cannot depose the commander. Elapsed time is passed to raft-rs in ticks of a
//! thousandth of the failure timeout, so raft-rs needs no reconfiguration when that setting changes.

use super::timer::{self, TICKS};
use super::{Effect, Election};
use keyval_messages::election::{ElectionMessage, MessageKind};
use keyval_messages::events::EventKind;
use keyval_messages::ownership::Role;
use keyval_types::{Instant, NodeId};

/// A witness campaigns itself after it has refused this many vote requests for an outdated log.
const OUTDATED: u32 = 3;

/// A learner forgets its commander after this many failure timeouts without contact.
const FORGOTTEN: u64 = 2;

/// A witness also campaigns after this many failure timeouts without a commander, even if it got no vote requests. The drones' logs may
/// be too old to list it as a voter.
const ABANDONED: u64 = 20;

/// How many ticks of the failure timeout remain once the commander's port is found closed. A live commander sends a heartbeat every
/// `TICKS / 5`.
const CLOSED_PORT_GRACE: u64 = TICKS / 4;

impl Election {
    /// Shortens the wait for a commander that seems to have exited. Its next message restores the full timeout, and the pre-vote
    /// fails unless a majority misses it too.
    pub(super) fn on_port_closed(&mut self, node: NodeId) {
        if self.leader() == Some(node) {
            let elapsed = &mut self.node.raft.election_elapsed;
            *elapsed = (*elapsed).max((TICKS - CLOSED_PORT_GRACE) as usize);
        }
    }

    /// Advances the election clock of raft-rs to `now`, and handles a suspension of the process.
    pub(super) fn pass_time(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let timing = self.timing();
        let passed = now.since(self.clock);
        let overslept = self.due.is_some_and(|due| now.since(due) > timing.failure_timeout / 2);
        if self.desk.is_deaf() {
            self.clock = now;
            return;
        }
        if self.leads() {
            self.clock = now;
            if overslept && passed >= timing.failure_timeout && !self.is_sole_voter() {
                // The others have probably elected a new commander by now, so this node must stop acting as one.
                let slept =
                    format!("this process was suspended for {} ms while it was the commander", passed.as_millis());
                self.abdicate(slept, effects);
            }
            return;
        }
        let ticks = timer::ticks(passed, &timing);
        self.clock = self.clock + timer::span(ticks, &timing);
        let mut elapsed = self.node.raft.election_elapsed as u64 + ticks;
        if overslept {
            // Messages that arrived during the suspension are still unread. Allow one heartbeat interval for them.
            elapsed = elapsed.min(self.limit().saturating_sub(TICKS / 5));
        }
        self.node.raft.election_elapsed = elapsed as usize;
    }

    /// Starts an election with a pre-vote, if this node is eligible.
    pub(super) fn stand(&mut self, effects: &mut Vec<Effect>) {
        if self.leads() || self.desk.is_deaf() || !self.may_rule() && !self.is_abandoned() {
            return;
        }
        if !self.desk.is_settled() {
            // The node cannot vote for itself while writes are pending. Keep the timeout expired, so that it campaigns once they finish.
            self.node.raft.election_elapsed = self.node.raft.election_elapsed.max(self.limit() as usize);
            return;
        }
        if let Some(lost) = self.leader() {
            let text = format!("no contact with {} for too long; starting an election", self.name(lost));
            self.note(EventKind::CommanderLost, Some(lost), text, effects);
        }
        self.patience.stand(self.roster_size());
        self.prefer();
        self.node.raft.election_elapsed = 0;
        if let Err(error) = self.node.campaign() {
            tracing::debug!(%error, "the Raft library refused to start an election");
        }
    }

    /// The number of ticks without a commander after which this node campaigns, or forgets the commander if it is a learner. A sole voter
    /// does not wait.
    pub(super) fn limit(&self) -> u64 {
        match self.may_rule() {
            true if self.is_sole_voter() => 0,
            true => self.patience.limit(),
            false if self.node.raft.promotable() => ABANDONED * TICKS,
            false => FORGOTTEN * TICKS,
        }
    }

    /// Clears the commander on a learner, which never campaigns and would otherwise keep referring others to a dead node.
    pub(super) fn forget_commander(&mut self, effects: &mut Vec<Effect>) {
        let Some(lost) = self.leader() else { return };
        let text = format!("no contact with {} for too long", self.name(lost));
        self.note(EventKind::CommanderLost, Some(lost), text, effects);
        self.node.raft.leader_id = raft::INVALID_ID;
    }

    fn is_abandoned(&self) -> bool {
        self.node.raft.promotable() && self.node.raft.election_elapsed as u64 >= ABANDONED * TICKS
    }

    /// Sets this node's priority before raft-rs handles a vote request. raft-rs refuses a candidate with an equal log and a lower priority,
    /// and this node must then campaign soon itself, or no one would win. Returns whether the message is a vote or pre-vote request.
    pub(super) fn insist(&mut self, from: NodeId, message: &ElectionMessage) -> bool {
        if !matches!(message.kind, MessageKind::RequestVote | MessageKind::RequestPreVote) {
            return false;
        }
        if !message.context.is_empty() {
            // The commander chose this candidate for a leadership transfer, which overrides any priority.
            self.node.raft.set_priority(0);
            return true;
        }
        self.prefer();
        self.stand_by_first_word(from, message);
        let raft = &self.node.raft;
        let leaderless = raft.leader_id == raft::INVALID_ID || raft.election_elapsed as u64 >= TICKS;
        if leaderless && self.config.role == Role::Witness && self.lacks_what_is_here(message) {
            self.outdated += 1;
        }
        let raft = &self.node.raft;
        let refuses = raft.priority > message.priority && message.index <= raft.raft_log.last_index();
        if leaderless && refuses && !self.leads() && self.may_rule() {
            let wait = self.patience.hasten();
            let soon = self.limit().saturating_sub(wait) as usize;
            self.node.raft.election_elapsed = self.node.raft.election_elapsed.max(soon);
        }
        true
    }

    /// Judges a vote request by the lower of this node's current priority and its priority at the candidate's pre-vote. After the commander
    /// is lost, all nodes start to contact each other and their priorities rise. Without this cap, a node would refuse the candidate whose
    /// pre-vote it has just granted.
    fn stand_by_first_word(&mut self, from: NodeId, message: &ElectionMessage) {
        let found = self.node.raft.priority;
        if message.kind == MessageKind::RequestPreVote {
            self.first_words.insert(from, (message.term, found));
        } else if let Some((_, first)) = self.first_words.get(&from).filter(|(term, _)| *term == message.term) {
            self.node.raft.set_priority(found.min(*first));
        }
    }

    /// Whether a candidate's log is older than this node's. A witness that refuses every candidate for this reason may be the only survivor
    /// with all committed entries, so no drone could ever win. It then becomes the leader itself, only to replicate its log and transfer
    /// leadership.
    fn lacks_what_is_here(&self, candidate: &ElectionMessage) -> bool {
        let log = &self.node.raft.raft_log;
        (candidate.log_term, candidate.index) < (log.last_term(), log.last_index())
    }

    /// Whether this node is a witness. As the leader, a witness only replicates its log and never acts as commander.
    pub(super) fn stands_in(&self) -> bool {
        self.config.role == Role::Witness
    }

    /// Sets the Raft priority to this node's current connectivity, undoing any override for a single vote request.
    pub(super) fn prefer(&mut self) {
        let preference = if self.may_rule() { self.patience.preference(self.followed) } else { 0 };
        self.node.raft.set_priority(preference);
    }

    /// Whether this node may campaign: it must be a voter, and a witness qualifies only after refusing several outdated candidates.
    pub(super) fn may_rule(&self) -> bool {
        (self.config.role != Role::Witness || self.outdated >= OUTDATED) && self.node.raft.promotable()
    }

    /// Brings the leader state and the known commander in line with raft-rs, and logs a change of commander.
    pub(super) fn look_around(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.leads() && self.reign.as_ref().is_none_or(|reign| reign.term != self.node.raft.term) {
            self.end_reign(effects);
            self.begin_reign(now);
        } else if !self.leads() && self.reign.is_some() {
            self.end_reign(effects);
        }
        match self.leader() {
            Some(leader) => {
                self.unled_since = None;
                if self.node.raft.election_elapsed < TICKS as usize {
                    self.outdated = 0;
                }
                self.patience.calm(self.roster_size());
                if self.followed != Some(leader) || self.led_term != self.node.raft.term {
                    self.followed = Some(leader);
                    self.led_term = self.node.raft.term;
                    self.first_words.clear();
                    let text = format!("{} is the commander in term {}", self.name(leader), self.node.raft.term);
                    let event = self.event(EventKind::CommanderElected, Some(leader), text);
                    self.note_for_all(self.led_term, event, effects);
                }
            }
            None => {
                self.unled_since.get_or_insert(now);
            }
        }
    }
}
