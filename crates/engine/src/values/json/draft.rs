//! Changes a document.
//!
//! A draft gathers the changed records, so that a command writes each once, however many of its values the path matches. Its
//! methods take a node of the document, and return the node that takes its place.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::document::{Document, ID_BYTES, PathStep, Records, subkey};
use super::node::{JsonNode, Link, Nodes, Type, encode, tag};
use crate::commands::{CommandError, Editor, Txn};
use crate::keyspace::{Kind, RankRuns};

/// A document does not grow beyond the size of the longest string.
pub(super) const MAX_DOCUMENT_BYTES: usize = 512 << 20;

/// A link is shorter than this, and a branch has room for three.
const MIN_INLINE_BYTES: usize = 24;
const MIN_PAGE_BYTES: usize = 64;

/// The size of a long string's blocks, in pages.
const BLOCK_PAGES: usize = 8;

/// Ids that have lost their link, as they begin a subkey. All their records are to be removed.
type Ids = BTreeSet<[u8; ID_BYTES]>;

/// A document that is being changed.
#[derive(Debug)]
pub struct Draft<'a> {
    pub(super) document: Document<'a>,
    /// The longest body that stays in its parent.
    inline_bytes: usize,
    /// The longest body of a page with more than one entry.
    pub(super) page_bytes: usize,
    /// No stored record has this id or a higher one.
    first_new_id: u64,
    next_id: u64,
    released: Ids,
    /// The size of the stored records after the changes, less that before.
    growth: isize,
}

/// What a draft has to write.
#[derive(Debug)]
pub struct Changes {
    meta: Vec<u8>,
    records: Records,
    released: Ids,
    first_new_id: u64,
}

impl Changes {
    pub fn apply(self, editor: &mut Editor<'_, '_>) {
        let first_new = self.first_new_id.to_be_bytes();
        let stored = editor.view();
        let mut removed: RankRuns = self.released.range(..first_new).map(|id| stored.ranks_with_prefix(id)).collect();
        let deleted = self.records.iter().filter(|(_, value)| value.is_none());
        deleted.filter_map(|(subkey, _)| stored.rank_of(subkey)).for_each(|rank| removed.push(rank..rank + 1));
        editor.remove_runs(removed);
        for (subkey, value) in self.records {
            let Some(value) = value.filter(|_| !self.released.contains(&subkey[..ID_BYTES])) else { continue };
            match subkey[..] >= first_new[..] {
                true => editor.put_new(&subkey, &value),
                false => _ = editor.put(&subkey, &value),
            }
        }
        editor.set_meta(&self.meta);
    }
}

impl<'a> Draft<'a> {
    /// `packed_bytes` sets the sizes of the records. The document may have been written with other sizes.
    pub fn new(document: Document<'a>, packed_bytes: usize) -> Self {
        let after_root = document.stored.and_then(|stored| stored.meta().get(document.root.len()..));
        let next_id = after_root.and_then(|bytes| bytes.first_chunk()).map_or(0, |id| u64::from_le_bytes(*id));
        let (inline_bytes, page_bytes) = (MIN_INLINE_BYTES.max(2 * packed_bytes), MIN_PAGE_BYTES.max(packed_bytes));
        Self { document, inline_bytes, page_bytes, first_new_id: next_id, next_id, released: Ids::new(), growth: 0 }
    }

    /// A new document, from a value that has no links.
    pub fn of(root: JsonNode<'a>, packed_bytes: usize) -> Self {
        let mut draft = Self::new(Document::inline(root), packed_bytes);
        draft.document.root = draft.place(root);
        draft
    }

    /// Replaces whatever the key holds with a new document, once the editor is saved. The head sweeps the old records later.
    pub fn store<'t, 'k>(self, txn: &'t mut Txn<'k>, key: &'t [u8]) -> Editor<'t, 'k> {
        let mut editor = txn.replace(key, Kind::Json);
        self.finish().apply(&mut editor);
        editor
    }

    /// The document with all changes so far.
    pub fn document(&self) -> &Document<'a> {
        &self.document
    }

    pub fn finish(self) -> Changes {
        let mut meta = self.document.root.into_owned();
        if self.next_id > 0 {
            meta.extend_from_slice(&self.next_id.to_le_bytes());
        }
        Changes { meta, records: self.document.changes, released: self.released, first_new_id: self.first_new_id }
    }

    /// Replaces the value at a location with what `edit` returns for it.
    pub fn update(
        &mut self,
        location: &[PathStep],
        edit: impl FnOnce(&mut Self, JsonNode<'_>) -> Result<Vec<u8>, CommandError>,
    ) -> Result<(), CommandError> {
        let root = self.document.root.clone();
        self.document.root = Cow::Owned(self.update_below(JsonNode::of(&root), location, edit)?);
        self.check_size()
    }

    pub fn check_size(&self) -> Result<(), CommandError> {
        if self.growth > 0 && self.document.stored_bytes() + self.growth as usize > MAX_DOCUMENT_BYTES {
            return Err(CommandError::other("ERR the JSON document would be larger than 512 MiB"));
        }
        Ok(())
    }

    fn update_below(
        &mut self,
        node: JsonNode<'_>,
        location: &[PathStep],
        edit: impl FnOnce(&mut Self, JsonNode<'_>) -> Result<Vec<u8>, CommandError>,
    ) -> Result<Vec<u8>, CommandError> {
        let Some((step, rest)) = location.split_first() else { return edit(self, node) };
        let Some(old) = self.document.child(node, step).map(|child| child.bytes.to_vec()) else {
            return Ok(node.bytes.to_vec());
        };
        let new = self.update_below(JsonNode::of(&old), rest, edit)?;
        Ok(match step {
            _ if new == old => node.bytes.to_vec(),
            PathStep::Name(name) => self.set_member(node, name, &new),
            PathStep::Index(index) => self.set_item(node, *index, &new),
        })
    }

    /// Replaces `old` with a value that has no links.
    pub fn replace(&mut self, old: JsonNode<'_>, new: JsonNode<'_>) -> Vec<u8> {
        self.release(old);
        self.place(new).into_owned()
    }

    /// Adds a member that the object lacks. The value has no links.
    pub fn add_member(&mut self, object: JsonNode<'_>, name: &[u8], value: JsonNode<'_>) -> Vec<u8> {
        let value = self.place(value);
        self.set_member(object, name, &value)
    }

    /// Removes a member, or `count` items from an index on.
    pub fn remove(&mut self, parent: JsonNode<'_>, step: &PathStep, count: usize) -> Vec<u8> {
        match step {
            PathStep::Name(name) => self.remove_member(parent, name),
            PathStep::Index(index) => self.splice(parent, *index..*index + count, &[]),
        }
    }

    /// Applies a merge patch (RFC 7396) that has no links.
    pub fn merge(&mut self, target: JsonNode<'_>, patch: JsonNode<'_>) -> Vec<u8> {
        if patch.kind() != Type::Object {
            return self.replace(target, patch);
        }
        let mut object = match target.kind() {
            Type::Object => target.bytes.to_vec(),
            _ => self.replace(target, JsonNode::EMPTY_OBJECT),
        };
        for (name, value) in patch.children().pairs() {
            let (current, name) = (JsonNode::of(&object), name.body);
            object = if value.kind() == Type::Null {
                self.remove_member(current, name)
            } else {
                let old = self.document.member(current, name).unwrap_or(JsonNode::NULL).bytes.to_vec();
                let new = self.merge(JsonNode::of(&old), value);
                self.set_member(current, name, &new)
            };
        }
        object
    }

    /// Appends a string that has no link.
    pub fn append(&mut self, string: JsonNode<'_>, suffix: JsonNode<'_>) -> Vec<u8> {
        match string.link() {
            Some(link) => self.append_blocks(link, suffix.body),
            None => self.fit(encode(tag::STRING, &[string.body, suffix.body])),
        }
    }

    /// Fills the last block of a long string, and adds more.
    fn append_blocks(&mut self, link: Link, suffix: &[u8]) -> Vec<u8> {
        let block_bytes = BLOCK_PAGES * self.page_bytes;
        let block_at = |offset: usize| subkey(link.id, &(offset as u64).to_be_bytes());
        // The stored blocks may have another size, so the last one need not begin here.
        let partial = link.len % block_bytes;
        let last = self.document.record(&block_at(link.len - partial)).filter(|last| last.len() == partial);
        let last = last.unwrap_or_default();
        let (mut offset, bytes) = (link.len - last.len(), [last, suffix].concat());
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let block;
            (block, rest) = rest.split_at(rest.len().min(block_bytes - offset % block_bytes));
            self.write(block_at(offset), Some(block.to_vec()));
            offset += block.len();
        }
        Link { len: offset, ..link }.to_node(tag::LONG_STRING)
    }

    /// Keeps the records behind the member's former value, which the new one may link to.
    fn set_member(&mut self, object: JsonNode<'_>, name: &[u8], value: &[u8]) -> Vec<u8> {
        if let Some(link) = object.link() {
            return self.set_large_member(link, name, value).to_node(tag::LARGE_OBJECT);
        }
        let mut rest = object.children();
        self.fit(match rest.find_member(name) {
            Some((_, old)) => {
                let before = &object.body[..object.body.len() - rest.0.len() - old.bytes.len()];
                encode(tag::OBJECT, &[before, value, rest.0])
            }
            None => encode(tag::OBJECT, &[object.body, &encode(tag::STRING, &[name]), value]),
        })
    }

    fn set_large_member(&mut self, link: Link, name: &[u8], value: &[u8]) -> Link {
        let key = subkey(link.id, name);
        let old_order = self.document.record(&key).and_then(|record| record.first_chunk::<ID_BYTES>().copied());
        let order = old_order.unwrap_or_else(|| self.new_id().to_le_bytes());
        self.write(key, Some([&order[..], value].concat()));
        Link { len: link.len + usize::from(old_order.is_none()), ..link }
    }

    fn remove_member(&mut self, object: JsonNode<'_>, name: &[u8]) -> Vec<u8> {
        if let Some(link) = object.link() {
            let Some(old) = self.document.member(object, name).map(|old| old.bytes.to_vec()) else {
                return object.bytes.to_vec();
            };
            self.release(JsonNode::of(&old));
            self.write(subkey(link.id, name), None);
            return Link { len: link.len.saturating_sub(1), ..link }.to_node(tag::LARGE_OBJECT);
        }
        let mut rest = object.children();
        let Some((name, old)) = rest.find_member(name) else { return object.bytes.to_vec() };
        self.release(old);
        let before = &object.body[..object.body.len() - rest.0.len() - old.bytes.len() - name.bytes.len()];
        encode(tag::OBJECT, &[before, rest.0])
    }

    /// Moves the parts of a value that are too large into records, from the inside out.
    pub(super) fn place<'n>(&mut self, node: JsonNode<'n>) -> Cow<'n, [u8]> {
        if node.body.len() <= self.inline_bytes {
            return Cow::Borrowed(node.bytes);
        }
        if node.tag == tag::STRING {
            let link = Link { id: self.new_id(), len: 0 };
            return Cow::Owned(self.append_blocks(link, node.body));
        }
        let mut body = Vec::new();
        for (number, child) in node.children().enumerate() {
            let is_name = node.tag == tag::OBJECT && number.is_multiple_of(2);
            let placed = if is_name { Cow::Borrowed(child.bytes) } else { self.place(child) };
            body.extend_from_slice(&placed);
        }
        Cow::Owned(match node.tag {
            _ if body.len() <= self.inline_bytes => encode(node.tag, &[&body]),
            tag::ARRAY => self.paged_array(&body),
            _ => self.large_object(&body),
        })
    }

    /// Like [`Draft::place`], without a copy of a small value.
    pub(super) fn fit(&mut self, node: Vec<u8>) -> Vec<u8> {
        if JsonNode::of(&node).body.len() <= self.inline_bytes {
            node
        } else {
            self.place(JsonNode::of(&node)).into_owned()
        }
    }

    fn large_object(&mut self, members: &[u8]) -> Vec<u8> {
        let mut link = Link { id: self.new_id(), len: 0 };
        for (name, value) in Nodes(members).pairs() {
            link = self.set_large_member(link, name.body, value.bytes);
        }
        link.to_node(tag::LARGE_OBJECT)
    }

    /// Removes the records behind the links in a value. It reads them, to find further links.
    pub(super) fn release(&mut self, node: JsonNode<'_>) {
        let mut last_id = None;
        self.document.visit_records(node, &mut |subkey, value| {
            self.growth -= (subkey.len() + value.len()) as isize;
            let id = subkey.first_chunk().copied();
            if std::mem::replace(&mut last_id, id) != id {
                self.released.extend(id);
            }
        });
    }

    pub(super) fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }

    pub(super) fn write(&mut self, subkey: Vec<u8>, value: Option<Vec<u8>>) {
        let size = |value: Option<&[u8]>| value.map_or(0, |value| (subkey.len() + value.len()) as isize);
        self.growth += size(value.as_deref()) - size(self.document.record(&subkey));
        self.document.changes.insert(subkey, value);
    }
}
