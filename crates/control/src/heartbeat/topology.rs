//! Derives from the dictionary which nodes share a chain with this one, and which of them need its leases.

use std::collections::{BTreeMap, BTreeSet};

use keyval_dictionary::Dictionary;
use keyval_messages::ownership::Chain;
use keyval_types::{Incarnation, NodeId, Version};

/// One incarnation of one node.
pub(super) type NodeIncarnation = (NodeId, Incarnation);

/// Which nodes share a chain with this one, and which need leases from it. Updated when a dictionary is adopted, so that handling a
/// heartbeat needs no scan of the chains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Topology {
    /// The nodes that share a chain with this incarnation.
    pub neighbours: CountedSet<NodeId>,
    /// The nodes to which this one grants leases: the heads of its chains, and with `read_any` also their other serving replicas.
    pub grantees: CountedSet<NodeIncarnation>,
    /// The heads of this node's chains that changed in the last dictionary update. Leases granted earlier do not cover those
    /// chains.
    pub changed_heads: BTreeSet<NodeIncarnation>,
    /// The heads, anywhere in the mesh, that are the only Serving member of a changed chain. They need a new lease from the commander.
    pub changed_sole_heads: BTreeSet<NodeIncarnation>,
    /// Former members of chains whose Serving members are all dead. Their copies may be the newest that exist (guard G22 in
    /// docs/internals/protocol.md).
    pub former_replicas: CountedSet<NodeIncarnation>,
}

/// A set of nodes that counts how many chains put each node in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CountedSet<K>(BTreeMap<K, u32>);

impl<K> Default for CountedSet<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Copy + Ord> CountedSet<K> {
    pub fn contains(&self, node: &K) -> bool {
        self.0.contains_key(node)
    }

    pub fn iter(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    /// Adds one chain to the node's count if `add`, and otherwise removes one.
    fn count(&mut self, node: K, add: bool) {
        let chains = self.0.entry(node).or_default();
        *chains = if add { *chains + 1 } else { *chains - 1 };
        if *chains == 0 {
            self.0.remove(&node);
        }
    }
}

/// A chain with the dictionary that it belongs to, and the incarnation from whose point of view it is read.
struct ChainView<'a> {
    dictionary: &'a Dictionary,
    chain: &'a Chain,
    me: NodeIncarnation,
}

impl Topology {
    /// Updates the topology from the previous dictionary, `known`, to `dictionary`. Few chains change at a time, so only the changed
    /// ones are read.
    pub fn update(&mut self, known: Option<&Dictionary>, dictionary: &Dictionary, me: NodeIncarnation) {
        self.changed_heads.clear();
        self.changed_sole_heads.clear();
        let version = known.map_or(Version(0), |known| known.version);
        let known = known.filter(|known| is_comparable(known, dictionary));
        if known.is_none() {
            *self = Self::default();
        }
        for (range, chain) in dictionary.changed_ranges(known) {
            if let Some(known) = known {
                self.count(&ChainView { dictionary: known, chain: known.chain(range), me }, false);
            }
            let view = ChainView { dictionary, chain, me };
            self.count(&view, true);
            if chain.changed > version {
                self.record_changed(&view);
            }
        }
        debug_assert!(known.is_none() || self.matches_rebuild(dictionary, me), "{self:?}");
    }

    /// Whether the incremental counts equal those of a full rebuild.
    fn matches_rebuild(&self, dictionary: &Dictionary, me: NodeIncarnation) -> bool {
        let mut rebuilt = Self::default();
        rebuilt.update(None, dictionary, me);
        (&rebuilt.neighbours, &rebuilt.grantees, &rebuilt.former_replicas)
            == (&self.neighbours, &self.grantees, &self.former_replicas)
    }

    fn count(&mut self, ChainView { dictionary, chain, me }: &ChainView<'_>, add: bool) {
        if chain.serving().all(|holder| dictionary.is_dead(holder.node, holder.incarnation)) {
            chain.former.iter().for_each(|former| self.former_replicas.count((former.node, former.incarnation), add));
        }
        let Some(head) = chain.head() else { return };
        if chain.replica(me.0, me.1).is_none() {
            return;
        }
        let others = chain.holders.iter().filter(|holder| holder.node != me.0);
        others.clone().for_each(|holder| self.neighbours.count(holder.node, add));
        let reads_any = dictionary.settings.read_any.is_some();
        let grantees = others.filter(|holder| holder.node == head.node || reads_any && holder.state.serves());
        grantees.for_each(|holder| self.grantees.count((holder.node, holder.incarnation), add));
    }

    fn record_changed(&mut self, ChainView { chain, me, .. }: &ChainView<'_>) {
        let Some(head) = chain.head().map(|head| (head.node, head.incarnation)) else { return };
        if chain.serving().count() == 1 {
            self.changed_sole_heads.insert(head);
        }
        if chain.replica(me.0, me.1).is_some() && head.0 != me.0 {
            self.changed_heads.insert(head);
        }
    }
}

/// Whether the topology can be updated from the changed chains alone. It must be rebuilt if the number of ranges, the nodes'
/// incarnations or deaths, or `read_any` differ between the two dictionaries.
fn is_comparable(known: &Dictionary, dictionary: &Dictionary) -> bool {
    let incarnations = known.roster.values().zip(dictionary.roster.values());
    let mut incarnations =
        incarnations.map(|(a, b)| (a.node.id, a.node.incarnation, a.dead) == (b.node.id, b.node.incarnation, b.dead));
    known.chains.len() == dictionary.chains.len()
        && known.settings.read_any == dictionary.settings.read_any
        && known.roster.len() == dictionary.roster.len()
        && incarnations.all(|is_same| is_same)
}
