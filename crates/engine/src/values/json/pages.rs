//! Changes arrays. A large one is a B-tree of pages, so a change at any index writes one page of each level.
//!
//! A page is split when it overflows, and deleted when it is empty. Pages are not merged.

use std::ops::Range;

use super::Draft;
use super::document::subkey;
use super::node::{JsonNode, Link, Nodes, encode, tag};

/// The replacement of some items by others.
struct Splice<'s> {
    removed: Range<usize>,
    /// The new items, whose large parts are in records already.
    inserted: &'s [u8],
    /// Whether the records behind the removed items are deleted.
    releases: bool,
    /// Whether the items go to the end of the array, so that a page is better left full than split in half.
    appends: bool,
}

impl Draft<'_> {
    /// Replaces the items with the indexes `removed`, which must exist, by values that have no links.
    pub fn splice(&mut self, array: JsonNode<'_>, removed: Range<usize>, values: &[JsonNode<'_>]) -> Vec<u8> {
        let mut inserted = Vec::new();
        for value in values {
            inserted.extend_from_slice(&self.place(*value));
        }
        let appends = array.link().is_some_and(|link| removed.start == link.len);
        self.splice_array(array, &Splice { removed, inserted: &inserted, releases: true, appends })
    }

    /// Keeps the records behind the former item, which the new one may link to.
    pub(super) fn set_item(&mut self, array: JsonNode<'_>, index: usize, item: &[u8]) -> Vec<u8> {
        self.splice_array(array, &Splice { removed: index..index + 1, inserted: item, releases: false, appends: false })
    }

    /// Writes items to new pages, and returns the link to them.
    pub(super) fn paged_array(&mut self, items: &[u8]) -> Vec<u8> {
        let links = self.write_pages(tag::ARRAY, items, None, true);
        self.root_of(links)
    }

    fn splice_array(&mut self, array: JsonNode<'_>, splice: &Splice<'_>) -> Vec<u8> {
        match array.link() {
            Some(link) => {
                let links = self.splice_page(link, splice);
                self.root_of(links)
            }
            None => {
                let items = self.splice_leaf(array, splice);
                self.fit(encode(tag::ARRAY, &[&items]))
            }
        }
    }

    /// Returns the links to the pages that take this one's place.
    fn splice_page(&mut self, link: Link, splice: &Splice<'_>) -> Vec<u8> {
        let copy = self.document.page(link.id).bytes.to_vec();
        let page = JsonNode::of(&copy);
        let body = match page.tag {
            tag::BRANCH => self.splice_branch(page, link.len, splice),
            _ => self.splice_leaf(page, splice),
        };
        match body == page.body {
            true => link.to_node(tag::PAGE),
            false => self.write_pages(page.tag, &body, Some(link.id), splice.appends),
        }
    }

    fn splice_leaf(&mut self, leaf: JsonNode<'_>, splice: &Splice<'_>) -> Vec<u8> {
        let mut rest = leaf.children();
        rest.by_ref().take(splice.removed.start).for_each(drop);
        let before = &leaf.body[..leaf.body.len() - rest.0.len()];
        for removed in rest.by_ref().take(splice.removed.len()) {
            if splice.releases {
                self.release(removed);
            }
        }
        [before, splice.inserted, rest.0].concat()
    }

    /// `len` is the number of items below the branch.
    fn splice_branch(&mut self, branch: JsonNode<'_>, len: usize, splice: &Splice<'_>) -> Vec<u8> {
        let (mut links, mut start, mut pending) = (Vec::with_capacity(branch.body.len()), 0_usize, splice.inserted);
        for entry in branch.children() {
            let link = entry.link().unwrap_or_default();
            let end = start + link.len;
            let removed = splice.removed.start.clamp(start, end) - start..splice.removed.end.clamp(start, end) - start;
            let inserted = if splice.removed.start < end || end == len { std::mem::take(&mut pending) } else { &[] };
            if removed.is_empty() && inserted.is_empty() {
                links.extend_from_slice(entry.bytes);
            } else if removed.len() == link.len && inserted.is_empty() && splice.releases {
                self.release(entry);
            } else {
                let below = Splice { removed, inserted, releases: splice.releases, appends: splice.appends };
                links.extend(self.splice_page(link, &below));
            }
            start = end;
        }
        links
    }

    /// Cuts items or links into pages, and returns the links to those. The first page replaces that with the id `old`.
    fn write_pages(&mut self, kind: u8, mut entries: &[u8], mut old: Option<u64>, fills: bool) -> Vec<u8> {
        let pages = entries.len().div_ceil(self.page_bytes).max(1);
        let (enough, mut links) = (if fills { usize::MAX } else { entries.len() / pages }, Vec::new());
        loop {
            let (mut bytes, mut len) = (0, 0);
            for entry in Nodes(entries) {
                if bytes > 0 && (bytes >= enough || bytes + entry.bytes.len() > self.page_bytes) {
                    break;
                }
                bytes += entry.bytes.len();
                len += if kind == tag::BRANCH { entry.link().map_or(0, |link| link.len) } else { 1 };
            }
            if bytes == 0 {
                break;
            }
            let id = old.take().unwrap_or_else(|| self.new_id());
            self.write(subkey(id, &[]), Some(encode(kind, &[&entries[..bytes]])));
            links.extend(Link { id, len }.to_node(tag::PAGE));
            entries = &entries[bytes..];
        }
        if let Some(id) = old {
            self.write(subkey(id, &[]), None);
        }
        links
    }

    /// The array that consists of these pages. Adds branches above them, or removes those with a single link.
    fn root_of(&mut self, mut links: Vec<u8>) -> Vec<u8> {
        while Nodes(&links).nth(1).is_some() {
            links = self.write_pages(tag::BRANCH, &links, None, true);
        }
        while let Some(link) = JsonNode::of(&links).link() {
            let page = self.document.page(link.id);
            if page.tag != tag::BRANCH || page.children().nth(1).is_some() {
                return links;
            }
            links = page.body.to_vec();
            self.write(subkey(link.id, &[]), None);
        }
        JsonNode::EMPTY_ARRAY.bytes.to_vec()
    }
}
