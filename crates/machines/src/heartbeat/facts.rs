//! What follows from a dictionary for signs of life and leases: who shares a chain with this node, and who heads them.

use std::collections::{BTreeMap, BTreeSet};

use crate::dictionary::Dictionary;
use keyval_messages::ownership::Chain;
use keyval_types::{Incarnation, NodeId, Version};

/// A node in one life.
pub(super) type Life = (NodeId, Incarnation);

/// Read off a dictionary once, at its adoption; asked at every beacon.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Facts {
    /// All who share a chain with this life of this node.
    pub neighbours: Tally<NodeId>,
    /// The others who answer for a chain in which this life of this node is: to these it grants. That is its head, and all who serve
    /// where any member is read.
    pub answer: Tally<Life>,
    /// Those of them whose chain with this node is new: what they were granted before does not cover it.
    pub fresh_heads: BTreeSet<Life>,
    /// Anywhere in the mesh, heads without another Serving member, of chains that are new: these wait for the commander.
    pub fresh_sole: BTreeSet<Life>,
    /// Former members, of chains whose Serving members are all dead: their copies may be the newest there are (G22).
    pub keepers: Tally<Life>,
}

/// Nodes, and for how many chains each is among them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tally<K>(BTreeMap<K, u32>);

impl<K> Default for Tally<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Copy + Ord> Tally<K> {
    pub fn contains(&self, node: &K) -> bool {
        self.0.contains_key(node)
    }

    pub fn iter(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    /// One chain more, or one less.
    fn count(&mut self, node: K, more: bool) {
        let chains = self.0.entry(node).or_default();
        *chains = if more { *chains + 1 } else { *chains - 1 };
        if *chains == 0 {
            self.0.remove(&node);
        }
    }
}

/// One chain, as one dictionary has it, for one life of a node.
struct Reading<'a> {
    dictionary: &'a Dictionary,
    chain: &'a Chain,
    me: Life,
}

impl Facts {
    /// The facts of `dictionary` for one life of a node that knew those of `known` before. Few chains change at a time, and the
    /// records of all others are the same: only what has changed is read.
    pub fn follow(&mut self, known: Option<&Dictionary>, dictionary: &Dictionary, me: Life) {
        self.fresh_heads.clear();
        self.fresh_sole.clear();
        let version = known.map_or(Version(0), |known| known.version);
        let known = known.filter(|known| is_comparable(known, dictionary));
        if known.is_none() {
            *self = Self::default();
        }
        for (range, chain) in dictionary.news(known) {
            if let Some(known) = known {
                self.count(&Reading { dictionary: known, chain: known.chain(range), me }, false);
            }
            let reading = Reading { dictionary, chain, me };
            self.count(&reading, true);
            if chain.changed > version {
                self.note_fresh(&reading);
            }
        }
        debug_assert!(known.is_none() || self.is_what_follows(dictionary, me), "{self:?}");
    }

    /// Whether no chain was counted twice or forgotten.
    fn is_what_follows(&self, dictionary: &Dictionary, me: Life) -> bool {
        let mut anew = Self::default();
        anew.follow(None, dictionary, me);
        (&anew.neighbours, &anew.answer, &anew.keepers) == (&self.neighbours, &self.answer, &self.keepers)
    }

    fn count(&mut self, Reading { dictionary, chain, me }: &Reading<'_>, more: bool) {
        if chain.serving().all(|holder| dictionary.is_dead(holder.node, holder.incarnation)) {
            chain.former.iter().for_each(|former| self.keepers.count((former.node, former.incarnation), more));
        }
        let Some(head) = chain.head() else { return };
        if chain.holder(me.0, me.1).is_none() {
            return;
        }
        let others = chain.holders.iter().filter(|holder| holder.node != me.0);
        others.clone().for_each(|holder| self.neighbours.count(holder.node, more));
        let any_answers = dictionary.settings.read_any.is_some();
        let answer = others.filter(|holder| holder.node == head.node || any_answers && holder.state.serves());
        answer.for_each(|holder| self.answer.count((holder.node, holder.incarnation), more));
    }

    fn note_fresh(&mut self, Reading { chain, me, .. }: &Reading<'_>) {
        let Some(head) = chain.head().map(|head| (head.node, head.incarnation)) else { return };
        if chain.serving().count() == 1 {
            self.fresh_sole.insert(head);
        }
        if chain.holder(me.0, me.1).is_some() && head.0 != me.0 {
            self.fresh_heads.insert(head);
        }
    }
}

/// Whether a chain that is the same in both says the same in both: it counts who is dead, and whether all members are read.
fn is_comparable(known: &Dictionary, dictionary: &Dictionary) -> bool {
    let lives = known.roster.values().zip(dictionary.roster.values());
    let mut lives =
        lives.map(|(a, b)| (a.node.id, a.node.incarnation, a.dead) == (b.node.id, b.node.incarnation, b.dead));
    known.chains.len() == dictionary.chains.len()
        && known.settings.read_any == dictionary.settings.read_any
        && known.roster.len() == dictionary.roster.len()
        && lives.all(|is_same| is_same)
}
