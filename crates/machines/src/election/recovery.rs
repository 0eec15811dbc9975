//! Forced recovery after a majority of the voters is permanently lost, together with their disks.
//!
//! Raft cannot elect a leader then. An operator asserts the loss, and one surviving node continues as the only voter with the dictionary
//! that it has. Entries that only the lost nodes had are gone. The log index, the dictionary version and the epochs all jump past anything
//! that another survivor may have seen, so the survivors follow the new commander as soon as it reaches them.

use super::storage::Mirror;
use super::{Election, library};
use crate::dictionary::{LEAP, encode_snapshot};
use crate::election::Effect;
use keyval_messages::election::{HardState, Recovered, Seats};
use keyval_messages::events::EventKind;
use keyval_messages::ownership::Role;
use keyval_types::{Instant, NodeId, Term, Version};

impl Election {
    /// Makes this node the only voter, provided that its dictionary has exactly `version`.
    pub(super) fn take_over(&mut self, now: Instant, version: Version, effects: &mut Vec<Effect>) {
        if let Some(why) = self.need_not_take_over(now, version) {
            return self.note(EventKind::Noticed, None, format!("this node cannot take over: {why}"), effects);
        }
        let (last, term) = (self.mirror().last(), Term(self.node.raft.term + 1));
        let Some(mut snapshot) = self.mirror().take_snapshot() else { return };
        let Some(mut dictionary) = self.dictionary().map(|known| (**known).clone()) else { return };
        dictionary.leap();
        (snapshot.index, snapshot.term) = (last.index + LEAP, term);
        snapshot.data = encode_snapshot(&dictionary, self.mirror().history());
        snapshot.seats = Seats { voters: vec![self.me()], ..Seats::default() };
        let hard = HardState { term, vote: None, commit: snapshot.index };
        let mirror = Mirror::new(Recovered { hard, snapshot: Some(snapshot.clone()), entries: Vec::new() });
        self.node = library(&self.config, mirror.expect("a snapshot alone contradicts nothing"));
        let mut save = self.desk.begin_anew(now, self.node.raft.hard_state());
        save.snapshot = Some(snapshot);
        effects.push(Effect::Persist(save));
        let text = format!("an operator made this node the only voter; it continues from version {version}");
        self.note(EventKind::Noticed, Some(self.me()), text, effects);
    }

    /// Why a takeover must be refused, or `None` if it may proceed.
    fn need_not_take_over(&self, now: Instant, version: Version) -> Option<String> {
        let patience = self.timing().failure_timeout * 2;
        let is_abandoned = self.unled_since.is_some_and(|since| now.since(since) >= patience);
        let seats = self.mirror().seats();
        let heard = |voters: &[NodeId]| {
            voters.iter().filter(|voter| **voter == self.me() || self.patience.hears(**voter)).count()
        };
        let is_enough = |voters: &[NodeId]| voters.is_empty() || heard(voters) > voters.len() / 2;
        match () {
            () if self.config.role == Role::Witness => Some("it is a witness, which cannot be the commander".into()),
            () if self.version() != version => Some(format!("it has version {}, not {version}", self.version())),
            () if self.desk.is_deaf() || !is_abandoned => {
                Some("there is a commander, or there was one a moment ago".into())
            }
            // In a joint configuration, an election needs a majority of both sets.
            () if is_enough(&seats.voters) && is_enough(&seats.outgoing) => {
                let (heard, all) = (heard(&seats.voters), seats.voters.len());
                Some(format!("{heard} of {all} voters are reachable, enough to elect a commander"))
            }
            () => None,
        }
    }
}
