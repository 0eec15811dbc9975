//! Strings, which are stored plain or in blocks.
//!
//! A string that is written whole is plain: the value of its key's record. A long string that is changed in part becomes a
//! collection of [`Kind::String`], so that a later change replicates only the blocks that it touches. This is a stored format:
//!
//! - The metadata is the length in bytes, as a big-endian `u64`.
//! - The subkey of an element is a block number, as a big-endian `u32`. Block `n` begins at byte `n * 896`.
//! - The value of an element is at most 896 bytes. What a short or missing block leaves out reads as zeros.
//! - Writers omit the trailing zeros of a block, and a block of zeros altogether, so equal strings have equal blocks.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use crate::commands::{CommandError, Editor, Txn};
use crate::keyspace::{Collection, Element, Elements, Entry, Kind};
use keyval_meter as meter;
use keyval_resp::Limits;

mod data_type;
#[cfg(test)]
mod tests;

pub use data_type::StringType;

/// The size of a block. With its subkey, a block still fits inline in a page.
pub const BLOCK_BYTES: usize = 896;

/// The longest string.
pub const MAX_BYTES: usize = Limits::CLIENT.word;

/// The most bytes that one command writes as blocks. Beyond this the string is written plain, which is one change instead of many.
const MAX_BLOCK_WRITE_BYTES: usize = 128 << 20;

/// A plain string up to this size is converted to blocks whatever the memory budget.
const MAX_ALWAYS_CONVERTED_BYTES: usize = 128 << 10;

/// Blocks by their numbers.
pub type Blocks = BTreeMap<usize, Vec<u8>>;

/// A string in either form, for reading.
#[derive(Clone, Copy, Debug)]
pub struct Str<'a> {
    entry: Entry<'a>,
    blocks: Option<Collection<'a>>,
}

impl<'a> Str<'a> {
    /// The string of an entry of [`Kind::String`], given the entry's collection if it has one.
    #[inline]
    pub fn of(entry: Entry<'a>, blocks: Option<Collection<'a>>) -> Self {
        debug_assert!(entry.kind() == Kind::String && entry.is_collection() == blocks.is_some());
        Self { entry, blocks }
    }

    /// Reads a string, and counts that as an access.
    ///
    /// # Errors
    /// When the key has another type.
    #[inline]
    pub fn read(txn: &'a mut Txn<'_>, key: &[u8]) -> Result<Option<Self>, CommandError> {
        Self::checked(txn.read_any(key))
    }

    /// Reads a string without counting an access.
    ///
    /// # Errors
    /// When the key has another type.
    #[inline]
    pub fn peek(txn: &'a mut Txn<'_>, key: &[u8]) -> Result<Option<Self>, CommandError> {
        Self::checked(txn.inspect(key))
    }

    #[inline]
    fn checked(found: Option<(Entry<'a>, Option<Collection<'a>>)>) -> Result<Option<Self>, CommandError> {
        match found {
            Some((entry, _)) if entry.kind() != Kind::String => Err(CommandError::WrongType),
            found => Ok(found.map(|(entry, blocks)| Self::of(entry, blocks))),
        }
    }

    /// Reads several strings at once.
    ///
    /// # Errors
    /// When a key has another type.
    pub fn read_all(txn: &'a mut Txn<'_>, keys: &[&[u8]]) -> Result<Vec<Option<Self>>, CommandError> {
        let is_string =
            |entry: Entry<'_>| if entry.kind() == Kind::String { Ok(()) } else { Err(CommandError::WrongType) };
        let found = txn.read_each(keys, is_string)?;
        Ok(found.map(|found| found.map(|(entry, blocks)| Self::of(entry, blocks))).collect())
    }

    /// The length in bytes.
    #[inline]
    pub fn len(self) -> usize {
        let Some(blocks) = self.blocks else { return self.entry.data_len() };
        blocks.meta().try_into().map_or(0, u64::from_be_bytes).min(MAX_BYTES as u64) as usize
    }

    /// Whether the length is zero.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Whether the string is stored in blocks.
    #[inline]
    pub fn has_blocks(self) -> bool {
        self.blocks.is_some()
    }

    /// The record of the string's key. Its data is the string only if that is plain.
    #[inline]
    pub fn entry(self) -> Entry<'a> {
        self.entry
    }

    /// The expiry of the string's key.
    #[inline]
    pub fn expires_ms(self) -> Option<u64> {
        self.entry.expires_ms
    }

    /// Whether the string consists of these bytes.
    pub fn equals(self, bytes: &[u8]) -> bool {
        self.len() == bytes.len() && *self.slice(0..bytes.len()) == *bytes
    }

    /// The whole string. A long plain one is shared, not copied.
    pub fn to_bytes(self) -> Bytes {
        match self.blocks {
            None => self.entry.to_data(),
            Some(_) => self.slice(0..self.len()).into_owned().into(),
        }
    }

    /// The bytes in `range`, which is clamped to the length.
    #[inline]
    pub fn slice(self, range: Range<usize>) -> Cow<'a, [u8]> {
        let range = clamp(range, self.len());
        if self.blocks.is_none() {
            return Cow::Borrowed(&self.entry.data()[range]);
        }
        if meter::reserve(range.len()).is_err() {
            return Cow::Borrowed(&[]);
        }
        let mut bytes = vec![0; range.len()];
        self.stream(range.clone(), |offset, piece| {
            bytes[offset - range.start..][..piece.len()].copy_from_slice(piece);
            ControlFlow::Continue(())
        });
        Cow::Owned(bytes)
    }

    /// Fills `buffer` with the bytes from `offset` on, and with zeros past the end.
    pub fn copy_to(self, offset: usize, buffer: &mut [u8]) {
        read_blocks(offset, buffer, |number| self.block(number));
    }

    /// The stored parts of `range` with their offsets, in order. None is empty, and all bytes between them are zeros.
    pub fn pieces(self, range: Range<usize>) -> impl Iterator<Item = (usize, &'a [u8])> {
        let Range { start, end } = clamp(range, self.len());
        let plain = self.blocks.is_none().then(|| (0, self.entry.data()));
        let blocks = self.blocks.into_iter().flat_map(move |blocks| blocks_from(blocks, start).map(piece_of));
        let stored = plain.into_iter().chain(blocks).take_while(move |(offset, _)| *offset < end);
        stored.filter_map(move |piece| part_within(piece, start..end))
    }

    /// Visits the [pieces](Self::pieces) until `visit` breaks. That takes no memory if they are compressed.
    #[inline]
    pub fn stream(self, range: Range<usize>, mut visit: impl FnMut(usize, &[u8]) -> ControlFlow<()>) {
        let Some(blocks) = self.blocks.filter(|blocks| blocks.is_compressed()) else {
            _ = self.pieces(range).try_for_each(|(offset, piece)| visit(offset, piece));
            return;
        };
        let range = clamp(range, self.len());
        blocks_from(blocks, range.start).stream(false, |block| match piece_of(block) {
            (offset, _) if offset >= range.end => ControlFlow::Break(()),
            piece => part_within(piece, range.clone()).map_or(ControlFlow::Continue(()), |(at, part)| visit(at, part)),
        });
    }

    /// The stored bytes of a block, in either form. The rest of the block is zeros.
    pub fn block(self, number: usize) -> &'a [u8] {
        limit_to_block(match self.blocks {
            None => self.entry.data().get(number * BLOCK_BYTES..).unwrap_or_default(),
            Some(blocks) => blocks.get(&subkey(number)).map_or(&[], |block| block.value.slice()),
        })
    }
}

/// The blocks from the one that would hold this offset.
fn blocks_from(blocks: Collection<'_>, offset: usize) -> Elements<'_> {
    let first = blocks.partition_point(|subkey, _| block_number(subkey) < offset / BLOCK_BYTES);
    blocks.range(first..blocks.len())
}

/// The offset and the bytes of a block.
fn piece_of(block: Element<'_>) -> (usize, &[u8]) {
    (block_number(block.subkey) * BLOCK_BYTES, limit_to_block(block.value.slice()))
}

/// The part of a piece that lies in a range, which must end after the piece begins.
fn part_within((offset, piece): (usize, &[u8]), range: Range<usize>) -> Option<(usize, &[u8])> {
    let inside = clamp(range.start.saturating_sub(offset)..range.end - offset, piece.len());
    (!inside.is_empty()).then(|| (offset + inside.start, &piece[inside]))
}

/// A string that is being changed in part. It reads its own writes.
#[derive(Debug)]
pub struct StrMut<'a> {
    old: Option<Str<'a>>,
    len: usize,
    /// The blocks that differ from those of `old`. None extends past `len`.
    changed: Blocks,
}

impl StrMut<'_> {
    /// Lets `change` work on the string at `key`, which is empty if the key is missing, and stores the result with the key's expiry.
    /// Nothing is written if neither the bytes nor the length have changed.
    ///
    /// # Errors
    /// When the key has another type, or the result is too long.
    pub fn edit<T>(
        txn: &mut Txn<'_>,
        key: &[u8],
        change: impl FnOnce(&mut StrMut<'_>) -> T,
    ) -> Result<T, CommandError> {
        let max_plain_bytes = max_plain_bytes(txn);
        let old = Str::peek(txn, key)?;
        let (old_len, expires_ms) = old.map_or((0, None), |old| (old.len(), old.expires_ms()));
        let mut string = StrMut { old, len: old_len, changed: Blocks::new() };
        let result = change(&mut string);
        let StrMut { len, mut changed, .. } = string;
        if len == old_len && changed.is_empty() {
            txn.get(key);
            return Ok(result);
        }
        check_length(key, len)?;

        let has_blocks = old.is_some_and(Str::has_blocks);
        let converted_bytes = if has_blocks { 0 } else { old_len };
        let is_short = !has_blocks && len <= max_plain_bytes;
        // A conversion to blocks takes several times the memory of a plain copy.
        let lacks_memory = converted_bytes > MAX_ALWAYS_CONVERTED_BYTES && converted_bytes > meter::room() / 8;
        if is_short || lacks_memory || converted_bytes.max(changed.len() * BLOCK_BYTES) > MAX_BLOCK_WRITE_BYTES {
            let bytes = assemble(old, len, changed);
            txn.put_owned(key, &bytes, expires_ms);
        } else if has_blocks {
            save_blocks(txn.edit(key, Kind::String)?, len, changed);
        } else {
            for number in 0..old_len.div_ceil(BLOCK_BYTES) {
                changed.entry(number).or_insert_with(|| stored_block(old, number).to_vec());
            }
            let mut editor = txn.replace(key, Kind::String);
            editor.set_expiry(expires_ms);
            save_blocks(editor, len, changed);
        }
        Ok(result)
    }

    /// The length in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the length is zero.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether the edit has changed a byte or the length.
    pub fn is_changed(&self) -> bool {
        self.len != self.old.map_or(0, Str::len) || !self.changed.is_empty()
    }

    /// Fills `buffer` with the bytes from `offset` on, and with zeros past the end.
    pub fn copy_to(&self, offset: usize, buffer: &mut [u8]) {
        read_blocks(offset, buffer, |number| match self.changed.get(&number) {
            Some(block) => block,
            None => stored_block(self.old, number),
        });
    }

    /// Pads the string with zeros to at least `len` bytes.
    pub fn grow(&mut self, len: usize) {
        self.len = self.len.max(len);
    }

    /// Overwrites the bytes from `offset` on, and grows the string as needed.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.grow(offset + bytes.len());
        for (number, start, part) in split_at_blocks(offset, bytes.len()) {
            let bytes = &bytes[part];
            if let Some(block) = self.changed.get_mut(&number) {
                overwrite(block, start, bytes);
                continue;
            }
            let stored = stored_block(self.old, number);
            let replaced = &stored[clamp(start..start + bytes.len(), stored.len())];
            if trim_zeros(replaced) != trim_zeros(bytes) {
                let mut block = Vec::with_capacity(BLOCK_BYTES);
                block.extend_from_slice(stored);
                overwrite(&mut block, start, bytes);
                self.changed.insert(number, block);
            }
        }
    }
}

/// Sets `key`, whatever its type, to a string of `len` bytes that is zeros outside `blocks`. It is plain unless it is mostly zeros.
///
/// # Errors
/// When the string is too long.
pub fn store(txn: &mut Txn<'_>, key: &[u8], len: usize, blocks: Blocks) -> Result<(), CommandError> {
    check_length(key, len)?;
    if len <= max_plain_bytes(txn) || blocks.len() * BLOCK_BYTES > MAX_BLOCK_WRITE_BYTES.min(len / 2) {
        txn.put_owned(key, &assemble(None, len, blocks), None);
    } else {
        save_blocks(txn.replace(key, Kind::String), len, blocks);
    }
    Ok(())
}

/// Checks that a string may have this length. It must fit in one frame with its key, like the arguments of a `SET`.
///
/// # Errors
/// When it is too long.
pub fn check_length(key: &[u8], len: usize) -> Result<(), CommandError> {
    if len > MAX_BYTES || key.len() + len > Limits::CLIENT.command {
        return Err(CommandError::other("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    Ok(())
}

/// The length up to which a plain string stays plain when it is changed in part.
pub fn max_plain_bytes(txn: &Txn<'_>) -> usize {
    txn.packed_bytes()
}

fn save_blocks(mut editor: Editor<'_, '_>, len: usize, blocks: Blocks) {
    for (number, block) in blocks {
        match trim_zeros(&block) {
            [] => editor.remove(&subkey(number)),
            block => editor.put(&subkey(number), block),
        };
    }
    editor.set_meta(&(len as u64).to_be_bytes());
    editor.save();
}

/// The plain form of `old`, padded to `len` and overwritten with `blocks`.
fn assemble(old: Option<Str<'_>>, len: usize, blocks: Blocks) -> Bytes {
    if meter::reserve(len).is_err() {
        return Bytes::new();
    }
    let mut bytes = vec![0; len];
    let mut copy = |offset: usize, piece: &[u8]| bytes[offset..][..piece.len()].copy_from_slice(piece);
    old.into_iter().flat_map(|old| old.pieces(0..len)).for_each(|(offset, piece)| copy(offset, piece));
    blocks.into_iter().for_each(|(number, block)| copy(number * BLOCK_BYTES, &block));
    bytes.into()
}

fn read_blocks<'a>(offset: usize, buffer: &mut [u8], block: impl Fn(usize) -> &'a [u8]) {
    buffer.fill(0);
    for (number, start, part) in split_at_blocks(offset, buffer.len()) {
        let block = block(number);
        let stored = &block[clamp(start..start + part.len(), block.len())];
        buffer[part][..stored.len()].copy_from_slice(stored);
    }
}

/// Splits `len` bytes at `offset` into parts: the block's number, the offset in the block, and the part's range among those bytes.
fn split_at_blocks(offset: usize, len: usize) -> impl Iterator<Item = (usize, usize, Range<usize>)> {
    (offset / BLOCK_BYTES..(offset + len).div_ceil(BLOCK_BYTES)).map(move |number| {
        let (start, end) = (offset.max(number * BLOCK_BYTES), (offset + len).min((number + 1) * BLOCK_BYTES));
        (number, start % BLOCK_BYTES, start - offset..end - offset)
    })
}

fn overwrite(block: &mut Vec<u8>, start: usize, bytes: &[u8]) {
    block.resize(block.len().max(start + bytes.len()), 0);
    block[start..][..bytes.len()].copy_from_slice(bytes);
}

fn stored_block(string: Option<Str<'_>>, number: usize) -> &[u8] {
    string.map_or(&[], |string| string.block(number))
}

fn trim_zeros(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

fn limit_to_block(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(BLOCK_BYTES)]
}

fn clamp(range: Range<usize>, len: usize) -> Range<usize> {
    let end = range.end.min(len);
    range.start.min(end)..end
}

fn subkey(number: usize) -> [u8; 4] {
    (number as u32).to_be_bytes()
}

fn block_number(subkey: &[u8]) -> usize {
    subkey.try_into().map_or(u32::MAX, u32::from_be_bytes) as usize
}
