//! Reads the values of a document, following links.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::node::{JsonNode, Nodes, Number, Type, tag};
use crate::keyspace::Collection;

/// The length of an id in a subkey, and of the number that orders the members of a large object.
pub(super) const ID_BYTES: usize = 8;

/// No array has this many levels of pages. The limit ends a cycle of damaged links.
const MAX_HEIGHT: usize = 64;

/// New values by subkey. None stands for a deletion.
pub(super) type Records = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The way from an array or object to one of its values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathStep {
    Name(Vec<u8>),
    Index(usize),
}

/// A document, with the changes of its [`Draft`](super::Draft) if it has one.
#[derive(Debug)]
pub struct Document<'a> {
    pub(super) root: Cow<'a, [u8]>,
    pub(super) stored: Option<Collection<'a>>,
    pub(super) changes: Records,
}

pub(super) fn subkey(id: u64, suffix: &[u8]) -> Vec<u8> {
    [&id.to_be_bytes()[..], suffix].concat()
}

impl<'a> Document<'a> {
    #[inline]
    pub fn new(stored: Collection<'a>) -> Self {
        Self { stored: Some(stored), ..Self::inline(JsonNode::of(stored.meta())) }
    }

    /// The document of a value without links.
    #[inline]
    pub(super) fn inline(root: JsonNode<'a>) -> Self {
        Self { root: Cow::Borrowed(root.bytes), stored: None, changes: Records::new() }
    }

    #[inline]
    pub fn root(&self) -> JsonNode<'_> {
        JsonNode::of(&self.root)
    }

    /// The size of the root and of the stored records.
    pub(super) fn stored_bytes(&self) -> usize {
        self.root.len() + self.stored.map_or(0, Collection::data_bytes)
    }

    /// The size of a value and of the records behind its links.
    pub fn bytes_of(&self, node: JsonNode<'_>) -> usize {
        let mut bytes = node.bytes.len();
        self.visit_records(node, &mut |subkey, value| bytes += subkey.len() + value.len());
        bytes
    }

    /// The number of bytes in a string, items in an array or members in an object. Zero for another value.
    pub fn length(&self, node: JsonNode<'_>) -> usize {
        match node.tag {
            tag::STRING => node.body.len(),
            tag::ARRAY => node.children().count(),
            tag::OBJECT => node.children().count() / 2,
            _ => node.link().map_or(0, |link| link.len),
        }
    }

    /// The bytes of a string.
    #[inline]
    pub fn text<'d>(&'d self, string: JsonNode<'d>) -> Cow<'d, [u8]> {
        match string.link() {
            None => Cow::Borrowed(string.body),
            Some(link) if keyval_meter::reserve(2 * link.len).is_err() => Cow::Borrowed(&[]),
            Some(link) => {
                let blocks: Vec<&[u8]> = self.records_of(link.id).into_iter().map(|(_, block)| block).collect();
                Cow::Owned(blocks.concat())
            }
        }
    }

    /// None if the value is not an object, or lacks the member.
    #[inline]
    pub fn member<'d>(&'d self, object: JsonNode<'d>, name: &[u8]) -> Option<JsonNode<'d>> {
        match object.tag {
            tag::OBJECT => object.children().find_member(name).map(|(_, value)| value),
            tag::LARGE_OBJECT => self.record(&subkey(object.link()?.id, name))?.get(ID_BYTES..).map(JsonNode::of),
            _ => None,
        }
    }

    /// The members in the order of their insertion. Another value than an object has none.
    pub fn members<'d>(&'d self, object: JsonNode<'d>) -> Members<'d> {
        let mut large = Vec::new();
        if let Some(link) = object.link().filter(|_| object.tag == tag::LARGE_OBJECT) {
            large = self.records_of(link.id);
            large.sort_unstable_by_key(|(_, record)| record.first_chunk().copied().map(u64::from_le_bytes));
        }
        let inline = if object.tag == tag::OBJECT { object.children() } else { Nodes::default() };
        Members { inline, large: large.into_iter() }
    }

    /// The items from the index `from` on. Another value than an array has none.
    pub fn items<'d>(&'d self, array: JsonNode<'d>, from: usize) -> Items<'d> {
        let mut items = Items { document: self, leaf: Nodes::default(), branches: Vec::new() };
        items.descend(array, from);
        items
    }

    pub(super) fn child<'d>(&'d self, parent: JsonNode<'d>, step: &PathStep) -> Option<JsonNode<'d>> {
        match step {
            PathStep::Name(name) => self.member(parent, name),
            PathStep::Index(index) => self.items(parent, *index).next(),
        }
    }

    /// Whether two values have the same content. The order of members does not count, and the caller
    /// decides whether 1 is the same as 1.0. The cost is in the size of `other`.
    pub fn equal(&self, one: JsonNode<'_>, other: JsonNode<'_>, same: fn(Number, Number) -> bool) -> bool {
        if let Some((one, other)) = one.number().zip(other.number()) {
            return same(one, other);
        }
        if one.kind() != other.kind() || !self.has_length(one, self.length(other)) {
            return false;
        }
        match one.kind() {
            Type::String => self.text(one) == self.text(other),
            Type::Array => {
                self.items(one, 0).zip(self.items(other, 0)).all(|(one, other)| self.equal(one, other, same))
            }
            Type::Object => self
                .members(one)
                .all(|(name, value)| self.member(other, name).is_some_and(|other| self.equal(value, other, same))),
            _ => one.tag == other.tag,
        }
    }

    /// Like a comparison with [`Document::length`], without counting much further than `len`.
    fn has_length(&self, node: JsonNode<'_>, len: usize) -> bool {
        match node.tag {
            tag::ARRAY => node.children().take(len + 1).count() == len,
            tag::OBJECT => node.children().pairs().take(len + 1).count() == len,
            _ => self.length(node) == len,
        }
    }

    pub(super) fn record(&self, subkey: &[u8]) -> Option<&[u8]> {
        match self.changes.get(subkey) {
            Some(changed) => changed.as_deref(),
            None => Some(self.stored?.get(subkey)?.value.slice()),
        }
    }

    /// An array node or a branch.
    pub(super) fn page(&self, id: u64) -> JsonNode<'_> {
        let page = self.record(&id.to_be_bytes()).map(JsonNode::of);
        page.filter(|page| matches!(page.tag, tag::ARRAY | tag::BRANCH)).unwrap_or(JsonNode::EMPTY_ARRAY)
    }

    /// The subkey and value of each record with this id, in the order of the subkeys.
    fn records_of(&self, id: u64) -> Vec<(&[u8], &[u8])> {
        let (prefix, mut records) = (&id.to_be_bytes()[..], Vec::new());
        if let Some(stored) = self.stored {
            let first = stored.partition_point(|subkey, _| subkey < prefix);
            let own = stored.range(first..usize::MAX).take_while(|element| element.subkey.starts_with(prefix));
            let unchanged = own.filter(|element| !self.changes.contains_key(element.subkey));
            records.extend(unchanged.map(|element| (element.subkey, element.value.slice())));
        }
        if !self.changes.is_empty() {
            let own = self.changes.range(prefix.to_vec()..).take_while(|(subkey, _)| subkey.starts_with(prefix));
            for (subkey, value) in own {
                if let Some(value) = value {
                    records.push((&subkey[..], &value[..]));
                }
            }
            records.sort_by_key(|(subkey, _)| *subkey);
        }
        records
    }

    /// Shows the subkey and value of every record behind the links in a value.
    pub(super) fn visit_records(&self, node: JsonNode<'_>, visit: &mut dyn FnMut(&[u8], &[u8])) {
        for child in node.children() {
            self.visit_records(child, visit);
        }
        let Some(link) = node.link() else { return };
        for (subkey, value) in self.records_of(link.id) {
            visit(subkey, value);
            match node.tag {
                tag::PAGE => self.visit_records(JsonNode::of(value), visit),
                tag::LARGE_OBJECT => self.visit_records(JsonNode::of(value.get(ID_BYTES..).unwrap_or_default()), visit),
                _ => {}
            }
        }
    }
}

/// The names and values of an object.
#[derive(Debug)]
pub struct Members<'d> {
    inline: Nodes<'d>,
    large: std::vec::IntoIter<(&'d [u8], &'d [u8])>,
}

impl<'d> Iterator for Members<'d> {
    type Item = (&'d [u8], JsonNode<'d>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if let Some((name, value)) = self.inline.next_pair() {
            return Some((name.body, value));
        }
        let (subkey, record) = self.large.next()?;
        Some((subkey.get(ID_BYTES..)?, JsonNode::of(record.get(ID_BYTES..)?)))
    }
}

/// Consecutive items of an array.
#[derive(Debug)]
pub struct Items<'d> {
    document: &'d Document<'d>,
    leaf: Nodes<'d>,
    /// The links that are left in each branch above the leaf, from the top.
    branches: Vec<Nodes<'d>>,
}

impl<'d> Items<'d> {
    /// Moves to the item with the index `skipped` below `node`.
    fn descend(&mut self, mut node: JsonNode<'d>, mut skipped: usize) {
        let document = self.document;
        while let Some(link) = node.link().filter(|_| node.tag == tag::PAGE && self.branches.len() < MAX_HEIGHT) {
            node = document.page(link.id);
            if node.tag == tag::BRANCH {
                let mut links = node.children();
                let below = links.find(|below| {
                    let rest = skipped.checked_sub(below.link().map_or(0, |link| link.len));
                    skipped = rest.unwrap_or(skipped);
                    rest.is_none()
                });
                self.branches.push(links);
                node = below.unwrap_or(JsonNode::NULL);
            }
        }
        if node.tag == tag::ARRAY {
            self.leaf = node.children();
            self.leaf.by_ref().take(skipped).for_each(drop);
        }
    }
}

impl<'d> Iterator for Items<'d> {
    type Item = JsonNode<'d>;

    #[inline]
    fn next(&mut self) -> Option<JsonNode<'d>> {
        loop {
            if let Some(item) = self.leaf.next() {
                return Some(item);
            }
            match self.branches.last_mut()?.next() {
                Some(link) => self.descend(link, 0),
                None => self.branches.truncate(self.branches.len() - 1),
            }
        }
    }
}
