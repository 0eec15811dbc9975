//! What a store knows about the senders of numbered commands: their low-water marks, their resends, and which are dead.

use std::collections::BTreeMap;

use keyval_types::{Incarnation, NodeId};

use crate::exactly_once::{Attempt, Sender, WriteId};
use keyval_dictionary::Dictionary;

#[derive(Clone, Debug, Default)]
pub(super) struct Senders {
    /// Has no dead sender.
    live: BTreeMap<Sender, SenderState>,
    /// The newest incarnation of each node that is certainly dead. A node that the dictionary has never listed may just be new.
    dead: BTreeMap<NodeId, Incarnation>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SenderState {
    pub low_water: u64,
    /// No command from this number on has arrived with an attempt other than the first.
    pub resent_below: u64,
    /// No command from this number on has arrived in doubt.
    pub in_doubt_below: u64,
}

impl Senders {
    pub fn adopt(&mut self, before: Option<&Dictionary>, dictionary: &Dictionary) {
        let listed = before.into_iter().flat_map(|before| before.roster.keys());
        let removed = listed.filter(|node| !dictionary.roster.contains_key(*node));
        self.dead.extend(removed.map(|node| (*node, Incarnation(u64::MAX))));
        for (node, member) in &dictionary.roster {
            let superseded = member.node.incarnation.0.checked_sub(1).map(Incarnation);
            match member.dead.max(superseded) {
                Some(dead) => self.dead.insert(*node, dead),
                None => self.dead.remove(node),
            };
        }
        self.live.retain(|sender, _| !is_dead(&self.dead, sender));
    }

    /// Takes note of a command's id, and returns what is known about its sender then. None if the sender is dead.
    #[inline]
    pub fn note_id(&mut self, id: &WriteId) -> Option<SenderState> {
        self.update(id.sender, |state| {
            state.low_water = state.low_water.max(id.low_water);
            if id.attempt != Attempt::First {
                state.resent_below = state.resent_below.max(id.number + 1);
            }
            if matches!(id.attempt, Attempt::InDoubt(_) | Attempt::Recall) {
                state.in_doubt_below = state.in_doubt_below.max(id.number + 1);
            }
        })
    }

    #[inline]
    pub fn raise_low_water(&mut self, sender: Sender, low_water: u64) {
        self.update(sender, |state| state.low_water = state.low_water.max(low_water));
    }

    /// Whether a command will never run here again, so that its entry is not needed (guard G29 in docs/internals/protocol.md).
    #[inline]
    pub fn is_finished(&self, sender: &Sender, number: u64) -> bool {
        self.live.get(sender).map_or_else(|| is_dead(&self.dead, sender), |state| number < state.low_water)
    }

    #[inline]
    fn update(&mut self, sender: Sender, change: impl FnOnce(&mut SenderState)) -> Option<SenderState> {
        let state = match self.live.get_mut(&sender) {
            Some(state) => state,
            None if is_dead(&self.dead, &sender) => return None,
            None => self.live.entry(sender).or_default(),
        };
        change(state);
        Some(*state)
    }
}

fn is_dead(dead: &BTreeMap<NodeId, Incarnation>, sender: &Sender) -> bool {
    dead.get(&sender.node).is_some_and(|dead| sender.incarnation <= *dead)
}
