//! Reads and changes a filter in its collection.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::hashing::Hashes;
use super::header::{Header, Layer, MAX_ITEMS, Refusal};
use super::trim_zeros;
use crate::commands::Editor;
use crate::keyspace::collection::bit_log::{self, LoggedBits};
use crate::keyspace::{Collection, Element};

/// Smaller blocks would spend more memory on their records.
pub(super) const BLOCK_BYTES: usize = 256;
const BLOCK_BITS: usize = 8 * BLOCK_BYTES;

/// The log is full with this many bits for each block, so a block is written about once for so many
/// new bits. A logged bit takes four to seven bytes of memory, which limits this number.
const LOGGED_BITS_PER_BLOCK: usize = 16;

/// The most bits in a record of the log. A record is deleted only once it is folded whole.
const RECORD_BITS: usize = 256;

/// A command folds at most one block for so many bits that it logs. Each bit of the first records
/// needs a block of its own, and the log grows a little further until those are folded.
const BITS_PER_FOLDED_BLOCK: usize = 4;

/// A filter has no log while it is no larger than this many packed collections, or one block.
const MAX_UNLOGGED_PACKS: usize = 4;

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
    /// These take the place of the stored blocks and of their logged bits.
    changed: Blocks,
    /// The bits that added items have set.
    added: BTreeSet<u32>,
    /// The number of bits tested and set so far.
    probes: Cell<usize>,
}

/// What a command has changed in a filter.
#[derive(Debug)]
#[must_use]
pub(crate) struct Changes {
    /// Subkeys and values, in the order in which they are written. An empty value is a deletion.
    records: Vec<(Vec<u8>, Vec<u8>)>,
    last_items: u64,
}

impl<'a> Filter<'a> {
    /// A filter that is not stored yet, and has no bit set.
    pub fn new(header: Header) -> Self {
        Self {
            header,
            stored: None,
            stored_layers: 0,
            changed: Blocks::new(),
            added: BTreeSet::new(),
            probes: Cell::new(0),
        }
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
        let is_set = |bit| {
            self.probes.set(self.probes.get() + 1);
            self.was_set(bit) || self.added.contains(&bit)
        };
        self.header.spans().any(|(layer, span)| hashes.bits(*layer, span.start).all(is_set))
    }

    /// Whether a bit is set, leaving aside the added items.
    fn was_set(&self, bit: u32) -> bool {
        match self.changed.get(&block_of(bit)) {
            Some(block) => has_bit(block, bit),
            None => has_bit(stored_block(self.stored, block_of(bit)), bit) || logged_bits(self.stored).contains(bit),
        }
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
        for bit in hashes.bits(last, self.header.bytes() - last.bytes as usize) {
            if !self.was_set(bit) {
                self.added.insert(bit);
            }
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
            if !trim_zeros(part).is_empty() || self.changed.contains_key(&number) || self.has_stored_bits(number) {
                self.block_mut(number)[start..][..part.len()].copy_from_slice(part);
            }
            (offset, bytes) = (offset + part.len(), rest);
        }
    }

    /// The stored bytes in `range`, without unsaved changes.
    pub fn read(&self, range: Range<usize>) -> Vec<u8> {
        if keyval_meter::reserve(range.len()).is_err() {
            return Vec::new();
        }
        let mut bytes = vec![0; range.len()];
        for (offset, block) in self.blocks(range.clone()) {
            let start = range.start.max(offset);
            let end = range.end.min(offset + BLOCK_BYTES);
            bytes[start - range.start..end - range.start].copy_from_slice(&block[start - offset..end - offset]);
        }
        bytes
    }

    /// The offset and the bytes of each block in `range` that has a stored or logged bit, in order.
    pub(super) fn blocks(&self, range: Range<usize>) -> impl Iterator<Item = (usize, Vec<u8>)> + use<'a> {
        merged_blocks(self.stored, range)
    }

    /// Ends the borrow of the collection, so that its editor can save the changes. They write the
    /// blocks of the added items.
    pub fn into_changes(mut self) -> Changes {
        let mut records = self.unlog_cleared_bits();
        for bit in std::mem::take(&mut self.added) {
            set_bit(self.block_mut(block_of(bit)), bit);
        }
        let last_items = std::mem::take(&mut self.header.last().items);
        if self.header.layers.len() != self.stored_layers {
            records.push((HEADER_SUBKEY.to_vec(), self.header.encode()));
        }
        records.extend(self.changed.into_iter().map(|(number, block)| block_record(number, block)));
        Changes { records, last_items }
    }

    /// Like [`Filter::into_changes`], but appends the bits of the added items to the log, unless
    /// their blocks cost no more than folding would.
    pub fn into_logged_changes(mut self, packed_bytes: usize) -> Changes {
        let bits: Vec<u32> = self.added.iter().copied().collect();
        let blocks = bits.chunk_by(|bit, next| block_of(*bit) == block_of(*next)).count();
        let is_small = self.header.bytes() <= BLOCK_BYTES.max(MAX_UNLOGGED_PACKS * packed_bytes);
        if is_small || bits.len() >= LOGGED_BITS_PER_BLOCK * blocks {
            return self.into_changes();
        }
        self.added.clear();
        let last = self.log().next_back().and_then(|record| bit_log::number(record.subkey));
        let folded = self.fold(bits.len());
        let mut changes = self.into_changes();
        changes.records.extend(folded.into_iter().map(|subkey| (subkey.to_vec(), Vec::new())));
        for (index, bits) in (0..).zip(bits.chunks(RECORD_BITS)) {
            let number = last.map_or(index, |last| last.wrapping_add(1 + index));
            changes.records.push((bit_log::subkey(number), bit_log::encode(bits)));
        }
        changes
    }

    /// Makes room in the log for this many new bits, as far as that takes work in proportion to
    /// them. Returns the subkeys of the records whose bits are now all in blocks.
    fn fold(&mut self, new_bits: usize) -> Vec<&'a [u8]> {
        let capacity = LOGGED_BITS_PER_BLOCK * self.header.bytes().div_ceil(BLOCK_BYTES);
        let mut excess = (logged_bits(self.stored).len() + new_bits).saturating_sub(capacity).min(2 * new_bits);
        let mut folded = Vec::new();
        for record in self.log() {
            if excess == 0 {
                break;
            }
            for bit in bit_log::decode(record.value.slice()) {
                let number = block_of(bit);
                if !self.changed.contains_key(&number) && !has_bit(stored_block(self.stored, number), bit) {
                    if self.changed.len() == new_bits.div_ceil(BITS_PER_FOLDED_BLOCK) {
                        return folded;
                    }
                    self.block_mut(number);
                }
                excess = excess.saturating_sub(1);
            }
            folded.push(record.subkey);
        }
        folded
    }

    /// The records that take the bits which [`Filter::write`] has cleared out of the log.
    fn unlog_cleared_bits(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let is_kept = |bit: &u32| self.changed.get(&block_of(*bit)).is_none_or(|block| has_bit(block, *bit));
        let cleared = self.changed.keys().filter(|number| !logged_in(self.stored, **number).all(|bit| is_kept(&bit)));
        // Such a block is first folded. Otherwise it might not change, and a mirror would miss it.
        let mut records: Vec<_> =
            cleared.map(|number| block_record(*number, merged_block(self.stored, *number))).collect();
        if !records.is_empty() {
            for record in self.log().filter(|record| !bit_log::decode(record.value.slice()).all(|bit| is_kept(&bit))) {
                let kept: Vec<u32> = bit_log::decode(record.value.slice()).filter(is_kept).collect();
                records.push((record.subkey.to_vec(), bit_log::encode(&kept)));
            }
        }
        records
    }

    /// The records of the log, oldest first.
    fn log(&self) -> impl DoubleEndedIterator<Item = Element<'a>> + use<'a> {
        self.stored.into_iter().flat_map(|stored| stored.range(stored.ranks_with_prefix(&bit_log::PREFIX)))
    }

    fn has_stored_bits(&self, number: usize) -> bool {
        !stored_block(self.stored, number).is_empty() || logged_in(self.stored, number).next().is_some()
    }

    fn block_mut(&mut self, number: usize) -> &mut [u8] {
        self.changed.entry(number).or_insert_with(|| merged_block(self.stored, number))
    }
}

impl Changes {
    /// Writes the changes to the editor, which the caller then saves.
    pub fn apply(self, editor: &mut Editor<'_, '_>) {
        // Only a large collection has an index of its logged bits.
        if self.records.last().is_some_and(|(subkey, _)| bit_log::number(subkey).is_some()) {
            editor.unpack();
        }
        for (subkey, value) in self.records {
            match value.is_empty() {
                true => editor.remove(&subkey),
                false => editor.put(&subkey, &value),
            };
        }
        editor.set_meta(&self.last_items.to_be_bytes());
    }
}

/// The changes that a filter without a log would have had, for a mirror: the present subkey and
/// value of the header and of each block that changes to these subkeys have affected. None if there
/// are more than `limit`.
pub(crate) fn changed_blocks<'s>(
    filter: Collection<'_>,
    subkeys: impl Iterator<Item = &'s [u8]>,
    limit: usize,
) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut header = None;
    let mut numbers = BTreeSet::new();
    for subkey in subkeys {
        // A record that has left the log has changed the blocks of its bits.
        let value = filter.get(subkey).map_or(&[][..], |record| record.value.slice());
        match block_number(subkey) {
            Some(number) => _ = numbers.insert(number),
            None if subkey == HEADER_SUBKEY => header = Some((subkey.to_vec(), value.to_vec())),
            None => numbers.extend(bit_log::decode(value).map(block_of)),
        }
        if numbers.len() > limit {
            return None;
        }
    }
    let blocks = numbers.into_iter().map(|number| block_record(number, merged_block(Some(filter), number)));
    Some(header.into_iter().chain(blocks).collect())
}

fn merged_blocks(stored: Option<Collection<'_>>, range: Range<usize>) -> impl Iterator<Item = (usize, Vec<u8>)> {
    let first = range.start / BLOCK_BYTES;
    let elements = stored.into_iter().flat_map(move |stored| {
        stored.range(stored.partition_point(|other, _| other < &subkey(first)[..])..stored.len())
    });
    let mut blocks = elements.filter_map(|it| Some((block_number(it.subkey)?, it.value.slice()))).peekable();
    let mut logged = logged_bits(stored).range(first_bit(first)..=u32::MAX).peekable();
    std::iter::from_fn(move || {
        let numbers = [blocks.peek().map(|(number, _)| *number), logged.peek().copied().map(block_of)];
        let number = numbers.into_iter().flatten().min().filter(|number| number * BLOCK_BYTES < range.end)?;
        let start = blocks.next_if(|(next, _)| *next == number).map_or(&[][..], |(_, start)| start);
        let bits = std::iter::from_fn(|| logged.next_if(|bit| block_of(*bit) == number));
        Some((number * BLOCK_BYTES, whole_block(start, bits)))
    })
}

/// A whole block with its logged bits.
fn merged_block(stored: Option<Collection<'_>>, number: usize) -> Vec<u8> {
    whole_block(stored_block(stored, number), logged_in(stored, number))
}

/// The block that begins with these bytes, and also has these bits.
fn whole_block(start: &[u8], bits: impl Iterator<Item = u32>) -> Vec<u8> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    block.extend_from_slice(start);
    block.resize(BLOCK_BYTES, 0);
    bits.for_each(|bit| set_bit(&mut block, bit));
    block
}

fn block_record(number: usize, mut block: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    block.truncate(trim_zeros(&block).len());
    (subkey(number).to_vec(), block)
}

fn logged_bits(stored: Option<Collection<'_>>) -> &LoggedBits {
    stored.map_or(LoggedBits::NONE, Collection::logged_bits)
}

/// The logged bits of a block.
fn logged_in(stored: Option<Collection<'_>>, number: usize) -> impl Iterator<Item = u32> {
    logged_bits(stored).range(first_bit(number)..=first_bit(number) + (BLOCK_BITS - 1) as u32)
}

fn block_of(bit: u32) -> usize {
    bit as usize / BLOCK_BITS
}

fn first_bit(block_number: usize) -> u32 {
    (block_number * BLOCK_BITS) as u32
}

/// Whether the start of a bit's block has that bit.
fn has_bit(block: &[u8], bit: u32) -> bool {
    block.get(bit as usize / 8 % BLOCK_BYTES).is_some_and(|byte| byte & 1 << (bit % 8) != 0)
}

fn set_bit(block: &mut [u8], bit: u32) {
    block[bit as usize / 8 % BLOCK_BYTES] |= 1 << (bit % 8);
}

/// The start of a block, without its logged bits. The rest is zeros.
fn stored_block(stored: Option<Collection<'_>>, number: usize) -> &[u8] {
    stored.and_then(|stored| stored.get(&subkey(number))).map_or(&[], |block| block.value.slice())
}

fn subkey(block_number: usize) -> [u8; 4] {
    (block_number as u32 + 1).to_be_bytes()
}

pub(super) fn block_number(subkey: &[u8]) -> Option<usize> {
    (u32::from_be_bytes(subkey.try_into().ok()?) as usize).checked_sub(1)
}
