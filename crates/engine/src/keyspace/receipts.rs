//! Receipts: records of a range that belong to no key. The head keeps the results of recent blocking pops in them.
//!
//! They are the elements of a collection with a reserved id, so they are replicated, moved and archived like any element. They do
//! not count in digests or in [`Keyspace::bytes`], and only the head deletes them.

use bytes::Bytes;
use keyval_messages::chain::Change;

use super::Keyspace;
use super::collection::CollectionId;

impl Keyspace {
    /// Looks up a receipt (the stored result of a recent blocking pop) by name.
    pub fn receipt(&self, name: &[u8]) -> Option<&[u8]> {
        Some(self.large.get(CollectionId::RECEIPTS)?.get(name)?.value.slice())
    }

    /// The number of receipts, which are the stored results of recent blocking pops.
    #[inline]
    pub fn receipt_count(&self) -> usize {
        self.large.receipts().elements
    }

    /// The total length of the names and values of all receipts (stored results of recent blocking pops).
    pub fn receipt_bytes(&self) -> usize {
        self.large.receipts().data_bytes
    }

    /// Builds the changes that delete each receipt (stored result of a blocking pop) whose value satisfies `is_selected`.
    pub fn delete_receipts(&self, is_selected: impl Fn(&[u8]) -> bool) -> impl Iterator<Item = Change> {
        let receipts = self.large.get(CollectionId::RECEIPTS).into_iter().flat_map(|large| large.after(None));
        let selected = receipts.filter(move |receipt| is_selected(receipt.value.slice()));
        selected.map(|receipt| Change::DeleteElement(Bytes::from(CollectionId::RECEIPTS.element_key(receipt.subkey))))
    }
}
