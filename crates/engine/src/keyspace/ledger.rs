//! The ledger: the records of cross-range transactions in a range.
//!
//! They are stored as the elements of collections with reserved ids, so they are replicated, moved and archived with the keys.
//! They belong to no key: digests, scans and eviction do not see them, and a flush keeps them.

use keyval_messages::chain::ChangeRef;

use super::Keyspace;
use super::collection::CollectionId;

/// One of the tables in which a range stores the state of cross-range transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ledger {
    /// The locks and changes of transactions that are prepared but not yet applied or aborted, by attempt id.
    Intents,
    /// The collections that intents have staged, and the keys that intents of earlier releases
    /// lock. The values are empty.
    Locks,
    /// The commit records of transactions that some ranges may not have applied yet, by attempt id.
    Decisions,
    /// The attempts that must not prepare here any more, because the range has reported them as aborted. The values are empty.
    /// Needs feature level 10.
    Fences,
}

impl Ledger {
    pub(crate) const ALL: [Self; 4] = [Self::Intents, Self::Locks, Self::Decisions, Self::Fences];

    pub(crate) const fn id(self) -> CollectionId {
        CollectionId::reserved(self as u8 + 1)
    }

    /// The table and the name of the record that a change sets or deletes. None for a change to anything else.
    pub fn changed_by(change: ChangeRef<'_>) -> Option<(Self, &[u8])> {
        let (id, name) = CollectionId::split(change.key().filter(|_| change.is_element())?)?;
        Self::ALL.into_iter().find(|table| table.id() == id).map(|table| (table, name))
    }
}

impl Keyspace {
    /// Looks up a record by name in one of the tables of cross-range transactions.
    pub fn ledger_get(&self, table: Ledger, name: &[u8]) -> Option<&[u8]> {
        Some(self.large.get(table.id())?.get(name)?.value.slice())
    }

    /// Iterates over the names and values in one of the tables of cross-range transactions.
    pub fn ledger(&self, table: Ledger) -> impl Iterator<Item = (&[u8], &[u8])> {
        let records = self.large.get(table.id()).into_iter().flat_map(|large| large.after(None));
        records.map(|record| (record.subkey, record.value.slice()))
    }

    /// Whether this table of cross-range transactions has any record.
    pub fn has_ledger(&self, table: Ledger) -> bool {
        self.large.get(table.id()).is_some()
    }

    /// The number of records in all tables of cross-range transactions.
    #[inline]
    pub fn ledger_count(&self) -> usize {
        self.large.ledger().elements
    }
}
