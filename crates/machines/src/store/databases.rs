//! What a store does for pinned (single-range) databases: it maps keys to ranges, and shares the node's memory with the other workers.

use keyval_engine::commands::KeyMap;
use keyval_types::{Database, Now, RangeId};

use super::{BACKLOG_BYTES, Effect, Store};
use crate::chain::RangeReplica;
use crate::dictionary::Dictionary;

impl Store {
    /// How the keys of a database map to ranges. None before the first dictionary.
    #[inline(always)]
    pub fn key_map(&self, database: Database) -> Option<KeyMap> {
        self.ranges.map(|sharded| KeyMap::of_database(database, sharded, self.shared.databases.is_zero_pinned()))
    }

    pub(super) fn adopt_databases(&mut self, dictionary: &Dictionary) {
        self.ranges = Some(dictionary.sharded_ranges());
        self.share_backlog(dictionary);
    }

    /// Divides the backlog memory among the ranges. Those with a whole (pinned) database get half, because each may take all writes
    /// of the mesh.
    fn share_backlog(&mut self, dictionary: &Dictionary) {
        let sharded = dictionary.sharded().filter(|(range, _)| self.owns(*range)).count();
        let pinned = dictionary.pinned().filter(|(_, range, _)| self.owns(*range)).count();
        let bytes = BACKLOG_BYTES.min(self.shared.limits.memory / 8) / if pinned > 0 { 2 } else { 1 };
        self.shared.limits.backlog_bytes = self.limits.backlog_bytes.min(bytes / sharded.max(1));
        self.shared.pinned_backlog_bytes = self.limits.backlog_bytes.min(bytes / pinned.max(1));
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
            self.with(now, range, effects, RangeReplica::abandon);
            self.free(now, range, effects);
        }
    }

    /// Reports the memory of this worker's pinned (single-range) databases to the other workers, if it has changed noticeably.
    pub(super) fn report_pinned_bytes(&mut self, effects: &mut Vec<Effect>) {
        if self.config.workers > 1 {
            effects.extend(self.shared.memory.take_pinned_report(&self.shared.limits).map(Effect::PinnedBytes));
        }
    }
}
