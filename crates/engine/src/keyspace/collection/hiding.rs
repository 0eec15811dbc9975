//! Removes a run of a large collection's elements with one record, a *tombstone*.
//!
//! The elements stay stored, but no reader sees them. The head's sweep deletes them in paced
//! writes, and then the tombstone. The sweep changes nothing that a client can see, so it leaves
//! the key's record alone, and needs no lock on the key.
//!
//! - A tombstone names positions, not elements. So a write to a hidden position first cuts the
//!   tombstone in two.
//! - A tombstone's record is put and deleted, and never overwritten.
//! - Tombstones do not overlap.
//! - A copy of a value has the visible elements and no tombstone. A copy of a keyspace has all
//!   records.

use std::collections::BTreeMap;
use std::ops::Range;

use keyval_messages::chain::{Change, Value};

use super::large::Large;
use super::tree::Tombstone;
use super::{CollectionId, Element, KeyedElement, Order};

/// Builds the changes that hide the elements with these ranks, which must exist.
pub(in crate::keyspace) fn hide(id: CollectionId, large: &Large, ranks: Range<usize>) -> Vec<Change> {
    let subkey = tombstone_over(large, large.range(ranks).keyed());
    let Tombstone { first, last } = Tombstone::decode(&subkey).expect("it was just encoded");
    let tombstones = large.tombstones();
    let inside = &tombstones.subkeys()[tombstones.count_up_to(first)..tombstones.count_up_to(last)];
    let deletions = inside.iter().rev().map(|inner| deletion(id.tombstones(), inner));
    deletions.chain([put_tombstone(id, &subkey)]).collect()
}

/// Builds the changes that take an element's position out of the tombstone over it, if there is
/// one. Fewer than `min_hidden` elements on one side are deleted, which bounds the number of
/// tombstones.
pub(in crate::keyspace) fn uncover(
    id: CollectionId,
    large: &Large,
    element: Element<'_>,
    min_hidden: usize,
) -> Vec<Change> {
    let position = large.position_of(element);
    let Some(index) = large.tombstones().covering(position) else { return Vec::new() };
    let hidden = large.hidden_ranks(index);
    let replaced = large.stored_ranks(Tombstone { first: position, last: position });
    let mut changes = vec![deletion(id.tombstones(), &large.tombstones().subkeys()[index])];
    // The replaced element is deleted, by which a mirror tells it from one that was inserted.
    for ranks in [hidden.start..replaced.start, replaced.clone(), replaced.end..hidden.end] {
        let elements = large.stored_range(ranks.clone()).keyed();
        if ranks.len() >= min_hidden.max(2) {
            changes.push(put_tombstone(id, &tombstone_over(large, elements)));
        } else {
            changes.extend(elements.map(|element| deletion(id, &element.subkey)));
        }
    }
    changes
}

/// The subkey of the tombstone from the first to the last of some elements.
fn tombstone_over<'a>(large: &Large, mut elements: impl DoubleEndedIterator<Item = KeyedElement<'a>>) -> Vec<u8> {
    let first = elements.next().expect("a run has an element");
    let last = elements.next_back().unwrap_or(first);
    Tombstone { first: large.position_of(first.element()), last: large.position_of(last.element()) }.encode()
}

fn put_tombstone(id: CollectionId, subkey: &[u8]) -> Change {
    Change::PutElement(id.tombstones().element_key(subkey).into(), Value { data: Vec::new().into(), expires_ms: None })
}

pub(super) fn deletion(id: CollectionId, subkey: &[u8]) -> Change {
    Change::DeleteElement(id.element_key(subkey).into())
}

/// What some writes have changed in the tombstones of a collection.
pub(in crate::keyspace) struct HiddenSince<'a> {
    large: &'a Large,
    /// The tombstones before the writes, in order.
    earlier: Vec<Tombstone<'a>>,
    /// The stored ranks of the elements that are hidden, and that no earlier tombstone covers.
    newly_hidden: Vec<Range<usize>>,
}

impl<'a> HiddenSince<'a> {
    /// `changed` has the subkey of each tombstone that the writes have put or deleted, and whether
    /// its first change deleted it.
    pub fn new(large: &'a Large, changed: &BTreeMap<&'a [u8], bool>) -> Self {
        let subkeys = large.tombstones().subkeys().iter().map(|subkey| &subkey[..]);
        let unchanged = subkeys.clone().filter(|subkey| !changed.contains_key(subkey));
        let deleted = changed.iter().filter(|(_, was_deleted)| **was_deleted).map(|(subkey, _)| *subkey);
        let mut earlier: Vec<_> = unchanged.chain(deleted).filter_map(Tombstone::decode).collect();
        earlier.sort_unstable();

        let mut newly_hidden = Vec::new();
        for (index, _) in subkeys.enumerate().filter(|(_, subkey)| changed.get(subkey) == Some(&false)) {
            let added = large.tombstones().get(index);
            let mut rest = large.hidden_ranks(index);
            let overlapping = &earlier[earlier.partition_point(|old| old.last < added.first)..];
            for old in overlapping.iter().take_while(|old| old.first <= added.last) {
                let covered = large.stored_ranks(*old);
                newly_hidden.push(rest.start..covered.start.min(rest.end));
                rest.start = rest.start.max(covered.end);
            }
            newly_hidden.push(rest);
        }
        Self { large, earlier, newly_hidden }
    }

    /// Whether an element with this subkey would have been hidden before the writes. False in a
    /// sorted set, where that depends on the score.
    pub fn was_hidden(&self, subkey: &[u8]) -> bool {
        let position = self.large.storage_position(subkey);
        let candidates = &self.earlier[..self.earlier.partition_point(|old| old.first <= position)];
        self.large.order() != Order::Score && candidates.last().is_some_and(|old| position <= old.last)
    }

    /// The number of [`Self::newly_hidden`] elements.
    pub fn newly_hidden_len(&self) -> usize {
        self.newly_hidden.iter().map(Range::len).sum()
    }

    /// The elements that the writes have hidden, as far as the sweep has not deleted them.
    pub fn newly_hidden(&self) -> impl Iterator<Item = KeyedElement<'a>> {
        self.newly_hidden.iter().flat_map(|ranks| self.large.stored_range(ranks.clone()).keyed())
    }
}
