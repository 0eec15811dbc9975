//! Many keys at once, as a copy is told: each behind all that are there, in their order.
//!
//! Their pages are made as they will stay. Where one key is put after the other, each page grows and is split many times over, and what
//! that takes of the allocator is most of the work.

use bytes::Bytes;

use super::access::Access;
use super::branch::Branch;
use super::page::Page;
use super::{Hint, Keyspace};
use keyval_messages::chain::{DataRef, Value};

impl Keyspace {
    /// Puts these, one after the other. That is quick for as long as each stands behind all others. Long keys and values are kept in the memory that they have.
    pub fn put_all(&mut self, entries: Vec<(Bytes, Value)>) {
        let mut entries: Vec<_> = entries.into_iter().map(|(key, value)| ((self.hash)(&key), key, value)).collect();
        let places = entries.iter().map(|(hash, key, _)| (*hash, &key[..]));
        let mut before = self.last().map(|key| ((self.hash)(key), key));
        let behind = places.take_while(|here| before.replace(*here) < Some(*here)).count();
        let (row, others) = entries.split_at_mut(behind);
        self.append(row);
        for (hash, key, Value { data, expires_ms }) in others {
            self.set(Hint::anywhere(*hash), key, DataRef::of(data), *expires_ms);
        }
    }

    /// Each stands behind all others.
    fn append(&mut self, mut row: &mut [(u64, Bytes, Value)]) {
        self.count += row.len();
        self.data += row.iter().map(|(_, key, value)| key.len() + value.data.len()).sum::<usize>();
        self.expiring += row.iter().filter(|(.., value)| value.expires_ms.is_some()).count();
        while let Some(&(low, ..)) = row.first() {
            let (page, count) = Page::of(row, Access::new(self.clock));
            self.push(low, page);
            row = &mut row[count..];
        }
        self.lists = self.list_bytes();
    }

    /// The key that stands behind all others.
    fn last(&self) -> Option<&[u8]> {
        let page = self.branches.last()?.pages.last()?;
        Some(page.key(page.count() - 1))
    }

    fn push(&mut self, low: u64, page: Page) {
        self.memory += page.memory();
        match self.branches.last_mut() {
            Some(branch) => branch.push(low, page),
            None => self.insert_branch(0, 0, Branch::new(page)),
        }
        self.rearrange_branches(self.branches.len() - 1);
    }
}
