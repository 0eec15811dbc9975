//! Forced recovery after a majority of the voters is permanently lost, together with their disks.
//!
//! Raft cannot elect a leader then. An operator asserts the loss, and one surviving node continues as the only voter with the dictionary
//! that it has. Entries that only the lost nodes had are gone. The log index, the dictionary version and the epochs all jump past anything
//! that another survivor may have seen, so the survivors follow the new commander as soon as it reaches them.

use super::storage::RaftStorage;
use super::{Election, new_raft_node};
use crate::election::Effect;
use keyval_dictionary::{TAKE_OVER_JUMP, encode_snapshot};
use keyval_messages::election::{HardState, Membership, Recovered};
use keyval_messages::events::EventKind;
use keyval_messages::ownership::Role;
use keyval_types::{Instant, NodeId, Term, Version};

impl Election {
    /// Makes this node the only voter, provided that its dictionary has exactly `version`.
    pub(super) fn take_over(&mut self, now: Instant, version: Version, effects: &mut Vec<Effect>) {
        if let Some(why) = self.takeover_refusal(now, version) {
            return self.note(EventKind::Noticed, None, format!("this node cannot take over: {why}"), effects);
        }
        let (last, term) = (self.storage().last(), Term(self.node.raft.term + 1));
        let Some(mut snapshot) = self.storage().take_snapshot() else { return };
        let Some(mut dictionary) = self.dictionary().map(|known| (**known).clone()) else { return };
        dictionary.jump_for_take_over();
        (snapshot.index, snapshot.term) = (last.index + TAKE_OVER_JUMP, term);
        snapshot.data = encode_snapshot(&dictionary, self.storage().history());
        snapshot.seats = Membership { voters: vec![self.me()], ..Membership::default() };
        let hard = HardState { term, vote: None, commit: snapshot.index };
        let storage = RaftStorage::new(Recovered { hard, snapshot: Some(snapshot.clone()), entries: Vec::new() });
        self.node = new_raft_node(&self.config, storage.expect("a journal with only a snapshot is consistent"));
        let mut save = self.writes.write_replacement(now, self.node.raft.hard_state());
        save.snapshot = Some(snapshot);
        effects.push(Effect::Persist(save));
        let text = format!("an operator made this node the only voter; it continues from version {version}");
        self.note(EventKind::Noticed, Some(self.me()), text, effects);
    }

    /// Why this node must not make itself the only voter (`MESH TAKEOVER`), or `None` if it may.
    fn takeover_refusal(&self, now: Instant, version: Version) -> Option<String> {
        let min_wait = self.timing().failure_timeout * 2;
        let is_leaderless = self.leaderless_since.is_some_and(|since| now.since(since) >= min_wait);
        let seats = self.storage().seats();
        let reachable = |voters: &[NodeId]| {
            voters.iter().filter(|voter| **voter == self.me() || self.timer.is_reachable(**voter)).count()
        };
        let is_enough = |voters: &[NodeId]| voters.is_empty() || reachable(voters) > voters.len() / 2;
        match () {
            () if self.config.role == Role::Witness => Some("it is a witness, which cannot be the commander".into()),
            () if self.version() != version => Some(format!("it has version {}, not {version}", self.version())),
            () if self.writes.is_saving_snapshot() || !is_leaderless => {
                Some("there is a commander, or there was one a moment ago".into())
            }
            // In a joint configuration, an election needs a majority of both sets.
            () if is_enough(&seats.voters) && is_enough(&seats.outgoing) => {
                let (reachable, all) = (reachable(&seats.voters), seats.voters.len());
                Some(format!("{reachable} of {all} voters are reachable, enough to elect a commander"))
            }
            () => None,
        }
    }
}
