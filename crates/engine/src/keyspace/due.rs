//! Which keys end, and when: found by the first end of each branch and each page, without a list of all ends.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;

use super::Keyspace;

/// What may hold the next key that ends. Keys come before what holds others of the same instant: where very many end together, few pages are
/// looked at for a few of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holds<'a> {
    Key(&'a [u8]),
    Page(usize, usize),
    Branch(usize),
}

impl Keyspace {
    /// Keys whose time has come, at most `limit`, earliest first: for the head, which has their deletion written.
    pub fn expired(&self, wall_ms: u64, limit: usize) -> Vec<Bytes> {
        let mut expired = Vec::new();
        // A search that opens first what may hold the earliest.
        let branches = self.branches.iter().zip(0..).filter(|(branch, _)| branch.due <= wall_ms);
        let mut open: BinaryHeap<_> = branches.map(|(branch, at)| Reverse((branch.due, Holds::Branch(at)))).collect();
        while let Some(Reverse((_, first))) = open.pop().filter(|_| expired.len() < limit) {
            match first {
                Holds::Branch(at) => {
                    let pages = self.branches[at].due_by(wall_ms);
                    open.extend(pages.map(|(due, page)| Reverse((due, Holds::Page(at, page)))));
                }
                Holds::Page(branch, page) => {
                    let page = &self.branches[branch].pages[page];
                    let ends = (0..page.count()).filter_map(|slot| Some((page.end(slot)?, slot)));
                    let over = ends.filter(|(end, _)| *end <= wall_ms);
                    open.extend(over.map(|(end, slot)| Reverse((end, Holds::Key(page.key(slot))))));
                }
                Holds::Key(key) => expired.push(Bytes::copy_from_slice(key)),
            }
        }
        expired
    }

    /// When the first key ends, in milliseconds since 1970.
    pub fn next_expiry(&self) -> Option<u64> {
        if self.expiring == 0 {
            return None;
        }
        self.branches.iter().map(|branch| branch.due).min()
    }
}
