//! Builds a new hash, set or sorted set from all its elements at once, as after `ZUNIONSTORE`.
//! Sorting them and filling each leaf once is several times faster than inserting them one by one.

use keyval_messages::chain::ChangeRef;

use super::large::Large;
use super::{CollectionId, Element, Order};
use crate::keyspace::Keyspace;

/// Further elements are inserted, which bounds the memory for sorting.
const MAX_ELEMENTS: usize = 1 << 17;

impl Keyspace {
    /// [`Keyspace::build_collection`] applies no fewer changes.
    pub const MIN_BUILT_ELEMENTS: usize = 64;

    /// Applies the first of these changes, if they put many elements of a new collection. Returns how
    /// many it has applied.
    #[inline(never)]
    pub fn build_collection<'a>(&mut self, changes: impl Iterator<Item = ChangeRef<'a>>) -> usize {
        let expected = changes.size_hint().0.min(MAX_ELEMENTS);
        let mut puts = changes.take(MAX_ELEMENTS).map_while(lasting_element).peekable();
        let Some(&(id, _)) = puts.peek() else { return 0 };
        let is_new = !id.is_reserved() && !id.is_tombstones() && self.large.get(id).is_none();
        if !is_new || !matches!(id.kind().descriptor().order, Order::Hash | Order::Score) {
            return 0;
        }
        let mut elements = Vec::with_capacity(expected);
        elements.extend(puts.take_while(|(other, _)| *other == id).map(|(_, element)| element));
        if elements.len() < Self::MIN_BUILT_ELEMENTS {
            return 0;
        }
        let Some(large) = Large::from_distinct(id.kind(), &elements) else { return 0 };
        self.large.insert(id, large);
        elements.len()
    }
}

/// The element that a change puts, unless it has an expiry.
#[inline]
fn lasting_element(change: ChangeRef<'_>) -> Option<(CollectionId, Element<'_>)> {
    let ChangeRef::PutElement(key, value, None) = change else { return None };
    let (id, subkey) = CollectionId::split(key)?;
    Some((id, Element { subkey, value, expires_ms: None }))
}

#[cfg(test)]
mod tests {
    use keyval_messages::chain::{Change, DataRef};

    use super::*;
    use crate::keyspace::Kind;

    /// The subkeys are empty, short, long or external. The scores have from one to many ties.
    fn put(id: CollectionId, number: u64, shift: u64) -> Change {
        let width = [1, 20, 20, 900, 20, 1_000, 20][number as usize % 7];
        let subkey = if number == 0 { String::new() } else { format!("{number:0width$}") };
        let score = (number.isqrt() + shift).to_be_bytes();
        ChangeRef::PutElement(&id.element_key(subkey.as_bytes()), DataRef::Among(&score), None).to_change()
    }

    fn assert_same(built: &Keyspace, inserted: &Keyspace, id: CollectionId) {
        assert_eq!(built.data_bytes(), inserted.data_bytes());
        let [built, inserted] = [built, inserted].map(|keyspace| keyspace.large.get(id).unwrap());
        assert_eq!(built.digest(), inserted.digest());
        assert!(built.range(0..usize::MAX).eq(inserted.range(0..usize::MAX)));
        assert!(built.after(None).eq(inserted.after(None)));
        assert!(inserted.after(None).all(|element| built.get(element.subkey) == Some(element)));
    }

    #[test]
    fn a_built_collection_equals_an_inserted_one_also_after_edits() {
        for (kind, count) in [(Kind::Hash, 64), (Kind::Set, 5_000), (Kind::SortedSet, 73), (Kind::SortedSet, 5_000)] {
            let mut built = Keyspace::new();
            let mut inserted = Keyspace::new();
            let id = built.unused_id(kind);
            let puts: Vec<Change> = (0..count).rev().map(|number| put(id, number, 0)).collect();
            assert_eq!(built.build_collection(puts.iter().map(ChangeRef::from)), puts.len());
            puts.iter().for_each(|change| inserted.apply(change));
            assert_same(&built, &inserted, id);

            for keyspace in [&mut built, &mut inserted] {
                (0..2 * count).step_by(3).for_each(|number| keyspace.apply(&put(id, number, 1)));
                for change in &puts[..puts.len() * 3 / 4] {
                    keyspace.apply(ChangeRef::DeleteElement(ChangeRef::from(change).key().unwrap()));
                }
            }
            assert_same(&built, &inserted, id);
        }
    }

    #[test]
    fn a_repeated_subkey_or_an_existing_collection_is_left_to_inserts() {
        let mut keyspace = Keyspace::new();
        let id = keyspace.unused_id(Kind::SortedSet);
        let puts: Vec<Change> = (0..=100).map(|number| put(id, number % 100, number)).collect();
        assert_eq!(keyspace.build_collection(puts.iter().map(ChangeRef::from)), 0);
        keyspace.apply(&puts[0]);
        assert_eq!(keyspace.build_collection(puts[1..].iter().map(ChangeRef::from)), 0);
        assert_eq!(keyspace.element_count(), 1);
    }
}
