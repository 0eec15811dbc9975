//! Finds the indexes that cover a key, in a time that does not grow with their number.

use std::collections::BTreeMap;

use bytes::Bytes;

/// The prefixes of the indexes of one database.
#[derive(Debug, Default)]
pub(super) struct Prefixes {
    /// The ids of the indexes with each prefix, by the length of the prefix. No entry is empty.
    by_length: BTreeMap<usize, BTreeMap<Bytes, Vec<u64>>>,
}

impl Prefixes {
    pub fn is_empty(&self) -> bool {
        self.by_length.is_empty()
    }

    pub fn add(&mut self, id: u64, prefixes: &[Bytes]) {
        for prefix in prefixes {
            let ids = self.by_length.entry(prefix.len()).or_default().entry(prefix.clone()).or_default();
            if ids.last() != Some(&id) {
                ids.push(id);
            }
        }
    }

    pub fn remove(&mut self, id: u64, prefixes: &[Bytes]) {
        for prefix in prefixes {
            let Some(same_length) = self.by_length.get_mut(&prefix.len()) else { continue };
            let Some(ids) = same_length.get_mut(prefix) else { continue };
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                same_length.remove(prefix);
            }
            if same_length.is_empty() {
                self.by_length.remove(&prefix.len());
            }
        }
    }

    /// An index comes once for each of its prefixes that the key has.
    pub fn covering(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let lengths = self.by_length.iter().take_while(|(length, _)| **length <= key.len());
        lengths.filter_map(|(length, prefixes)| prefixes.get(&key[..*length])).flatten().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_indexes_of_all_its_prefixes_until_they_are_removed() {
        let indexes: [&[Bytes]; 3] =
            [&["".into()], &["a:".into(), "b:".into(), "a:".into()], &["a:1".into(), "b:".into()]];
        let mut prefixes = Prefixes::default();
        (0..).zip(indexes).for_each(|(id, own)| prefixes.add(id, own));
        let covering = |prefixes: &Prefixes, key: &str| prefixes.covering(key.as_bytes()).collect::<Vec<_>>();
        assert_eq!(
            ["a", "a:", "a:12", "b:1"].map(|key| covering(&prefixes, key)),
            [&[0][..], &[0, 1], &[0, 1, 2], &[0, 1, 2]]
        );
        prefixes.remove(1, indexes[1]);
        assert_eq!(covering(&prefixes, "b:1"), [0, 2]);
        prefixes.remove(0, indexes[0]);
        prefixes.remove(2, indexes[2]);
        assert!(prefixes.is_empty());
    }
}
