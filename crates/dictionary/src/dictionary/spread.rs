//! Stores `placement.spread`, whether the mesh is packed, and the number of each drone's workers.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::sync::Arc;

use keyval_messages::events::{Event, EventKind};
use keyval_types::{FeatureLevel, NodeId, RangeId, ShardId};
use serde::{Deserialize, Serialize};

use super::Dictionary;
use crate::spread::Spread;

/// A longer reason for spreading is cut.
const MAX_REASON_CHARS: usize = 200;

/// What decides which ranges belong in one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layout {
    spread: Spread,
    /// Why a mesh with `auto` is spread. None while it is packed, and with the other values.
    reason: Option<String>,
    /// How many workers each drone wants for shards. Below feature level 11, that is all it has.
    workers: BTreeMap<NodeId, u16>,
    /// The most ranges in a shard of a spread mesh. Only a commander of release 0.4.0 sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_ranges: Option<NonZeroU16>,
    /// The packed shard's memory has made the mesh spread, and its ranges have yet to arrive. It
    /// cannot be set again, so it stays set while the moves wait for a drone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_urgent: bool,
}

/// The layout of a mesh below feature level 10, which an upgrade keeps.
impl Default for Layout {
    fn default() -> Self {
        Self { spread: Spread::Always, reason: None, workers: BTreeMap::new(), max_ranges: None, is_urgent: false }
    }
}

impl Layout {
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    pub fn is_packed(&self) -> bool {
        self.spread != Spread::Always && self.reason.is_none()
    }

    /// Refuses a layout that no sequence of commands produces.
    pub fn check(&self, level: FeatureLevel) -> Result<(), String> {
        if level < FeatureLevel::SHARDS && !self.is_unused() {
            return Err(format!("{} contradicts the feature level", Spread::KEY));
        }
        if self.workers.values().any(|workers| *workers == 0) || self.reason.is_some() && self.spread != Spread::Auto {
            return Err("the layout of the shards is malformed".into());
        }
        Ok(())
    }
}

impl Dictionary {
    /// The id of a packed mesh's shard. Its affinity is stored under this range.
    pub const PACKED_SHARD: ShardId = ShardId::starting_at(RangeId(0));

    /// Gives a new mesh its `placement.spread`, and makes its ranges one shard, because one split
    /// costs less than merging them all. Has no effect below feature level 10.
    ///
    /// # Panics
    /// If the dictionary has changed since [`Dictionary::bootstrap`].
    #[must_use]
    pub fn founded_with(mut self, spread: Spread) -> Self {
        assert!(self.version.0 == 1, "only a new mesh has no writes yet");
        if self.feature_level >= FeatureLevel::SHARDS {
            self.layout = Arc::new(Layout { spread, ..Layout::default() });
            self.found_one_shard();
        }
        self
    }

    /// For tests: a new mesh that has just begun to spread for its memory.
    #[must_use]
    pub fn founded_spreading_urgently(self) -> Self {
        let mut dictionary = self.founded_with(Spread::Auto);
        dictionary.spread_urgently_for("it is full").expect("a new mesh is packed");
        dictionary
    }

    /// The value of `placement.spread`.
    pub fn spread(&self) -> Spread {
        self.layout.spread
    }

    /// Whether all ranges belong in one shard. They may still be on their way there.
    pub fn is_packed(&self) -> bool {
        self.layout.is_packed()
    }

    /// Why `auto` no longer keeps the mesh packed.
    pub fn spread_reason(&self) -> Option<&str> {
        self.layout.reason.as_deref()
    }

    /// Whether the mesh is packed only until there is a reason to spread it.
    pub fn may_spread(&self) -> bool {
        self.is_packed() && self.spread() == Spread::Auto
    }

    /// Whether any drone has reported its workers.
    pub(super) fn knows_workers(&self) -> bool {
        !self.layout.workers.is_empty()
    }

    /// How many workers a drone wants for shards. None until it has reported that.
    pub fn workers_of(&self, node: NodeId) -> Option<u16> {
        self.layout.workers.get(&node).copied()
    }

    /// The most workers that any drone wants for shards. In a spread mesh, the ranges of a shard are
    /// equal modulo this number, so that each of these workers has shards. It is the same for all
    /// chains, so that a failover regroups nothing.
    pub fn max_workers(&self) -> usize {
        self.drones().filter_map(|member| self.workers_of(member.node.id)).max().map_or(1, usize::from)
    }

    /// The most ranges in a shard of a spread mesh.
    pub fn max_shard_ranges(&self) -> usize {
        self.layout.max_ranges.map_or(self.sharded_ranges(), |ranges| ranges.get().into())
    }

    pub(super) fn limit_shards(&mut self, ranges: NonZeroU16) -> Result<Vec<Event>, String> {
        if self.max_shard_ranges() == usize::from(ranges.get()) {
            return Err("the shards have that limit already".into());
        }
        Arc::make_mut(&mut self.layout).max_ranges = Some(ranges);
        let text = format!("a shard may have {ranges} ranges now, because the size of the data has changed");
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }

    /// The value that an operator's text asks for. None if the mesh has it already.
    pub(super) fn changed_spread(&self, value: &str) -> Result<Option<Spread>, String> {
        let wanted: Spread = value.parse()?;
        if wanted == self.spread() {
            return Ok(None);
        }
        let key = Spread::KEY;
        self.require_feature_level(FeatureLevel::SHARDS).map_err(|why| format!("changing {key} {why}"))?;
        Ok(Some(wanted))
    }

    pub(super) fn change_spread(&mut self, value: &str) -> Result<Vec<Event>, String> {
        let key = Spread::KEY;
        let spread = self.changed_spread(value)?.ok_or_else(|| format!("{key} is {value} already"))?;
        let was_packed = self.is_packed();
        let reason = (spread == Spread::Auto && !was_packed).then(|| format!("{key} was {}", self.spread()));
        self.set_layout(spread, reason);
        let effect = match (was_packed, self.is_packed()) {
            (true, true) => "stays packed",
            (true, false) => "is being spread",
            (false, true) => "is being packed into one shard",
            (false, false) => "stays spread",
        };
        let text = format!("{key} is {spread} now, and the mesh {effect}");
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }

    pub(super) fn spread_for(&mut self, reason: &str) -> Result<Vec<Event>, String> {
        if !self.may_spread() {
            return Err(format!("the mesh is spread already, or {} is not auto", Spread::KEY));
        }
        let reason: String = reason.chars().take(MAX_REASON_CHARS).collect();
        let text = format!("the mesh is being spread, because {reason}");
        self.set_layout(Spread::Auto, Some(reason));
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }

    pub(super) fn spread_urgently_for(&mut self, reason: &str) -> Result<Vec<Event>, String> {
        let events = self.spread_for(reason)?;
        Arc::make_mut(&mut self.layout).is_urgent = true;
        Ok(events)
    }

    pub(super) fn end_urgency(&mut self) -> Result<Vec<Event>, String> {
        if !self.is_spreading_urgently() {
            return Err("the mesh is not being spread for its memory".into());
        }
        Arc::make_mut(&mut self.layout).is_urgent = false;
        Ok(Vec::new())
    }

    /// Whether moves make room on drones that are filling up. They race the writes, so
    /// `placement.budget` does not apply.
    pub fn is_spreading_urgently(&self) -> bool {
        self.layout.is_urgent
    }

    /// Packing and spreading end the affinities and footprints, which describe the former shards.
    fn set_layout(&mut self, spread: Spread, reason: Option<String>) {
        let was_packed = self.is_packed();
        let layout = Arc::make_mut(&mut self.layout);
        layout.spread = spread;
        layout.reason = reason;
        layout.is_urgent = false;
        if self.is_packed() != was_packed {
            self.affinities.clear();
            self.footprints = Arc::default();
        }
    }

    pub(super) fn set_workers(&mut self, reports: &[(NodeId, u16)]) -> Result<Vec<Event>, String> {
        self.require_feature_level(FeatureLevel::SHARDS).map_err(|why| format!("recording workers {why}"))?;
        let mut workers = self.layout.workers.clone();
        workers.extend(reports.iter().copied().filter(|(_, count)| *count > 0));
        workers.retain(|node, _| self.roster.contains_key(node));
        if workers == self.layout.workers {
            return Err("the workers are known already".into());
        }
        Arc::make_mut(&mut self.layout).workers = workers;
        Ok(Vec::new())
    }
}
