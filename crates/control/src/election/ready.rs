//! Processes the `Ready` batches of raft-rs in a safe order: persist, then send.
//!
//! The entries and the hard state of a batch go to disk as one [`JournalWrite`]. Messages that depend on them wait in [`PendingWrites`] until
//! `Persisted` arrives. A follower's messages wait, except for its heartbeat responses in a durable term: they promise nothing, and a
//! leader would resign without them (guard H8). A leader's messages may be sent at once, because its own entries count towards a commit
//! only when they are durable. They do wait for its term to be durable: raft-rs elects a sole voter without waiting for the disk, and a
//! node that lost its term in a crash would lead the same term twice.
//!
//! A committed entry is applied at once, even if this node's journal lacks it. A majority has it, and
//! a chain that waited for one slow disk in each new epoch would hold up its clients (guard H8).
//!
//! The commit index is persisted with the next write, or after one failure timeout. A node that loses it learns it again from the leader,
//! and a separate write per commit would double the disk work while ranges move.
//!
//! While a received snapshot is being persisted, this node ignores peers and timers. raft-rs holds two conflicting logs during that
//! time, and would fail its own assertions.

use std::mem;
use std::time::Duration;

use raft::eraftpb as lib;

use super::{Effect, Election, Proposed, convert};
use keyval_dictionary::log_entry;
use keyval_faults::planted::{self, Bug};
use keyval_faults::sites::{self, Site};
use keyval_messages::election::{JournalWrite, MembershipChange, MessageKind, Snapshot};
use keyval_messages::events::EventKind;
use keyval_messages::node::Proposal;
use keyval_messages::ownership::Applied;
use keyval_messages::ownership::Command;
use keyval_types::{Instant, NodeId, Term};

/// Once this many messages wait for one disk write, the heartbeat responses among them are dropped.
const MAX_HELD_MESSAGES: usize = 64;

/// The journal writes in flight, and everything that waits for them.
#[derive(Default)]
pub(super) struct PendingWrites {
    /// The number of the newest journal write that was requested.
    requested: u64,
    /// The number of the newest journal write that is durable.
    durable: u64,
    /// The unfinished writes, oldest first.
    in_flight: Vec<UnfinishedWrite>,
    /// How long the last finished write has taken.
    pub last_sync: Duration,
    /// The messages and `Ready` batches that wait for a write.
    held: Vec<Held>,
    /// The number of the write that makes `newest_term` durable.
    term_write: u64,
    /// The newest term that is durable.
    pub durable_term: u64,
    /// The newest term in any requested write.
    newest_term: u64,
    /// While a received snapshot is being persisted: the number of its write, and its log index.
    pending_snapshot: Option<(u64, u64)>,
    /// The commit index in the newest requested write.
    written_commit: u64,
    /// When a newer commit index must be written, unless another write carries it first.
    commit_due: Option<Instant>,
    /// The results of proposals. They are reported only after the state that they produced has been published.
    outcomes: Vec<(u64, Proposed)>,
}

/// A journal write that is not durable yet.
#[derive(Clone, Copy)]
pub(super) struct UnfinishedWrite {
    pub number: u64,
    pub requested: Instant,
    /// The index of its last log entry, if it has any.
    pub last_index: Option<u64>,
}

/// Work that is released once the write numbered `after` is durable.
struct Held {
    after: u64,
    /// The number of the `Ready` batch to report to raft-rs as persisted, if any.
    ready: Option<u64>,
    messages: Vec<lib::Message>,
}

impl PendingWrites {
    pub(super) fn new(term: u64, commit: u64) -> Self {
        Self { durable_term: term, newest_term: term, written_commit: commit, ..Self::default() }
    }

    pub(super) fn is_saving_snapshot(&self) -> bool {
        self.pending_snapshot.is_some()
    }

    /// Whether no message or `Ready` batch is waiting for the disk.
    pub(super) fn is_drained(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn term_is_durable(&self) -> bool {
        self.durable >= self.term_write
    }

    /// The oldest unfinished write that has log entries.
    pub(super) fn oldest_append(&self) -> Option<UnfinishedWrite> {
        self.in_flight.iter().find(|write| write.last_index.is_some()).copied()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.commit_due
    }

    /// Registers a new write of the hard state and these entries. The caller may add a snapshot, and emits it.
    fn write(&mut self, now: Instant, hard: lib::HardState, entries: &[lib::Entry]) -> JournalWrite {
        self.requested += 1;
        let last_index = entries.last().map(|entry| entry.index);
        self.in_flight.push(UnfinishedWrite { number: self.requested, requested: now, last_index });
        if hard.term != self.newest_term {
            self.newest_term = hard.term;
            self.term_write = self.requested;
        }
        self.written_commit = hard.commit;
        self.commit_due = None;
        JournalWrite {
            number: self.requested,
            hard: Some(convert::hard_out(&hard)),
            snapshot: None,
            entries: entries.iter().map(convert::entry_out).collect(),
        }
    }

    /// Registers a journal write that replaces the whole Raft log, and drops the unsent messages that refer to the old log.
    pub(super) fn write_replacement(&mut self, now: Instant, hard: lib::HardState) -> JournalWrite {
        self.held.clear();
        self.write(now, hard, &[])
    }

    /// Holds messages until all requested writes are durable. Old heartbeat responses are dropped if they pile up behind a slow write.
    fn hold(&mut self, ready: u64, messages: Vec<lib::Message>) {
        let requested = self.requested;
        match self.held.last_mut().filter(|held| held.after == requested && held.ready.is_some()) {
            Some(held) => {
                held.ready = Some(ready);
                if held.messages.len() >= MAX_HELD_MESSAGES {
                    held.messages.retain(|held| held.get_msg_type() != lib::MessageType::MsgHeartbeatResponse);
                }
                held.messages.extend(messages);
            }
            None => self.held.push(Held { after: requested, ready: Some(ready), messages }),
        }
    }

    /// Marks all writes up to `number` as durable, and returns the work that waited for them.
    fn release(&mut self, now: Instant, number: u64) -> Vec<Held> {
        self.durable = self.durable.max(number.min(self.requested));
        if let Some(write) = self.in_flight.iter().rfind(|write| write.number <= number) {
            self.last_sync = now.since(write.requested);
        }
        self.in_flight.retain(|write| write.number > number);
        if self.term_is_durable() {
            self.durable_term = self.newest_term;
        }
        let (free, held) = mem::take(&mut self.held).into_iter().partition(|held| held.after <= self.durable);
        self.held = held;
        free
    }
}

impl Election {
    /// Processes `Ready` batches until raft-rs has no more.
    pub(super) fn drain_ready(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        self.track_leadership(now, effects);
        while !self.writes.is_saving_snapshot() && self.exit_reason.is_none() && self.node.has_ready() {
            self.process_ready(now, effects);
            self.track_leadership(now, effects);
        }
        if !self.writes.is_saving_snapshot() && self.exit_reason.is_none() {
            self.persist_deferred(now, effects);
        }
    }

    fn process_ready(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let mut ready = self.node.ready();
        let number = ready.number();
        let (immediate, after_sync) = (ready.take_messages(), ready.take_persisted_messages());
        let (reads, committed, entries) =
            (ready.take_read_states(), ready.take_committed_entries(), ready.take_entries());
        let snapshot = (!ready.snapshot().is_empty()).then(|| convert::snapshot_out(ready.snapshot()));
        if ready.must_sync() {
            let hard = self.node.raft.hard_state();
            let mut save = self.writes.write(now, hard, &entries);
            save.snapshot = snapshot.clone();
            effects.push(Effect::Persist(save));
        }
        if let Some(snapshot) = &snapshot {
            self.install_snapshot(snapshot);
        }
        self.node.mut_store().append(&entries);
        self.node.advance_append_async(ready);
        self.send_or_hold(now, number, immediate, after_sync, effects);
        if let Some(leader_state) = &mut self.leader_state {
            reads.iter().for_each(|read| leader_state.rounds.on_majority(&read.request_ctx, read.index));
        }
        // raft-rs hands out only the committed entries that are durable here.
        let durable = committed.last().map(|entry| entry.index);
        let awaits_journal = self.writes.is_saving_snapshot() || planted::is(Bug::AppliesAfterSync);
        let last = if awaits_journal { durable.unwrap_or(0) } else { self.node.raft.raft_log.committed };
        self.apply_all(&self.storage().unapplied_until(last), effects);
        if let Some(durable) = durable {
            self.node.advance_apply_to(durable);
        }
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.replan |= durable.is_some();
        }
    }

    fn send_or_hold(
        &mut self,
        now: Instant,
        ready: u64,
        immediate: Vec<lib::Message>,
        after_sync: Vec<lib::Message>,
        effects: &mut Vec<Effect>,
    ) {
        let may_confirm = self.writes.term_is_durable() && !planted::is(Bug::HeartbeatsAwaitDisk);
        let is_waiting = self.writes.durable < self.writes.requested;
        let (early, after_sync) = after_sync.into_iter().partition(|message| match message.get_msg_type() {
            lib::MessageType::MsgHeartbeatResponse => may_confirm && is_waiting,
            lib::MessageType::MsgRequestVoteResponse => planted::is(Bug::VoteUnsynced),
            lib::MessageType::MsgAppendResponse => planted::is(Bug::RecordsUnsynced),
            _ => false,
        });
        self.send_messages(now, early, effects);
        if self.writes.term_is_durable() {
            self.send_messages(now, immediate, effects);
        } else if !immediate.is_empty() {
            self.writes.held.push(Held { after: self.writes.term_write, ready: None, messages: immediate });
        }
        let unsynced = planted::is(Bug::CommanderUnsynced) && self.is_leader();
        if self.writes.durable == self.writes.requested || unsynced {
            self.node.on_persist_ready(ready);
            self.send_messages(now, after_sync, effects);
        } else {
            self.writes.hold(ready, after_sync);
        }
    }

    /// Releases the work that waited for the writes up to `number`.
    pub(super) fn on_persisted(&mut self, now: Instant, number: u64, effects: &mut Vec<Effect>) {
        for held in self.writes.release(now, number) {
            if let Some(ready) = held.ready {
                self.node.on_persist_ready(ready);
            }
            self.send_messages(now, held.messages, effects);
        }
        if let Some((_, reached)) = self.writes.pending_snapshot.filter(|(write, _)| *write <= self.writes.durable) {
            self.writes.pending_snapshot = None;
            self.node.advance_apply_to(reached);
            let text = format!("received the dictionary, version {}, as a snapshot", self.version());
            self.note(EventKind::Noticed, None, text, effects);
        }
    }

    fn send_messages(&mut self, now: Instant, messages: Vec<lib::Message>, effects: &mut Vec<Effect>) {
        for (to, message) in messages.into_iter().filter_map(convert::message_out) {
            if let Some(leader_state) = self.leader_state.as_mut().filter(|_| message.kind == MessageKind::Snapshot) {
                leader_state.snapshots.insert(to, now);
            }
            self.on_vote_sent(now, &message);
            effects.push(Effect::Send { to, message });
        }
    }

    /// Replaces the log with a received snapshot. The new state is not published until the snapshot is durable.
    fn install_snapshot(&mut self, snapshot: &Snapshot) {
        self.writes.pending_snapshot = Some((self.writes.requested, snapshot.index));
        if let Err(reason) = self.node.mut_store().install_snapshot(snapshot) {
            self.exit(reason);
        }
    }

    fn apply_all(&mut self, committed: &[lib::Entry], effects: &mut Vec<Effect>) {
        for entry in committed {
            match entry.get_entry_type() {
                lib::EntryType::EntryNormal if entry.data.is_empty() => {}
                lib::EntryType::EntryNormal => self.apply_command(entry, effects),
                _ => self.apply_membership_change(entry, effects),
            }
            self.node.mut_store().set_applied(entry);
            self.report_overwritten_proposal(entry);
        }
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.replan |= !committed.is_empty();
        }
    }

    fn apply_command(&mut self, entry: &lib::Entry, effects: &mut Vec<Effect>) {
        let decoded = match log_entry::decode(&entry.data) {
            Ok(decoded) => decoded,
            Err(error) => {
                return self
                    .exit(format!("record {} of the log cannot be read: {error}; upgrade this node", entry.index));
            }
        };
        if let Some(Proposal::Command(Command::RaiseFeatureLevel(level))) = &decoded.proposal {
            self.end_unless_supported(*level);
        }
        // Stop if the node is exiting, as after a feature level that this build lacks: it would misread this entry and later ones.
        if self.exit_reason.is_some() {
            return;
        }
        self.record_observations(entry.term, &decoded);
        // The entry carries only events. Return before `dictionary_mut`, which would copy the dictionary and send the copy to all
        // stores.
        let Some(proposal) = &decoded.proposal else { return };
        let Some(dictionary) = self.node.mut_store().dictionary_mut() else {
            return self
                .exit(format!("record {} of the log changes a dictionary that this node does not have", entry.index));
        };
        let (applied, mut events) = dictionary.apply_proposal(proposal);
        events.iter_mut().for_each(|event| event.term = Term(entry.term));
        self.record_applied(entry.term, decoded.wall_ms, proposal, &events);
        if let (Applied::Changed(_), Proposal::Report(report)) = (&applied, proposal) {
            self.record_report(Term(entry.term), report);
        }
        // An earlier process has logged these events, and the history has them.
        let is_replayed = decoded.wall_ms.is_some() && self.is_replayed(entry);
        effects.extend(events.into_iter().filter(|_| !is_replayed).map(Effect::Note));
        // The entry is this node's proposal only if both its index and its term match.
        let ours = self.leader_state.as_mut().filter(|leader_state| leader_state.term == entry.term);
        if let Some(request) = ours.and_then(|leader_state| leader_state.proposals.remove(&entry.index)) {
            self.writes.outcomes.push((request, Proposed::Applied(applied)));
        }
    }

    /// Whether an earlier process of this node had the entry in its log.
    fn is_replayed(&self, entry: &lib::Entry) -> bool {
        entry.index <= self.recovered.0 && entry.term <= self.recovered.1
    }

    /// Reports `Unknown` for a proposal whose log index was taken by another entry.
    fn report_overwritten_proposal(&mut self, entry: &lib::Entry) {
        if let Some(request) =
            self.leader_state.as_mut().and_then(|leader_state| leader_state.proposals.remove(&entry.index))
        {
            self.writes.outcomes.push((request, Proposed::Unknown));
        }
    }

    fn apply_membership_change(&mut self, entry: &lib::Entry, effects: &mut Vec<Effect>) {
        let change = convert::change_of(entry);
        match self.node.apply_conf_change(&convert::change_in(&change)) {
            Ok(state) => {
                let seats = convert::seats_out(&state);
                self.node.mut_store().set_seats(seats);
                if !self.is_replayed(entry) {
                    let text = self.describe_membership(&change);
                    let event = self.event(EventKind::SeatsChanged, None, text);
                    self.note_for_all(entry.term, event, effects);
                }
            }
            // The change fails in the same way on every node, so the membership stays consistent.
            Err(error) => tracing::warn!(index = entry.index, %error, "a change of voters has no effect"),
        }
        if self.is_leader() && !self.storage().seats().is_voter(self.me()) {
            // raft-rs would keep leading a group in which this node is no longer a voter.
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, raft::INVALID_ID);
        }
    }

    fn describe_membership(&self, change: &MembershipChange) -> String {
        let seats = self.storage().seats();
        let names = |nodes: &[NodeId]| nodes.iter().map(|node| self.name(*node)).collect::<Vec<_>>().join(", ");
        let voters = format!("voters {}", names(&seats.voters));
        let learners =
            if seats.learners.is_empty() { String::new() } else { format!("; learners {}", names(&seats.learners)) };
        if change.leaves_joint() {
            format!("{voters}{learners}: the change is complete")
        } else if seats.outgoing.is_empty() {
            format!("{voters}{learners}: {}", change.why)
        } else {
            format!("{voters}{learners}; outgoing voters {}: {}", names(&seats.outgoing), change.why)
        }
    }

    /// Replies to finished proposals and confirmations. The state that they refer to must already be published.
    pub(super) fn reply_to_requests(&mut self, effects: &mut Vec<Effect>) {
        let outcomes = mem::take(&mut self.writes.outcomes);
        effects.extend(outcomes.into_iter().map(|(request, outcome)| {
            let outcome = if sites::fires(Site::OutcomeUnknown) { Proposed::Unknown } else { outcome };
            Effect::Proposed { request, outcome }
        }));
        let (applied, term, version) = (self.storage().applied().index, Term(self.node.raft.term), self.version());
        if let Some(leader_state) = &mut self.leader_state {
            let asks = leader_state.rounds.finish(applied);
            effects.extend(asks.into_iter().map(|ask| Effect::Confirmed { ask, term, version }));
        }
    }

    /// Requests the journal writes that no message waits for: a snapshot if the log has grown long, or else an overdue commit
    /// index.
    fn persist_deferred(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let hard = self.node.raft.hard_state();
        // raft-rs still reads the entries that it does not count as applied.
        let may_compact = self.node.raft.raft_log.applied == self.storage().applied().index;
        if may_compact && let Some(snapshot) = self.node.mut_store().compact() {
            let mut save = self.writes.write(now, hard, &[]);
            save.snapshot = Some(snapshot);
            effects.push(Effect::Persist(save));
        } else if self.writes.commit_due.is_some_and(|due| now >= due) {
            let save = self.writes.write(now, hard, &[]);
            effects.push(Effect::Persist(save));
        } else if hard.commit > self.writes.written_commit && self.writes.commit_due.is_none() {
            self.writes.commit_due = Some(now + self.timing().failure_timeout);
        }
    }
}
