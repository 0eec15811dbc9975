//! The compact encoding of the dictionary in Raft snapshots.
//!
//! Node incarnations and the causes of chain changes repeat across chains, so they are listed once and referenced by index. A chain
//! then takes about twenty bytes. The replica counts are derived from the chains and are not stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::backups::Backups;
use crate::compatibility::Compatibility;
use crate::dictionary::chains::well_formed;
use crate::dictionary::groups::check_table;
use crate::dictionary::lease_terms::LeaseTerms;
use crate::dictionary::memory_rules::check_rules;
use crate::dictionary::shards::{ShardRecord, Shards};
use crate::dictionary::slots::SlotMap;
use crate::dictionary::spread::Layout;
use crate::dictionary::{Counts, Dictionary, RemovedNode, ReportedLevels, check_supported};
use crate::groups::{Affinities, Footprints};
use crate::history::History;
use crate::indexes::Indexes;
use crate::memory_rules::{MemoryRule, MemoryRules, Scope};
use crate::operations::Operations;
use keyval_acl::Users;
use keyval_keymap::{GroupTable, MAX_GROUPS};
use keyval_messages::config::RuntimeConfig;
use keyval_messages::ownership::{Cause, Chain, FormerReplica, Member, MeshSettings, Pause, Replica, ReplicaState};
use keyval_messages::peer::PeerKey;
use keyval_messages::scripts::Scripts;
use keyval_types::{Database, Epoch, FeatureLevel, Generation, Incarnation, MeshId, NodeId, RangeId, Version};
use keyval_wire::codec;

/// The serialized form of a [`Dictionary`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Snapshot {
    header: Header,
    version: Version,
    settings: MeshSettings,
    roster: Vec<Member>,
    gone: Vec<(NodeId, RemovedNode)>,
    #[serde(rename = "lives")]
    incarnations: Vec<(NodeId, Incarnation)>,
    causes: Vec<Cause>,
    chains: Vec<Row>,
    #[serde(default)]
    paused: Option<Pause>,
    /// The ranges that were recreated empty, and in which epoch. Kept outside `Row`, because older builds expect rows of a fixed
    /// length.
    #[serde(default)]
    begun: Vec<(u16, Epoch)>,
    /// The committed feature level and the mesh id. Present only above the base level, where `header` does not hold the id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    raised: Option<(FeatureLevel, MeshId)>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    expired: BTreeSet<NodeId>,
    /// The scripts and function libraries. Present once one was stored, which needs feature level 5.
    #[serde(default, skip_serializing_if = "Scripts::is_unused")]
    scripts: Arc<Scripts>,
    /// The runtime parameters. Present after a `CONFIG SET`, which needs feature level 5.
    #[serde(default, skip_serializing_if = "RuntimeConfig::is_default")]
    config: RuntimeConfig,
    /// The key with which nodes authenticate each other. Present from feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    peer_key: Option<PeerKey>,
    /// The ACL users. Present once one was stored, which needs feature level 6.
    #[serde(default, skip_serializing_if = "Users::is_unused")]
    users: Arc<Users>,
    /// The event history. Present once an event was recorded, which needs feature level 7. [`decode_snapshot`] returns it
    /// separately from the dictionary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<Arc<History>>,
    /// The key groups. Present once the table was changed, which needs feature level 9.
    #[serde(default, skip_serializing_if = "GroupTable::is_unused")]
    groups: Arc<GroupTable>,
    /// Present while ranges are placed by size and traffic, which needs feature level 9.
    #[serde(default, skip_serializing_if = "Footprints::is_unused")]
    footprints: Arc<Footprints>,
    /// Present while a database or key group has a memory rule, which needs feature level 9.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    memory_rules: Vec<(Scope, MemoryRule)>,
    /// Present once the lease terms have changed, which needs feature level 9.
    #[serde(default, skip_serializing_if = "LeaseTerms::is_unused")]
    lease_terms: LeaseTerms,
    /// Present once a node has had a backup schedule, which needs feature level 9.
    #[serde(default, skip_serializing_if = "Backups::is_unused")]
    backups: Arc<Backups>,
    /// Present while a head follows its clients, which needs feature level 9.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    affinities: Affinities,
    /// Present from feature level 10 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    compatibility: Option<Compatibility>,
    /// Present once ranges have shared a log, which needs feature level 10.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shards: Vec<ShardRecord>,
    /// Present once a drone has reported its workers or `placement.spread` was set, which needs
    /// feature level 10.
    #[serde(default, skip_serializing_if = "Layout::is_unused")]
    layout: Arc<Layout>,
    /// Present once a search index was created, which needs feature level 10.
    #[serde(default, skip_serializing_if = "Indexes::is_unused")]
    indexes: Arc<Indexes>,
    /// Present after an override or a report, which need feature level 10.
    #[serde(default, skip_serializing_if = "Operations::is_unused")]
    operations: Arc<Operations>,
    /// Present once the slots have owners, which needs feature level 14.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    slots: Option<Arc<SlotMap>>,
}

/// Encodes the dictionary and the event history as the data of a Raft snapshot. Decoding it as a [`Dictionary`] ignores the
/// history.
pub fn encode_snapshot(dictionary: &Dictionary, history: &Arc<History>) -> Vec<u8> {
    let history = (history.last() > 0).then(|| Arc::clone(history));
    codec::encode(&Snapshot { history, ..dictionary.clone().into() })
}

/// Decodes the data of a Raft snapshot into the dictionary and the event history, which is empty below feature level 7.
///
/// # Errors
/// When the data is malformed, or of a feature level that this build does not support.
pub fn decode_snapshot(data: &[u8]) -> Result<(Dictionary, Arc<History>), String> {
    let mut snapshot: Snapshot = codec::decode(data).map_err(|error| error.to_string())?;
    let history = snapshot.history.take().unwrap_or_default();
    Ok((snapshot.try_into()?, history))
}

/// The first field of a snapshot: the mesh id at the base feature level, and an error message for old builds above it.
///
/// Release 0.1.0 skips fields that it does not know, so it would accept a snapshot of a higher level and misread it. Such
/// a snapshot has a text where that release expects the mesh id. The release fails there and quotes the text.
#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum Header {
    Base(MeshId),
    Raised(String),
}

/// A chain: epoch, generation, version of the last change, replicas (index into `incarnations`, state), former replicas (index
/// into `incarnations`, last epoch), the node it was recovered from, and an index into `causes`.
#[derive(Clone, Serialize, Deserialize)]
struct Row(Epoch, Generation, Version, Vec<(u16, ReplicaState)>, Vec<(u16, Epoch)>, Option<NodeId>, u16);

impl From<Dictionary> for Snapshot {
    fn from(dictionary: Dictionary) -> Self {
        let mut incarnations = IncarnationIndex::default();
        let mut causes: Vec<Cause> = Vec::new();
        let mut cause_index = |cause: &Cause| {
            // There are few distinct causes and adjacent ranges often share one, so a search from the end is fast.
            let found = causes.iter().rposition(|known| known == cause);
            found.unwrap_or_else(|| {
                causes.push(cause.clone());
                causes.len() - 1
            }) as u16
        };
        let rows = dictionary.chains.iter().map(|chain| {
            let holders =
                chain.holders.iter().map(|h| (incarnations.index((h.node, h.incarnation)), h.state)).collect();
            let former = chain.former.iter().map(|f| (incarnations.index((f.node, f.incarnation)), f.until)).collect();
            let cause = cause_index(&chain.cause);
            Row(chain.epoch, chain.generation, chain.changed, holders, former, chain.revived, cause)
        });
        let chains = rows.collect();
        let ranges = (0u16..).zip(&dictionary.chains);
        let begun = ranges.filter(|(_, chain)| chain.begun > Epoch(0)).map(|(range, chain)| (range, chain.begun));
        let begun = begun.collect();
        let (level, mesh) = (dictionary.feature_level, dictionary.mesh);
        let (header, raised) = match level {
            FeatureLevel::BASE => (Header::Base(mesh), None),
            _ => (Header::Raised(format!("needs a keyval that supports feature level {level}")), Some((level, mesh))),
        };
        Self {
            header,
            raised,
            version: dictionary.version,
            settings: dictionary.settings,
            roster: dictionary.roster.into_values().collect(),
            gone: dictionary.gone.into_iter().collect(),
            expired: dictionary.expired,
            scripts: dictionary.scripts,
            config: dictionary.config,
            peer_key: dictionary.peer_key,
            users: dictionary.users,
            groups: dictionary.groups,
            footprints: dictionary.footprints,
            affinities: dictionary.affinities,
            memory_rules: dictionary.memory_rules.iter().collect(),
            lease_terms: dictionary.lease_terms,
            backups: dictionary.backups,
            compatibility: (level >= FeatureLevel::COMPATIBILITY).then_some(dictionary.compatibility),
            shards: dictionary.shards.records(),
            layout: dictionary.layout,
            indexes: dictionary.indexes,
            operations: dictionary.operations,
            slots: dictionary.slots,
            history: None,
            incarnations: incarnations.list,
            causes,
            chains,
            paused: dictionary.paused,
            begun,
        }
    }
}

impl TryFrom<Snapshot> for Dictionary {
    type Error = String;

    fn try_from(snapshot: Snapshot) -> Result<Self, String> {
        let (feature_level, mesh) = match (&snapshot.header, snapshot.raised) {
            (Header::Base(mesh), None) => (FeatureLevel::BASE, *mesh),
            (Header::Raised(_), Some((level, mesh))) if level > FeatureLevel::BASE => (level, mesh),
            _ => return Err("the header contradicts the feature level".into()),
        };
        check_supported(feature_level, FeatureLevel::HIGHEST)?;
        if snapshot.compatibility.is_some() != (feature_level >= FeatureLevel::COMPATIBILITY) {
            return Err("the compatibility contradicts the feature level".into());
        }
        let sharded = usize::from(snapshot.settings.ranges);
        let pinned = if feature_level >= FeatureLevel::TRANSACTIONS { Database::COUNT } else { 0 };
        let grouped = if feature_level >= FeatureLevel::KEY_GROUPS { MAX_GROUPS } else { 0 };
        if grouped == 0 && !(snapshot.groups.is_unused() && snapshot.footprints.is_unused()) {
            return Err("the key groups contradict the feature level".into());
        }
        check_table(&snapshot.groups, sharded, snapshot.settings.pin_zero)?;
        let memory_rules: MemoryRules = snapshot.memory_rules.iter().copied().collect();
        if feature_level < FeatureLevel::KEY_GROUPS && !memory_rules.is_empty() {
            return Err("the memory rules contradict the feature level".into());
        }
        check_rules(&memory_rules, &snapshot.groups)?;
        if feature_level < FeatureLevel::KEY_GROUPS && !snapshot.lease_terms.is_unused() {
            return Err("the lease terms contradict the feature level".into());
        }
        if !(sharded..=sharded + pinned + grouped).contains(&snapshot.chains.len()) {
            return Err(format!("{} chains for {} ranges", snapshot.chains.len(), snapshot.settings.ranges));
        }
        snapshot.footprints.check(sharded..snapshot.chains.len())?;
        snapshot.layout.check(feature_level)?;
        let may_follow = |range: &RangeId| match snapshot.layout.is_packed() {
            true => *range == Self::PACKED_SHARD.first_range(),
            false => grouped > 0 && (sharded..snapshot.chains.len()).contains(&usize::from(range.0)),
        };
        if !snapshot.affinities.keys().all(may_follow) {
            return Err("a range that cannot follow its clients has an affinity".into());
        }
        let mut chains: Vec<Arc<Chain>> =
            snapshot.chains.iter().map(|row| snapshot.chain(row).map(Arc::new)).collect::<Result<_, _>>()?;
        for (range, epoch) in &snapshot.begun {
            let chain = chains
                .get_mut(usize::from(*range))
                .ok_or("a range that does not exist is marked as recreated empty")?;
            Arc::make_mut(chain).begun = *epoch;
        }
        if feature_level < FeatureLevel::SHARDS && !snapshot.shards.is_empty() {
            return Err("the shards contradict the feature level".into());
        }
        if feature_level < FeatureLevel::SEARCH && !snapshot.indexes.is_unused() {
            return Err("the search indexes contradict the feature level".into());
        }
        if snapshot
            .slots
            .as_ref()
            .is_some_and(|it| feature_level < FeatureLevel::SLOT_OWNERS || !it.has_ranges(sharded))
        {
            return Err("the slot map contradicts the feature level or the ranges".into());
        }
        let shards = Arc::new(Shards::restore(snapshot.shards, &mut chains)?);
        if feature_level < FeatureLevel::ACTIVE_WORKERS && shards.has_chosen_workers() {
            return Err("the workers of the shards contradict the feature level".into());
        }
        Ok(Self {
            mesh,
            shards,
            layout: snapshot.layout,
            feature_level,
            compatibility: snapshot.compatibility.unwrap_or(Compatibility::of_level(feature_level)),
            reported: ReportedLevels::default(),
            version: snapshot.version,
            settings: snapshot.settings,
            roster: snapshot.roster.into_iter().map(|member| (member.node.id, member)).collect(),
            counts: Counts::of(&chains),
            chains,
            paused: snapshot.paused,
            gone: snapshot.gone.into_iter().collect(),
            expired: snapshot.expired,
            scripts: snapshot.scripts,
            config: snapshot.config,
            peer_key: snapshot.peer_key,
            users: snapshot.users,
            groups: snapshot.groups,
            footprints: snapshot.footprints,
            affinities: snapshot.affinities,
            memory_rules: Arc::new(memory_rules),
            lease_terms: snapshot.lease_terms,
            backups: snapshot.backups,
            indexes: snapshot.indexes,
            operations: snapshot.operations,
            slots: snapshot.slots,
        })
    }
}

impl Snapshot {
    fn chain(&self, row: &Row) -> Result<Chain, String> {
        let Row(epoch, generation, changed, holders, former, revived, cause) = row;
        let incarnation_at = |index: &u16| {
            self.incarnations.get(*index as usize).copied().ok_or("a chain refers to an unknown incarnation")
        };
        let replica = |(index, state): &(u16, ReplicaState)| {
            incarnation_at(index).map(|(node, incarnation)| Replica { node, incarnation, state: *state })
        };
        let copy = |(index, until): &(u16, Epoch)| {
            incarnation_at(index).map(|(node, incarnation)| FormerReplica { node, incarnation, until: *until })
        };
        let holders: Vec<Replica> = holders.iter().map(replica).collect::<Result<_, _>>()?;
        well_formed(&holders)?;
        Ok(Chain {
            epoch: *epoch,
            generation: *generation,
            changed: *changed,
            holders,
            former: former.iter().map(copy).collect::<Result<_, _>>()?,
            begun: Epoch(0),
            revived: *revived,
            cause: self.causes.get(*cause as usize).cloned().ok_or("a chain refers to an unknown cause")?,
        })
    }
}

/// Numbers incarnations in the order of their first appearance.
#[derive(Default)]
struct IncarnationIndex {
    list: Vec<(NodeId, Incarnation)>,
    known: BTreeMap<(NodeId, Incarnation), u16>,
}

impl IncarnationIndex {
    fn index(&mut self, key: (NodeId, Incarnation)) -> u16 {
        *self.known.entry(key).or_insert_with(|| {
            self.list.push(key);
            (self.list.len() - 1) as u16
        })
    }
}
