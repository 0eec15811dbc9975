//! Reads and changes a filter in its collection.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;

use super::hashing::Hashes;
use super::header::{Header, Layer, MAX_ITEMS, Refusal};
use super::trim_zeros;
use crate::commands::Editor;
use crate::keyspace::Collection;

/// Adding an item replicates one block for each hash. Smaller blocks would spend more memory on their records.
pub(super) const BLOCK_BYTES: usize = 256;

/// The most bits that one command tests and sets. Each takes a lookup, and one item can have thousands.
pub(crate) const MAX_PROBES: usize = 1 << 23;

pub(super) const HEADER_SUBKEY: [u8; 4] = [0; 4];

/// Whole blocks by their numbers.
type Blocks = BTreeMap<usize, Vec<u8>>;

/// A filter with the changes that are not saved yet. It reads its own writes.
#[derive(Debug)]
pub(crate) struct Filter<'a> {
    header: Header,
    stored: Option<Collection<'a>>,
    stored_layers: usize,
    changed: Blocks,
    /// The number of bits tested and set so far.
    probes: Cell<usize>,
}

/// What a command has changed in a filter.
#[derive(Debug)]
#[must_use]
pub(crate) struct Changes {
    /// The header's element, if it has changed.
    header: Option<Vec<u8>>,
    last_items: u64,
    blocks: Blocks,
}

impl<'a> Filter<'a> {
    /// A filter that is not stored yet, and has no bit set.
    pub fn new(header: Header) -> Self {
        Self { header, stored: None, stored_layers: 0, changed: Blocks::new(), probes: Cell::new(0) }
    }

    /// The filter in a collection. None if its records are damaged.
    pub fn of(collection: Collection<'a>) -> Option<Self> {
        let mut header = Header::decode(collection.get(&HEADER_SUBKEY)?.value.slice()).ok()?;
        header.last().items = u64::from_be_bytes(collection.meta().try_into().ok()?).min(MAX_ITEMS);
        Some(Self { stored: Some(collection), stored_layers: header.layers.len(), ..Self::new(header) })
    }

    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Whether this many more items may fit within [`MAX_PROBES`], if each takes the hashes of the last layer.
    pub fn can_probe(&self, items: usize) -> bool {
        let hashes = self.header.layers.last().map_or(0, |layer| layer.hashes as usize);
        self.probes.get().saturating_add(items.saturating_mul(hashes)) <= MAX_PROBES
    }

    /// Whether the item may have been added.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.has(Hashes::of(item, &self.header))
    }

    fn has(&self, hashes: Hashes) -> bool {
        let is_set = |(offset, mask): (usize, u8)| {
            self.probes.set(self.probes.get() + 1);
            self.block(offset / BLOCK_BYTES).get(offset % BLOCK_BYTES).is_some_and(|byte| byte & mask != 0)
        };
        self.header.spans().any(|(layer, span)| hashes.bits(*layer, span.start).all(is_set))
    }

    /// Adds an item, unless the filter seems to contain it. Returns whether it was added.
    pub fn add(&mut self, item: &[u8]) -> Result<bool, Refusal> {
        let hashes = Hashes::of(item, &self.header);
        if self.has(hashes) {
            return Ok(false);
        }
        let last = self.header.last();
        if last.items >= last.capacity {
            self.header.grow()?;
        }
        self.header.last().items += 1;
        let last = *self.header.last();
        *self.probes.get_mut() += last.hashes as usize;
        for (offset, mask) in hashes.bits(last, self.header.bytes() - last.bytes as usize) {
            self.block_mut(offset / BLOCK_BYTES)[offset % BLOCK_BYTES] |= mask;
        }
        Ok(true)
    }

    /// Takes the layers and the item count of a later state of this filter. Returns false for the header of another filter.
    pub fn advance(&mut self, later: Header) -> bool {
        let own = &self.header;
        let Some((last, full)) = own.layers.split_last() else { return false };
        let is_later = (later.options, later.expansion, later.valkey) == (own.options, own.expansion, own.valkey)
            && later.layers.starts_with(full)
            && later.layers.get(full.len()).is_some_and(|layer| *last == Layer { items: last.items, ..*layer });
        if is_later {
            self.header = later;
        }
        is_later
    }

    /// Overwrites the bytes from `offset` on, which must lie within the filter.
    pub fn write(&mut self, mut offset: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (number, start) = (offset / BLOCK_BYTES, offset % BLOCK_BYTES);
            let (part, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - start));
            if !trim_zeros(part).is_empty() || !self.block(number).is_empty() {
                self.block_mut(number)[start..][..part.len()].copy_from_slice(part);
            }
            (offset, bytes) = (offset + part.len(), rest);
        }
    }

    /// The stored bytes in `range`, without unsaved changes.
    pub fn read(&self, range: Range<usize>) -> Vec<u8> {
        let mut bytes = vec![0; range.len()];
        for (offset, piece) in self.pieces(range.clone()) {
            bytes[offset - range.start..][..piece.len()].copy_from_slice(piece);
        }
        bytes
    }

    /// The stored parts of `range` with their offsets, in order. All bytes between them are zeros.
    pub(super) fn pieces(&self, range: Range<usize>) -> impl Iterator<Item = (usize, &'a [u8])> + use<'a> {
        let Range { start, end } = range;
        let first = subkey(start / BLOCK_BYTES);
        let elements = self.stored.into_iter().flat_map(move |stored| {
            stored.range(stored.partition_point(|subkey, _| subkey < &first[..])..stored.len())
        });
        let blocks = elements.filter_map(|it| Some((block_number(it.subkey)? * BLOCK_BYTES, limit(it.value.slice()))));
        blocks.take_while(move |(offset, _)| *offset < end).filter_map(move |(offset, block)| {
            let skipped = start.saturating_sub(offset);
            Some((offset + skipped, block.get(skipped..block.len().min(end - offset))?))
        })
    }

    /// Ends the borrow of the collection, so that its editor can save the changes.
    pub fn into_changes(mut self) -> Changes {
        let last_items = std::mem::take(&mut self.header.last().items);
        let header = (self.header.layers.len() != self.stored_layers).then(|| self.header.encode());
        Changes { header, last_items, blocks: self.changed }
    }

    /// The start of a block. The rest is zeros.
    fn block(&self, number: usize) -> &[u8] {
        match self.changed.get(&number) {
            Some(block) => block,
            None => stored_block(self.stored, number),
        }
    }

    fn block_mut(&mut self, number: usize) -> &mut [u8] {
        let stored = self.stored;
        self.changed.entry(number).or_insert_with(|| {
            let (mut block, old) = (vec![0; BLOCK_BYTES], stored_block(stored, number));
            block[..old.len()].copy_from_slice(old);
            block
        })
    }
}

impl Changes {
    /// Writes the changes to the editor, which the caller then saves.
    pub fn apply(self, editor: &mut Editor<'_, '_>) {
        if let Some(header) = self.header {
            editor.put(&HEADER_SUBKEY, &header);
        }
        for (number, block) in self.blocks {
            match trim_zeros(&block) {
                [] => editor.remove(&subkey(number)),
                block => editor.put(&subkey(number), block),
            };
        }
        editor.set_meta(&self.last_items.to_be_bytes());
    }
}

fn stored_block(stored: Option<Collection<'_>>, number: usize) -> &[u8] {
    stored.and_then(|stored| stored.get(&subkey(number))).map_or(&[], |block| limit(block.value.slice()))
}

fn limit(block: &[u8]) -> &[u8] {
    &block[..block.len().min(BLOCK_BYTES)]
}

fn subkey(block_number: usize) -> [u8; 4] {
    (block_number as u32 + 1).to_be_bytes()
}

pub(super) fn block_number(subkey: &[u8]) -> Option<usize> {
    (u32::from_be_bytes(subkey.try_into().ok()?) as usize).checked_sub(1)
}
