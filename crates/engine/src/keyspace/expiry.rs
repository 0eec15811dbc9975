//! Finds expired keys through the earliest expiry of each branch and page, so that no index of all expiries is needed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use super::Keyspace;

/// An item in the search for the next key to expire. At equal times keys sort before pages and branches, so that few pages
/// are opened when many keys expire together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Candidate<'a> {
    Key(&'a [u8]),
    Page(usize, usize),
    Branch(usize),
}

impl Keyspace {
    /// Up to `limit` expired keys, earliest first. The head replicates their deletion.
    pub fn expired(&self, wall_ms: u64, limit: usize) -> Vec<Bytes> {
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
                    let expiries = (0..page.count()).filter_map(|slot| Some((page.expires_ms(slot)?, slot)));
                    let expired_slots = expiries.filter(|(expiry, _)| *expiry <= wall_ms);
                    open.extend(expired_slots.map(|(expiry, slot)| Reverse((expiry, Candidate::Key(page.key(slot))))));
                }
                Candidate::Key(key) => expired.push(Bytes::copy_from_slice(key)),
            }
        }
        expired
    }

    /// When the first key expires, in Unix milliseconds.
    pub fn next_expiry(&self) -> Option<u64> {
        if self.expiring == 0 {
            return None;
        }
        self.branches.iter().map(|branch| branch.next_expiry).min()
    }
}
