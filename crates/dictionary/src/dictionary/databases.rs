//! Maps databases to ranges, and creates the ranges of pinned databases and key groups. A pinned database keeps all its keys in one
//! range of its own.
//!
//! - The id of a pinned range follows from its database's number, so a request can name a range that does not exist yet.
//! - [`Dictionary::chains`] has no gaps. Creating a range also creates the missing ones before it, which stay empty.
//! - A new range starts with all its replicas serving, so that its first write is already replicated.

use std::sync::Arc;

use keyval_keymap::KeyMap;
use keyval_messages::events::{Event, EventKind};
use keyval_messages::ownership::{Cause, Chain, Replica};
use keyval_types::{Database, Epoch, FeatureLevel, Generation, RangeId};

use crate::dictionary::chains::well_formed;
use crate::dictionary::{Dictionary, TAKE_OVER_JUMP};

impl Dictionary {
    /// How many ranges the slots are divided into. The ranges of pinned databases and key groups follow them in [`Dictionary::chains`].
    #[inline]
    pub fn sharded_ranges(&self) -> usize {
        self.settings.ranges.into()
    }

    /// The ranges that divide the hash slots among them, with their chains. Excludes the ranges of pinned (single-range) databases.
    pub fn sharded(&self) -> impl Iterator<Item = (RangeId, &Arc<Chain>)> {
        self.ranges().take(self.sharded_ranges())
    }

    /// The existing ranges that each hold one whole (pinned) database, with their databases and chains.
    pub fn pinned(&self) -> impl Iterator<Item = (Database, RangeId, &Arc<Chain>)> {
        let ranges = self.ranges().skip(self.sharded_ranges());
        ranges.filter_map(|(range, chain)| Some((self.pinned_database(range)?, range, chain)))
    }

    /// The database that is stored entirely in this range (pinned to it). None for a range of hash slots.
    #[inline]
    pub fn pinned_database(&self, range: RangeId) -> Option<Database> {
        range.pinned_database(self.sharded_ranges())
    }

    /// How the keys of a database map to ranges. The range of a pinned (single-range) database has no chain before its first use.
    #[inline]
    pub fn key_map(&self, database: Database) -> KeyMap {
        KeyMap::of_database(database, self.sharded_ranges(), self.settings.pin_zero)
    }

    /// The key-to-range mapping of the database that `range` belongs to.
    #[inline]
    pub fn key_map_of(&self, range: RangeId) -> KeyMap {
        KeyMap::of_range(range, self.sharded_ranges())
    }

    /// Whether `range` is for a pinned (single-range) database or a key group, does not exist yet, and may be created at the mesh's
    /// feature level.
    pub fn can_create(&self, range: RangeId) -> bool {
        let is_pinned = self.pinned_database(range).is_some() && self.feature_level >= FeatureLevel::TRANSACTIONS;
        let is_grouped = self.is_group_range(range) && self.feature_level >= FeatureLevel::KEY_GROUPS;
        usize::from(range.0) >= self.chains.len() && (is_pinned || is_grouped)
    }

    /// Describes what a range holds: its slots, its database or its key group.
    pub fn describe_range(&self, range: RangeId) -> String {
        let (first, last) = range.slots(self.sharded_ranges());
        match self.pinned_database(range) {
            Some(database) => format!("database {database}"),
            None if self.is_group_range(range) => match self.groups.of_range(range) {
                Some(group) => format!("key group {}", group.name),
                None => "a spare range for key groups".into(),
            },
            None => format!("slots {first} to {last}"),
        }
    }

    pub(super) fn create_ranges(&mut self, first: RangeId, chains: &[Vec<Replica>]) -> Result<Vec<Event>, String> {
        let ranges: Vec<RangeId> = (first.0..u16::MAX).take(chains.len()).map(RangeId).collect();
        if usize::from(first.0) != self.chains.len() || !ranges.last().is_some_and(|last| self.can_create(*last)) {
            return Err(format!("{} ranges cannot be created from range {first} on", chains.len()));
        }
        for holders in chains {
            well_formed(holders)?;
            holders.iter().try_for_each(|replica| self.can_hold(replica))?;
        }
        // A key group needs the ranges of all pinned databases before its own. No client has asked for those, so they share one event.
        let is_for_group =
            ranges.last().is_some_and(|last| self.is_group_range(*last) || self.groups.of_range(*last).is_some());
        let (mut events, mut fillers) = (Vec::new(), Vec::new());
        for (range, holders) in ranges.into_iter().zip(chains) {
            let chain = self.new_chain(holders.clone());
            self.counts.add(&chain);
            self.chains.push(Arc::new(chain));
            self.choose_first_worker(range);
            if is_for_group && self.groups.of_range(range).is_none() {
                fillers.push(range);
                continue;
            }
            let text = format!("{} was created on {}", self.describe_range(range), self.name_of(holders[0].node));
            events.push(self.event(EventKind::ChainsChanged, Some(holders[0].node), vec![range], text));
        }
        if !fillers.is_empty() {
            let text = "the ranges before that of a key group were created too, and stay empty until they are used";
            events.push(self.event(EventKind::ChainsChanged, None, fillers, text.into()));
        }
        Ok(events)
    }

    /// Builds the first chain of a new range. A forced recovery (`MESH TAKEOVER`) may have forgotten an earlier range with this id,
    /// so the epoch and generation start above the recovery's jump, and outrank any leftover copies of that range.
    fn new_chain(&self, holders: Vec<Replica>) -> Chain {
        let leaps = self.version.0 / TAKE_OVER_JUMP * TAKE_OVER_JUMP;
        Chain {
            epoch: Epoch(leaps + 1),
            generation: Generation(leaps + 1),
            changed: self.version.next(),
            holders,
            former: Vec::new(),
            revived: None,
            begun: Epoch(if leaps == 0 { 0 } else { leaps + 1 }),
            cause: Cause::Created,
        }
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::ownership::{Addresses, Applied, Command, MeshSettings, NodeDescriptor, ReplicaState, Role};
    use keyval_types::{Incarnation, MeshId, NodeId};
    use keyval_wire::codec;

    use super::*;

    fn founded(level: FeatureLevel) -> Dictionary {
        let founder = NodeDescriptor {
            id: NodeId(1),
            incarnation: Incarnation(1),
            name: "one".into(),
            addresses: Addresses::default(),
            zone: String::new(),
            host: String::new(),
            weight: 100,
            role: Role::Drone,
            archives: false,
            shares: false,
        };
        Dictionary::bootstrap_at(level, MeshId(1), MeshSettings { ranges: 16, ..MeshSettings::default() }, founder)
    }

    fn creates(dictionary: &mut Dictionary, first: u16, count: usize, node: u64) -> bool {
        let replica = Replica { node: NodeId(node), incarnation: Incarnation(1), state: ReplicaState::Serving };
        let command = Command::CreateRanges { first: RangeId(first), chains: vec![vec![replica]; count] };
        matches!(dictionary.apply(&command).0, Applied::Changed(_))
    }

    #[test]
    fn pinned_ranges_are_created_once_and_without_gaps() {
        let mut dictionary = founded(FeatureLevel::TRANSACTIONS);
        for (first, count, node) in [(15, 2, 1), (17, 1, 1), (16, 0, 1), (16, 17, 1), (16, 1, 2)] {
            assert!(!creates(&mut dictionary, first, count, node), "{count} from {first} on node {node}");
        }
        assert!(creates(&mut dictionary, 16, 2, 1) && !creates(&mut dictionary, 16, 2, 1));
        assert_eq!(dictionary.pinned().map(|(database, ..)| database.number()).collect::<Vec<_>>(), [1, 2]);
        assert_eq!((dictionary.key_map(Database::ZERO), dictionary.unserved_count()), (KeyMap::Sharded(16), 0));
        assert_eq!(codec::decode::<Dictionary>(&codec::encode(&dictionary)).expect("a valid snapshot"), dictionary);
    }

    #[test]
    fn a_lower_feature_level_allows_no_pinned_database() {
        let mut dictionary = founded(FeatureLevel::DATA_TYPES);
        assert!(!creates(&mut dictionary, 16, 1, 1));
        assert!(dictionary.would_configure("databases.pin_zero", "true").is_err_and(|why| why.contains("level 5")));
    }

    #[test]
    fn a_range_that_is_created_after_a_take_over_outranks_forgotten_copies() {
        let mut dictionary = founded(FeatureLevel::TRANSACTIONS);
        dictionary.jump_for_take_over();
        assert!(creates(&mut dictionary, 16, 1, 1));
        let forgotten = keyval_types::Stamp { epoch: Epoch(7), sequence: keyval_types::Sequence(1) };
        assert!(dictionary.chain(RangeId(16)).predates_reset(forgotten));
    }
}
