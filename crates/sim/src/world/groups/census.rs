//! A look into all ranges of database 0 at one instant.

use std::collections::BTreeMap;

use keyval_engine::commands::groups::Locator;
use keyval_engine::keyspace::{Collection, Entry, Keyspace, Ledger};
use keyval_types::{Database, RangeId};

use crate::world::World;

/// An expiry that no simulated clock reaches, in Unix milliseconds.
pub(super) const FAR_FUTURE_MS: u64 = 100_000_000_000_000;

/// The data of each range's head, at an instant when no transaction is half applied.
pub(super) struct Census<'a> {
    locator: Locator<'a>,
    /// Also the ranges that no group has now.
    pub heads: Vec<(RangeId, &'a Keyspace)>,
    /// Whether all nodes know the newest table.
    is_agreed: bool,
}

impl<'a> Census<'a> {
    /// None if a head cannot answer, or a serving replica is missing or has an intent.
    pub fn take(world: &'a World) -> Option<Self> {
        let dictionary = world.newest_dictionary()?;
        let mut heads = Vec::new();
        for (range, chain) in dictionary.ranges().filter(|(range, _)| dictionary.database_of(*range) == Database::ZERO)
        {
            let head = chain.head()?.node;
            let before = heads.len();
            for replica in chain.serving() {
                let host = world.find_host(replica.node)?;
                let node = world.places[host.0].node.as_ref().filter(|node| node.me().1 == replica.incarnation)?;
                let store = node.store_of(range);
                store.chain(range).filter(|known| known.epoch == chain.epoch)?;
                let settled = |range| store.keyspace(range).filter(|keyspace| !keyspace.has_ledger(Ledger::Intents));
                // The shard's first range may store the intents of this one, and belong to another database.
                let keyspace = settled(dictionary.shard_of(range).first_range()).and(settled(range))?;
                if replica.node == head && store.may_reply(range, world.clock(host)) {
                    heads.push((range, keyspace));
                }
            }
            if heads.len() == before {
                return None;
            }
        }
        let mut known = world.places.iter().filter_map(|place| place.node.as_ref()?.known());
        let is_agreed = known.all(|it| it.dictionary.groups().version() == dictionary.groups().version());
        Some(Self { locator: dictionary.locator(Database::ZERO), heads, is_agreed })
    }

    /// A look into a backup's copies of the ranges, in which any key may be moving.
    pub fn of_copies(locator: Locator<'a>, heads: Vec<(RangeId, &'a Keyspace)>) -> Self {
        Self { locator, heads, is_agreed: false }
    }

    /// Whether each key has one place, on which all nodes agree.
    pub fn is_settled(&self) -> bool {
        self.is_agreed && !self.locator.is_moving()
    }

    /// Describes a key that is in two ranges, or once the rules have settled in another range than the table gives it.
    pub fn find_misplaced(&self) -> Option<String> {
        let mut seen = BTreeMap::new();
        self.lasting_keys().find_map(|(range, key)| {
            let (name, home) = (key.escape_ascii(), self.locator.range_of(key));
            match seen.insert(key, range) {
                Some(other) => Some(format!("{name} is in the ranges {other} and {range}")),
                None if self.is_settled() && home != range => {
                    Some(format!("{name} is in range {range}, not in {home}"))
                }
                None => None,
            }
        })
    }

    /// The number of keys, and of those that cannot expire during the run.
    pub fn count(&self) -> (usize, usize) {
        (self.heads.iter().map(|(_, keyspace)| keyspace.len()).sum(), self.lasting_keys().count())
    }

    /// The keys that cannot expire during the run, each with its range. An expired key need not move.
    fn lasting_keys(&self) -> impl Iterator<Item = (RangeId, &'a [u8])> {
        self.heads.iter().copied().flat_map(|(range, keyspace)| {
            keyspace.keys().filter(move |entry| !may_expire(keyspace, *entry)).map(move |entry| (range, entry.key()))
        })
    }
}

/// A hash also expires with its last field.
fn may_expire(keyspace: &Keyspace, entry: Entry<'_>) -> bool {
    let is_near = |at: u64| at < FAR_FUTURE_MS;
    let mut elements = keyspace.collection(entry).into_iter().flat_map(Collection::iter);
    entry.is_expired(FAR_FUTURE_MS - 1)
        || keyspace.next_field_expiry().is_some() && elements.any(|element| element.expires_ms.is_some_and(is_near))
}
