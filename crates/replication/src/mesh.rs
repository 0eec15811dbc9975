//! The adopted dictionary, with copies of the settings that commands read often.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyval_dictionary::Dictionary;
use keyval_messages::ownership::{Chain, Pause, ReplicationMode};
use keyval_types::{Database, FeatureLevel, NodeId, RangeId, Timing, Version};

/// What a store knows about the mesh. All of it comes from one dictionary, and has defaults until the first is adopted.
#[derive(Clone, Debug)]
pub struct MeshView {
    dictionary: Option<Arc<Dictionary>>,
    version: Version,
    timing: Timing,
    min_copies: usize,
    factor: usize,
    /// The nodes that are leaving the mesh.
    leavers: BTreeSet<NodeId>,
    mode: ReplicationMode,
    paused: Option<Pause>,
    groups_version: u64,
    expects_replicas: bool,
    damaged_ranges: BTreeSet<RangeId>,
    feature_level: FeatureLevel,
    sharded_ranges: usize,
    backup_log_ms: Option<u64>,
}

impl Default for MeshView {
    fn default() -> Self {
        Self {
            dictionary: None,
            version: Version(0),
            timing: Timing::default(),
            min_copies: 1,
            factor: 1,
            leavers: BTreeSet::new(),
            mode: ReplicationMode::Value,
            paused: None,
            groups_version: 0,
            expects_replicas: false,
            damaged_ranges: BTreeSet::new(),
            feature_level: FeatureLevel::HIGHEST,
            sharded_ranges: 0,
            backup_log_ms: None,
        }
    }
}

impl MeshView {
    pub(crate) fn new(dictionary: &Arc<Dictionary>) -> Self {
        // As of time zero, no report is too old to be listed.
        let followers = dictionary.operations().followers(0);
        Self {
            dictionary: Some(Arc::clone(dictionary)),
            version: dictionary.version,
            timing: dictionary.settings.timing,
            min_copies: dictionary.settings.min_copies as usize,
            factor: dictionary.settings.factor as usize,
            leavers: dictionary.draining_nodes().collect(),
            mode: dictionary.settings.mode,
            paused: dictionary.paused,
            groups_version: dictionary.groups().version(),
            expects_replicas: dictionary.settings.factor > 1 && dictionary.drones().count() > 1,
            damaged_ranges: dictionary.operations().damaged_ranges().clone(),
            feature_level: dictionary.feature_level(),
            sharded_ranges: dictionary.sharded_ranges(),
            backup_log_ms: followers.iter().find(|follower| follower.mirror.is_none()).map(|log| log.as_of_ms),
        }
    }

    /// None before the first dictionary.
    #[inline]
    pub fn dictionary(&self) -> Option<&Arc<Dictionary>> {
        self.dictionary.as_ref()
    }

    /// The version of the adopted dictionary.
    #[inline]
    pub fn version(&self) -> Version {
        self.version
    }

    /// The mesh's heartbeat, lease and failure timing.
    #[inline]
    pub fn timing(&self) -> &Timing {
        &self.timing
    }

    /// How many replicas must be serving for a write to be accepted.
    #[inline]
    pub fn min_copies(&self) -> usize {
        self.min_copies
    }

    /// The replication factor.
    #[inline]
    pub fn factor(&self) -> usize {
        self.factor
    }

    /// Whether writes are replicated as values or as commands.
    #[inline]
    pub fn mode(&self) -> ReplicationMode {
        self.mode
    }

    /// Present while clients' writes are paused in the whole mesh.
    #[inline]
    pub fn paused(&self) -> Option<Pause> {
        self.paused
    }

    /// The version of the table of key groups.
    #[inline]
    pub(crate) fn groups_version(&self) -> u64 {
        self.groups_version
    }

    /// Whether each shard should have several replicas, and the roster has the drones for that.
    #[inline]
    pub(crate) fn expects_replicas(&self) -> bool {
        self.expects_replicas
    }

    /// The ranges that were recovered without their keys, and so are not served.
    #[inline]
    pub fn damaged_ranges(&self) -> &BTreeSet<RangeId> {
        &self.damaged_ranges
    }

    /// The committed feature level.
    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    /// Whether a range holds one whole (pinned) database or a key group.
    #[inline]
    pub fn is_pinned(&self, range: RangeId) -> bool {
        usize::from(range.0) >= self.sharded_ranges
    }

    /// Whether a range is one that database 0 may use.
    #[inline]
    pub(crate) fn holds_zero(&self, range: RangeId) -> bool {
        range.pinned_database(self.sharded_ranges).is_none_or(|database| database == Database::ZERO)
    }

    /// The Unix time up to which the continuous backup has reported its log as stored. None without one.
    #[inline]
    pub fn backup_log_ms(&self) -> Option<u64> {
        self.backup_log_ms
    }

    pub(crate) fn is_under_replicated(&self, chain: &Chain) -> bool {
        chain.serving().count() < self.factor
    }

    /// See [`Dictionary::is_spreading_urgently`].
    pub fn is_spreading_urgently(&self) -> bool {
        self.dictionary.as_ref().is_some_and(|dictionary| dictionary.is_spreading_urgently())
    }

    /// Whether a serving replica of a chain is on a node that is leaving the mesh.
    pub fn has_leaving_replica(&self, chain: &Chain) -> bool {
        chain.serving().any(|holder| self.leavers.contains(&holder.node))
    }

    /// A node's name, for error messages.
    pub fn name_of(&self, node: NodeId) -> String {
        self.dictionary.as_ref().map_or_else(|| node.to_string(), |dictionary| dictionary.name_of(node))
    }
}
