//! What a store does for pinned (single-range) databases and key groups: it maps keys to ranges, and divides the backlog memory.

use keyval_engine::commands::KeyMap;
use keyval_engine::commands::groups::Locator;
use keyval_types::{Database, Now, RangeId};

use super::{BACKLOG_BYTES, Effect, Store};
use crate::chain::{Context, ShardReplica};
use keyval_dictionary::Dictionary;

impl Store {
    /// How the keys of a database map to ranges. None before the first dictionary.
    #[inline(always)]
    pub fn key_map(&self, database: Database) -> Option<KeyMap> {
        self.shared.env.mesh.dictionary().map(|_| self.shared.groups.key_map(database))
    }

    /// Finds the ranges of a database's keys. Unlike [`Store::key_map`], it knows the key groups. None before the first dictionary.
    #[inline(always)]
    pub fn locator(&self, database: Database) -> Option<Locator<'_>> {
        self.key_map(database).map(|map| self.locator_of(map))
    }

    /// The same for a client's keys. `spans_shards` says whether its commands may use all ranges of a shard together.
    #[inline(always)]
    pub fn locator_for(&self, database: Database, spans_shards: bool) -> Option<Locator<'_>> {
        let locator = self.locator(database)?;
        Some(if spans_shards { locator.with_shards(self.shared.groups.shards()) } else { locator })
    }

    #[inline(always)]
    pub(super) fn locator_of(&self, map: KeyMap) -> Locator<'_> {
        self.shared.groups.locator(map)
    }

    pub(super) fn on_groups_changed(&mut self, now: Now, effects: &mut Vec<Effect>) {
        let mut ctx = Context { now, shared: &mut self.shared, effects, expected: 1 };
        for ShardReplica { replication, executor, .. } in self.replicas.shards_mut() {
            executor.on_groups_changed(replication, &mut ctx);
            self.touched.extend(replication.is_head().then_some(replication.id().first_range()));
        }
        self.shared.watches.groups_version = self.shared.groups.version();
    }

    /// Divides the backlog memory among the ranges. Those with a whole (pinned) database or a key group get half, because each may
    /// take all writes of the mesh.
    pub(super) fn share_backlog(&mut self, dictionary: &Dictionary) {
        let owns = |range| dictionary.worker_for(range, self.config.workers) == self.config.worker;
        let sharded = dictionary.sharded().filter(|(range, _)| owns(*range)).count();
        let pinned = dictionary.ranges().skip(dictionary.sharded_ranges());
        let pinned = pinned.filter(|(range, _)| owns(*range) && self.is_in_use(*range, dictionary)).count();
        let bytes = BACKLOG_BYTES.min(self.shared.env.limits.memory / 8) / if pinned > 0 { 2 } else { 1 };
        self.shared.env.limits.backlog_bytes = self.limits.backlog_bytes.min(bytes / sharded.max(1));
        self.shared.env.pinned_backlog_bytes = self.limits.backlog_bytes.min(bytes / pinned.max(1));
    }

    /// Whether a range behind the sharded ones may take writes. The first group creates the ranges of all databases, most of them for
    /// nothing, so from then on those count only if they have keys.
    fn is_in_use(&self, range: RangeId, dictionary: &Dictionary) -> bool {
        let has_group_ranges = dictionary.chains.len() > dictionary.sharded_ranges() + Database::COUNT;
        !has_group_ranges || dictionary.groups().of_range(range).is_some() || self.keys(range) > 0
    }

    /// Drops the ranges that `before` had and `dictionary` lacks. That happens only after `MESH TAKEOVER` by a node with an older
    /// dictionary.
    pub(super) fn drop_forgotten_ranges(
        &mut self,
        now: Now,
        (before, dictionary): (&Dictionary, &Dictionary),
        effects: &mut Vec<Effect>,
    ) {
        for range in (dictionary.chains.len()..before.chains.len()).map(|range| RangeId(range as u16)) {
            if let Some(id) = self.replicas.shard(range).map(ShardReplica::id) {
                self.cut_replica(now, id, dictionary, effects);
            }
            self.with(now, range, effects, ShardReplica::abandon);
            self.free(now, range, effects);
        }
    }
}
