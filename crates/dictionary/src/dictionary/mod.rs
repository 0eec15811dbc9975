//! The dictionary: the Raft state machine that records the roster and the replicas of each range.
//!
//! Every node applies the same committed commands in the same order (`Dictionary::apply_proposal`), and so has the same dictionary at each
//! version. Applying never fails: a command whose preconditions do not hold has no effect and returns the reason
//! ([`Applied::Nothing`]). A proposal from a deposed commander, or one computed from an outdated chain, is therefore harmless. The
//! design follows the configuration manager of PacificA (Microsoft, 2008).
//!
//! `roster` has the rules for nodes, `chains` those for chain changes (guards G1, G2, G5, G18, G19, G22 and G23 in
//! docs/internals/protocol.md, as far as replicated state can check them), `settings` and `lease_terms` those for mesh-wide settings,
//! `groups` those for key groups, and `snapshot` the encoding. The `ownership` state machine decides what to change and when, and
//! `placement` decides where ranges belong.

mod backups;
mod chains;
mod compatibility;
mod config;
mod databases;
mod feature_level;
mod groups;
mod indexes;
mod lease_terms;
mod memory_rules;
mod operations;
mod peer_key;
mod roster;
pub mod scripts;
mod settings;
mod shards;
mod slots;
mod snapshot;
mod spread;
mod successor;
#[cfg(any(test, feature = "test-util"))]
pub mod test_support;
#[cfg(test)]
pub(crate) mod tests;
mod users;

pub use chains::list_ranges;
pub use feature_level::FeatureLevelTooLow;
pub use feature_level::{ReportedLevels, check_supported};
pub use lease_terms::Transition;
pub use roster::{check_placement_overrides, describe_weight_and_zone};
pub use shards::Shard;
pub use snapshot::{decode_snapshot, encode_snapshot};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use keyval_acl::Users;
use keyval_keymap::GroupTable;
use keyval_messages::config::RuntimeConfig;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::node::Proposal;
use keyval_messages::ownership::{
    Applied, Cause, Chain, Command, Member, MemberState, MeshSettings, NodeDescriptor, Pause, Replica, ReplicaState,
    Role,
};
use keyval_messages::peer::PeerKey;
use keyval_messages::scripts::Scripts;
use keyval_types::{Epoch, FeatureLevel, Generation, Incarnation, MeshId, NodeId, RangeId, ShardId, Term, Version};

use crate::backups::Backups;
use crate::compatibility::Compatibility;
use crate::groups::{Affinities, Footprints};
use crate::indexes::Indexes;
use crate::memory_rules::MemoryRules;
use crate::operations::Operations;
use lease_terms::LeaseTerms;
use shards::Shards;
use slots::SlotMap;
use spread::Layout;

/// The mesh's replicated metadata. It is identical on all nodes at the same version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "snapshot::Snapshot", try_from = "snapshot::Snapshot")]
pub struct Dictionary {
    /// The id of the mesh.
    pub mesh: MeshId,
    /// Rises with every command that changes the dictionary.
    pub version: Version,
    /// The mesh-wide settings.
    pub settings: MeshSettings,
    /// The members of the mesh.
    pub roster: BTreeMap<NodeId, Member>,
    /// The chains, indexed by range: first the sharded ranges, then those of pinned databases, then those of key groups.
    pub chains: Vec<Arc<Chain>>,
    /// Set while client writes are paused.
    pub paused: Option<Pause>,
    /// The last thousand nodes that were removed. Their ids are not admitted again.
    pub gone: BTreeMap<NodeId, RemovedNode>,
    /// The Lua scripts and function libraries. The `Arc` is shared between dictionary versions until they change.
    pub scripts: Arc<Scripts>,
    /// The runtime parameters that were set with `CONFIG SET`.
    pub config: RuntimeConfig,
    /// The random key with which members authenticate each other. It never changes once it is set.
    pub peer_key: Option<PeerKey>,
    /// The ACL users. The `Arc` is shared between dictionary versions until they change.
    pub users: Arc<Users>,
    /// The nodes that were removed automatically and may rejoin as new nodes ([`Dictionary::expired`]). Applying a command must not
    /// depend on this set, because nodes of release 0.1.0 do not keep it.
    expired: BTreeSet<NodeId>,
    /// Which ranges share a log.
    shards: Arc<Shards>,
    /// Which ranges should share one.
    layout: Arc<Layout>,
    /// The key groups of database 0.
    groups: Arc<GroupTable>,
    /// The coarse sizes and traffic by which ranges are placed.
    footprints: Arc<Footprints>,
    /// The nodes to which heads have followed their clients.
    affinities: Affinities,
    /// The policies and limits of single databases and key groups.
    memory_rules: Arc<MemoryRules>,
    /// What leases must respect because the failure timeout or the replication factor has changed.
    lease_terms: LeaseTerms,
    /// The plans and outcomes of the scheduled backups.
    backups: Arc<Backups>,
    /// The definitions of the search indexes.
    indexes: Arc<Indexes>,
    /// The overrides of node settings, and the progress of the followers.
    operations: Arc<Operations>,
    /// The slot map of cluster clients.
    slots: Option<Arc<SlotMap>>,
    /// Derived from `chains` and updated with each change, so that queries need no scan.
    counts: Counts,
    /// The committed feature level. It never falls.
    feature_level: FeatureLevel,
    /// The release whose defaults the mesh uses.
    pub(crate) compatibility: Compatibility,
    /// The feature level that each node supports, as this node has learnt from handshakes. Neither replicated nor stored.
    pub reported: ReportedLevels,
}

/// How far versions and epochs jump when a surviving node makes itself the only voter after the loss of a majority (`MESH
/// TAKEOVER`). The lost nodes may have been ahead of the survivor, but not by this much.
pub const TAKE_OVER_JUMP: u64 = 1 << 32;

/// Whether a forced recovery from a lost majority (`MESH TAKEOVER`) happened between two epochs. If so, chain changes that only the
/// lost nodes knew of are void, including new generations of a range.
pub fn spans_take_over(from: Epoch, to: Epoch) -> bool {
    to.0 / TAKE_OVER_JUMP > from.0 / TAKE_OVER_JUMP
}

/// A node that was removed from the roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNode {
    /// The node's last known incarnation.
    pub incarnation: Incarnation,
    /// The dictionary version in which the node was removed.
    pub version: Version,
}

/// How many ranges one incarnation of a node heads, serves and is loading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// The ranges of which the node is the head.
    pub headed: usize,
    /// The ranges of which the node is a serving replica, including those that it heads.
    pub held: usize,
    /// The ranges that the node is loading.
    pub loading: usize,
}

/// Replica counts over all chains, kept up to date so that queries need not scan the chains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Counts {
    /// How many ranges each node incarnation heads, serves and is loading. An incarnation without ranges has no entry.
    tallies: BTreeMap<(NodeId, Incarnation), ReplicaCounts>,
    /// Maps a number of serving replicas to the number of ranges that have that many. No entry is zero.
    copies: BTreeMap<usize, usize>,
}

impl Dictionary {
    /// The dictionary of a new mesh at the highest feature level, in which the founder holds every range.
    ///
    /// # Panics
    /// If the founder is not a drone, or the number of ranges is not a power of two from 16 to 16,384. Callers validate the settings
    /// first.
    pub fn bootstrap(mesh: MeshId, settings: MeshSettings, founder: NodeDescriptor) -> Self {
        Self::bootstrap_at(FeatureLevel::HIGHEST, mesh, settings, founder)
    }

    /// The dictionary of a new mesh as a build with this highest feature level creates it.
    ///
    /// # Panics
    /// As [`Dictionary::bootstrap`].
    pub fn bootstrap_at(
        feature_level: FeatureLevel,
        mesh: MeshId,
        settings: MeshSettings,
        founder: NodeDescriptor,
    ) -> Self {
        assert!(founder.role == Role::Drone, "a mesh is founded by a drone: {founder:?}");
        assert!(
            settings.ranges.is_power_of_two() && (16..=keyval_types::SLOTS).contains(&settings.ranges),
            "{} ranges",
            settings.ranges
        );
        let replica = Replica { node: founder.id, incarnation: founder.incarnation, state: ReplicaState::Serving };
        let chain = Chain {
            epoch: Epoch(1),
            generation: Generation(1),
            changed: Version(1),
            holders: vec![replica],
            former: Vec::new(),
            revived: None,
            begun: Epoch(0),
            cause: Cause::Founded,
        };
        // All ranges start with the same chain, so they share one allocation until they change.
        let chain = Arc::new(chain);
        let chains = vec![chain; settings.ranges as usize];
        let member = Member::new(0, founder, MemberState::Up);
        Self {
            mesh,
            version: Version(1),
            settings,
            roster: BTreeMap::from([(member.node.id, member)]),
            counts: Counts::of(&chains),
            chains,
            paused: None,
            gone: BTreeMap::new(),
            scripts: Arc::default(),
            config: RuntimeConfig::default(),
            peer_key: None,
            users: Arc::default(),
            expired: BTreeSet::new(),
            shards: Arc::default(),
            layout: Arc::default(),
            groups: Arc::default(),
            footprints: Arc::default(),
            affinities: Affinities::new(),
            memory_rules: Arc::default(),
            lease_terms: LeaseTerms::default(),
            backups: Arc::default(),
            indexes: Arc::default(),
            operations: Arc::default(),
            slots: None,
            feature_level,
            compatibility: Compatibility::of_level(feature_level),
            reported: ReportedLevels::default(),
        }
    }

    /// Builds a dictionary from an arbitrary roster and chains, for the tests of other state machines.
    #[cfg(any(test, feature = "test-util"))]
    pub fn from_parts(
        mesh: MeshId,
        version: Version,
        settings: MeshSettings,
        roster: BTreeMap<NodeId, Member>,
        chains: Vec<Arc<Chain>>,
    ) -> Self {
        let (counts, paused, gone) = (Counts::of(&chains), None, BTreeMap::new());
        let (feature_level, reported) = (FeatureLevel::HIGHEST, ReportedLevels::default());
        let (expired, scripts) = (BTreeSet::new(), Arc::default());
        Self {
            mesh,
            version,
            settings,
            roster,
            counts,
            chains,
            paused,
            gone,
            scripts,
            config: RuntimeConfig::default(),
            peer_key: None,
            users: Arc::default(),
            expired,
            shards: Arc::default(),
            layout: Arc::default(),
            groups: Arc::default(),
            footprints: Arc::default(),
            affinities: Affinities::new(),
            memory_rules: Arc::default(),
            lease_terms: LeaseTerms::default(),
            backups: Arc::default(),
            indexes: Arc::default(),
            operations: Arc::default(),
            slots: None,
            feature_level,
            compatibility: Compatibility::of_level(feature_level),
            reported,
        }
    }

    /// Applies a committed proposal, and raises the version by one if anything changed. The returned events describe the change for
    /// operators. The `election` state machine fills in their Raft term.
    pub fn apply_proposal(&mut self, proposal: &Proposal) -> (Applied, Vec<Event>) {
        let version = self.version;
        let outcome = match proposal {
            Proposal::Command(command) => self.execute(command),
            Proposal::Groups(change) => self.change_groups(change),
            Proposal::Backups(change) => self.change_backups(change),
            Proposal::EndTransition(began) => self.end_transition(*began),
            Proposal::Regroup(change) => self.regroup(change),
            Proposal::Workers(reports) => self.set_workers(reports),
            Proposal::Indexes(change) => self.change_indexes(change),
            Proposal::Report(report) => self.record_report(report),
            Proposal::AcceptLoss(ranges) => self.accept_loss(ranges),
            Proposal::AssignSlots(owners) => self.assign_slots(owners),
        };
        assert!(self.version == version, "only apply raises the version");
        match outcome {
            Ok(events) => {
                self.version = version.next();
                self.update_primaries();
                (Applied::Changed(self.version), events)
            }
            Err(reason) => (Applied::Nothing(reason), Vec::new()),
        }
    }

    fn execute(&mut self, command: &Command) -> Result<Vec<Event>, String> {
        match command {
            Command::Admit(candidate) => self.admit(candidate),
            Command::Stand { node, incarnation, standing, evidence } => {
                self.set_standing(*node, *incarnation, *standing, evidence)
            }
            Command::Bury { node, incarnation, cause } => self.declare_dead(*node, *incarnation, cause),
            Command::Remove { node, cause } => self.remove(*node, cause),
            Command::SetChains(changes) => self.set_chains(changes),
            Command::Configure { key, value } => self.configure(key, value),
            Command::Pause(pause) => self.pause(*pause),
            Command::Drain { node, drains } => self.drain(*node, *drains),
            Command::Enfranchise { node, franchise } => self.set_franchise(*node, *franchise),
            Command::Assign { node, part } => self.assign(*node, part),
            Command::RaiseFeatureLevel(level) => self.raise_feature_level(*level),
            Command::CreateRanges { first, chains } => self.create_ranges(*first, chains),
            Command::ChangeScripts { revision, change } => self.change_scripts(*revision, change),
            Command::ChangeConfig(changes) => self.change_config(changes),
            Command::SetPeerKey(key) => self.set_peer_key(*key),
            Command::ChangeUsers(change) => self.change_users(change),
            Command::Timed { command: Some(command), .. } => self.execute(command),
            Command::Timed { command: None, .. } => Err("the entry only records observations".into()),
        }
    }

    /// The current chain of replicas of a range, which must exist.
    pub fn chain(&self, range: RangeId) -> &Arc<Chain> {
        &self.chains[range.0 as usize]
    }

    /// All ranges with their chains.
    pub fn ranges(&self) -> impl Iterator<Item = (RangeId, &Arc<Chain>)> {
        self.chains.iter().enumerate().map(|(index, chain)| (RangeId(index as u16), chain))
    }

    /// The ranges whose chains differ from those in `known`, or all ranges if `known` is None. Chains are compared by pointer,
    /// because there are many and few change at a time.
    pub fn changed_ranges<'a>(&'a self, known: Option<&'a Self>) -> impl Iterator<Item = (RangeId, &'a Arc<Chain>)> {
        let is_known = move |(range, chain): &(RangeId, &Arc<Chain>)| {
            let before = known.and_then(|known| known.chains.get(range.0 as usize));
            before.is_some_and(|before| Arc::ptr_eq(before, chain))
        };
        self.ranges().filter(move |one| !is_known(one))
    }

    /// The roster entry of a node, or None if the node is not on the roster.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.roster.get(&node)
    }

    /// The nodes of the roster that hold data.
    pub fn drones(&self) -> impl Iterator<Item = &Member> {
        self.roster.values().filter(|member| member.node.role == Role::Drone)
    }

    /// The head of a range. None if the incarnation that the chain lists is dead.
    pub fn head_of(&self, range: RangeId) -> Option<&Member> {
        let head = self.chain(range).head()?;
        if self.is_dead(head.node, head.incarnation) { None } else { self.roster.get(&head.node) }
    }

    /// The peer address of a node on the roster, as host:port.
    pub fn peer_address(&self, node: NodeId) -> Option<&str> {
        self.roster.get(&node).map(|member| member.node.addresses.peer.as_str())
    }

    /// A node's name, or its id if it is not on the roster.
    pub fn name_of(&self, node: NodeId) -> String {
        self.roster.get(&node).map_or_else(|| node.to_string(), |member| member.node.name.clone())
    }

    /// Whether an incarnation is known to be dead: superseded by a later one, declared dead, or off the roster (guard G22 in
    /// docs/internals/protocol.md). Every replica in a chain is either dead in this sense or its node's current incarnation.
    pub fn is_dead(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.roster.get(&node).is_none_or(|member| {
            incarnation < member.node.incarnation || member.dead.is_some_and(|dead| incarnation <= dead)
        })
    }

    /// Raises the versions and all epochs by [`TAKE_OVER_JUMP`] in a forced recovery from a lost majority, so that this dictionary
    /// outranks anything that the lost nodes may have committed.
    pub fn jump_for_take_over(&mut self) {
        self.version = Version(self.version.0 + TAKE_OVER_JUMP);
        self.jump_groups_for_take_over();
        for chain in &mut self.chains {
            let chain = Arc::make_mut(chain);
            (chain.epoch, chain.changed) = (Epoch(chain.epoch.0 + TAKE_OVER_JUMP), self.version);
        }
    }

    /// The nodes that are draining: moving their ranges away in order to leave the mesh.
    pub fn draining_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.roster.values().filter(|member| member.drains).map(|member| member.node.id)
    }

    /// Whether a node is moving its ranges away in order to leave the mesh.
    pub fn is_draining(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.drains)
    }

    /// Whether a range is under-replicated, or will be once its draining replicas have left although enough drones remain.
    pub fn needs_replica(&self, chain: &Chain) -> bool {
        let leave = chain.serving().filter(|replica| self.is_draining(replica.node)).count();
        if leave == 0 || self.is_under_replicated(chain) {
            return self.is_under_replicated(chain);
        }
        let stay = self.drones().filter(|member| !member.drains).count();
        chain.serving().count() - leave < usize::from(self.settings.factor).min(stay)
    }

    /// Whether a range has fewer serving replicas than the replication factor, regardless of drains and of the number of drones.
    pub fn is_under_replicated(&self, chain: &Chain) -> bool {
        chain.serving().count() < usize::from(self.settings.factor)
    }

    /// How many ranges a node's current incarnation heads, serves and is loading.
    pub fn replica_counts(&self, node: NodeId) -> ReplicaCounts {
        let incarnation = self.roster.get(&node).map(|member| member.node.incarnation);
        incarnation.and_then(|incarnation| self.counts.tallies.get(&(node, incarnation))).copied().unwrap_or_default()
    }

    /// Whether any chain lists this incarnation of a node.
    pub fn is_in_any_chain(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.counts.tallies.contains_key(&(node, incarnation))
    }

    /// Whether any chain lists the node's current incarnation, or an earlier one whose unshared archive may have the only copy.
    pub fn depends_on(&self, member: &Member) -> bool {
        let NodeDescriptor { id, incarnation, archives, shares, .. } = member.node;
        let first = if archives && !shares { Incarnation(0) } else { incarnation };
        self.counts.tallies.range((id, first)..=(id, Incarnation(u64::MAX))).next().is_some()
    }

    /// The number of ranges whose head is dead or suspected. Does not scan the chains.
    pub fn unserved_count(&self) -> usize {
        let served = self.roster.values().filter(|member| member.serves());
        self.chains.len() - served.map(|member| self.replica_counts(member.node.id).headed).sum::<usize>()
    }

    /// The ranges whose head is dead or suspected. [`Dictionary::unserved_count`] counts them without a scan.
    pub fn unserved_ranges(&self) -> impl Iterator<Item = RangeId> {
        let served = |chain: &Chain| {
            chain.head().is_some_and(|head| {
                !self.is_dead(head.node, head.incarnation) && self.roster[&head.node].standing != MemberState::Suspect
            })
        };
        self.ranges().filter(move |(_, chain)| !served(chain)).map(|(range, _)| range)
    }

    /// The number of ranges with fewer serving replicas than the replication factor. Does not scan the chains.
    pub fn under_replicated_count(&self) -> usize {
        self.counts.copies.range(..self.settings.factor as usize).map(|(_, ranges)| ranges).sum()
    }

    /// Replaces a shard's chain.
    fn put_chain(&mut self, shard: ShardId, chain: Chain) {
        let chain = Arc::new(chain);
        self.shard_with(shard).ranges().iter().for_each(|range| self.put_range_chain(*range, &chain));
    }

    /// Replaces a range's chain and updates the counts.
    fn put_range_chain(&mut self, range: RangeId, chain: &Arc<Chain>) {
        let slot = &mut self.chains[range.0 as usize];
        assert!(
            chain.epoch > slot.epoch && chain.generation >= slot.generation,
            "the chain went backwards: {slot:?} -> {chain:?}"
        );
        self.counts.subtract(slot);
        self.counts.add(chain);
        *slot = Arc::clone(chain);
    }

    fn event(&self, kind: EventKind, node: Option<NodeId>, ranges: Vec<RangeId>, text: String) -> Event {
        Event { kind, term: Term(0), version: self.version.next(), node, ranges, text }
    }
}

impl Counts {
    fn of(chains: &[Arc<Chain>]) -> Self {
        let mut counts = Self::default();
        chains.iter().for_each(|chain| counts.add(chain));
        counts
    }

    fn add(&mut self, chain: &Chain) {
        for (key, tally) in contributions(chain) {
            let entry = self.tallies.entry(key).or_default();
            entry.headed += tally.headed;
            entry.held += tally.held;
            entry.loading += tally.loading;
        }
        *self.copies.entry(chain.serving().count()).or_default() += 1;
    }

    fn subtract(&mut self, chain: &Chain) {
        for (key, tally) in contributions(chain) {
            let entry = self.tallies.get_mut(&key).expect("every replica was counted");
            entry.headed -= tally.headed;
            entry.held -= tally.held;
            entry.loading -= tally.loading;
            if *entry == ReplicaCounts::default() {
                self.tallies.remove(&key);
            }
        }
        let copies = chain.serving().count();
        let ranges = self.copies.get_mut(&copies).expect("every chain was counted");
        *ranges -= 1;
        if *ranges == 0 {
            self.copies.remove(&copies);
        }
    }
}

/// What one chain adds to the `ReplicaCounts` of each of its replicas.
fn contributions(chain: &Chain) -> impl Iterator<Item = ((NodeId, Incarnation), ReplicaCounts)> {
    chain.holders.iter().enumerate().map(|(index, replica)| {
        let serves = replica.state.serves();
        let tally =
            ReplicaCounts { headed: (index == 0 && serves).into(), held: serves.into(), loading: (!serves).into() };
        ((replica.node, replica.incarnation), tally)
    })
}
