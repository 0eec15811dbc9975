//! The ledger: the records of cross-range transactions in a range.
//!
//! Like receipts, they are the elements of collections with reserved ids, so they are replicated, moved and archived with the keys.
//! They belong to no key: digests, scans and eviction do not see them, and a flush keeps them.

use super::Keyspace;
use super::collection::CollectionId;

/// A table of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ledger {
    /// The prepared attempts, by their id.
    Intents,
    /// The keys that intents hold. The values are empty.
    Locks,
    /// The committed attempts whose intents may not all be applied, by their id.
    Decisions,
}

impl Ledger {
    pub(crate) const ALL: [Self; 3] = [Self::Intents, Self::Locks, Self::Decisions];

    pub(crate) const fn id(self) -> CollectionId {
        CollectionId::reserved(self as u8 + 1)
    }
}

impl Keyspace {
    /// The value of a record.
    pub fn ledger_get(&self, table: Ledger, name: &[u8]) -> Option<&[u8]> {
        Some(self.large.get(table.id())?.get(name)?.value.slice())
    }

    /// The names and values of a table.
    pub fn ledger(&self, table: Ledger) -> impl Iterator<Item = (&[u8], &[u8])> {
        let records = self.large.get(table.id()).into_iter().flat_map(|large| large.after(None));
        records.map(|record| (record.subkey, record.value.slice()))
    }

    /// Whether a table has any record.
    pub fn has_ledger(&self, table: Ledger) -> bool {
        self.large.get(table.id()).is_some()
    }

    /// The number of records in all tables.
    #[inline]
    pub fn ledger_count(&self) -> usize {
        self.large.ledger().elements
    }
}
