//! Finds expired keys through the earliest expiry of each branch and page, so that no index of all expiries is needed.
//! The fields of packed hashes are found in the same way: an entry is *due* when its key or one of its packed fields expires.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use super::Keyspace;

/// When an entry's key expires, and when its first packed field does.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Expiries {
    pub key: Option<u64>,
    pub field: Option<u64>,
}

impl Expiries {
    #[inline]
    pub fn due_ms(self) -> Option<u64> {
        earliest(self.key, self.field)
    }
}

/// The earlier of two optional times.
#[inline]
pub fn earliest(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

/// An item in the search for the next key to expire. At equal times keys sort before pages and branches, so that few pages
/// are opened when many keys expire together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Candidate<'a> {
    Key(&'a [u8]),
    Page(usize, usize),
    Branch(usize),
}

impl Keyspace {
    /// The expired keys among the first `limit` that are due, earliest first. The head replicates their deletion.
    pub fn expired(&self, wall_ms: u64, limit: usize) -> Vec<Bytes> {
        let mut keys = self.due(wall_ms, limit);
        if self.expiring_hashes > 0 {
            keys.retain(|key| self.get(key, wall_ms).is_none());
        }
        keys.into_iter().map(Bytes::copy_from_slice).collect()
    }

    /// Up to `limit` keys that are due, earliest first.
    pub(super) fn due(&self, wall_ms: u64, limit: usize) -> Vec<&[u8]> {
        let mut expired = Vec::new();
        // A best-first search down the tree: always expand the branch or page with the earliest expiry, so keys come out in
        // expiry order.
        let branches = self.branches.iter().zip(0..).filter(|(branch, _)| branch.next_expiry <= wall_ms);
        let mut open: BinaryHeap<_> =
            branches.map(|(branch, at)| Reverse((branch.next_expiry, Candidate::Branch(at)))).collect();
        while let Some(Reverse((_, first))) = open.pop().filter(|_| expired.len() < limit) {
            match first {
                Candidate::Branch(at) => {
                    let pages = self.branches[at].pages_expiring_by(wall_ms);
                    open.extend(pages.map(|(expiry, page)| Reverse((expiry, Candidate::Page(at, page)))));
                }
                Candidate::Page(branch, page) => {
                    let page = &self.branches[branch].pages[page];
                    let expiries = (0..page.count()).filter_map(|slot| Some((page.due_ms(slot)?, slot)));
                    let expired_slots = expiries.filter(|(expiry, _)| *expiry <= wall_ms);
                    open.extend(expired_slots.map(|(expiry, slot)| Reverse((expiry, Candidate::Key(page.key(slot))))));
                }
                Candidate::Key(key) => expired.push(key),
            }
        }
        expired
    }

    /// Whether any key or hash field has an expiry.
    #[inline]
    pub fn has_expiries(&self) -> bool {
        self.expiring + self.expiring_hashes > 0 || self.large.next_expiry().is_some()
    }

    /// No key expires before this time, in Unix milliseconds. It is exact unless a packed field expires first.
    pub fn next_expiry(&self) -> Option<u64> {
        if self.expiring == 0 { None } else { self.next_due() }
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        self.branches.iter().map(|branch| branch.next_expiry).min()
    }
}
