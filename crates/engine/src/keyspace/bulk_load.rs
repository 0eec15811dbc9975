//! Bulk loading of keys that arrive in keyspace order, as they do when a range is copied.
//!
//! Pages are built at their final size. Inserting keys one by one would grow and split each page many times, and those
//! allocations would be most of the work.

use bytes::Bytes;

use super::access::Access;
use super::branch::Branch;
use super::page::Page;
use super::{Hint, Keyspace};
use keyval_messages::chain::{DataRef, Value};

impl Keyspace {
    /// Stores the entries one after another. Fastest if each sorts after all existing keys. Long keys and values are kept without
    /// copying.
    pub fn put_all(&mut self, entries: Vec<(Bytes, Value)>) {
        let mut entries: Vec<_> = entries.into_iter().map(|(key, value)| ((self.hash)(&key), key, value)).collect();
        let positions = entries.iter().map(|(hash, key, _)| (*hash, &key[..]));
        let mut before = self.last_key().map(|key| ((self.hash)(key), key));
        let sorted_count = positions.take_while(|here| before.replace(*here) < Some(*here)).count();
        let (sorted, others) = entries.split_at_mut(sorted_count);
        self.append(sorted);
        for (hash, key, Value { data, expires_ms }) in others {
            self.set(Hint::from_hash(*hash), key, DataRef::of(data), *expires_ms);
        }
    }

    /// Appends sorted entries that all follow the last existing key.
    fn append(&mut self, mut sorted: &mut [(u64, Bytes, Value)]) {
        self.count += sorted.len();
        self.data += sorted.iter().map(|(_, key, value)| key.len() + value.data.len()).sum::<usize>();
        self.expiring += sorted.iter().filter(|(.., value)| value.expires_ms.is_some()).count();
        while let Some(&(low, ..)) = sorted.first() {
            let (page, count) = Page::from_entries(sorted, Access::new(self.clock));
            self.push(low, page);
            sorted = &mut sorted[count..];
        }
        self.list_memory = self.list_bytes();
    }

    fn last_key(&self) -> Option<&[u8]> {
        let page = self.branches.last()?.pages.last()?;
        Some(page.key(page.count() - 1))
    }

    fn push(&mut self, low: u64, page: Page) {
        self.memory += page.memory();
        match self.branches.last_mut() {
            Some(branch) => branch.push(low, page),
            None => self.insert_branch(0, 0, Branch::new(page)),
        }
        self.rebalance_branches(self.branches.len() - 1);
    }
}
