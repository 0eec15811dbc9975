//! A filter as a flat sequence of items: its header, then the chunks that have a bit set, in order.
//!
//! The types are also the export format. Each layer is cut into chunks of 4 KiB from its start, and a chunk has no trailing zeros.
//! So equal filters have equal items, and `BF.LOADCHUNK` takes each item as it is.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::header::{Header, MAX_BYTES, MAX_LAYERS};
use super::trim_zeros;
use crate::rdb::DecodeError;
use crate::values::Item;
use crate::values::scalars::Blob;

const CHUNK_BYTES: usize = 4 << 10;

/// One item of a Bloom filter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BloomItem {
    /// What `BF.SCANDUMP` replies first.
    Header(Blob),
    /// Some of the bits.
    Chunk(Chunk),
}

/// Consecutive bytes of one layer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields offset and bytes")]
pub struct Chunk {
    /// Where it begins among the bytes of all layers.
    pub offset: u32,
    /// Its bytes.
    pub bytes: Blob,
}

impl BloomItem {
    pub(super) fn bytes(&self) -> &Blob {
        match self {
            Self::Header(bytes) | Self::Chunk(Chunk { bytes, .. }) => bytes,
        }
    }

    /// The iterator with which `BF.LOADCHUNK` takes the item.
    pub(super) fn iterator(&self) -> u64 {
        match self {
            Self::Header(_) => 1,
            Self::Chunk(chunk) => 1 + u64::from(chunk.offset) + chunk.bytes.len() as u64,
        }
    }
}

impl Item for BloomItem {
    fn blobs(&self) -> impl Iterator<Item = &Blob> {
        [self.bytes()].into_iter()
    }
}

/// The header, if the items begin with a valid one.
pub(super) fn header(items: &[BloomItem]) -> Option<Header> {
    let BloomItem::Header(bytes) = items.first()? else { return None };
    Header::decode(bytes).ok()
}

/// The offset and the bytes of each chunk.
pub(super) fn chunks(items: &[BloomItem]) -> impl Iterator<Item = (usize, &[u8])> {
    items.iter().filter_map(|item| match item {
        BloomItem::Header(_) => None,
        BloomItem::Chunk(chunk) => Some((chunk.offset as usize, &chunk.bytes[..])),
    })
}

/// The items of a filter whose bytes are zeros outside of `pieces`. These have ascending offsets, and do not overlap.
pub(super) fn of(header: &Header, pieces: impl Iterator<Item = (usize, impl AsRef<[u8]>)>) -> Vec<BloomItem> {
    let mut chunks: Vec<(usize, Vec<u8>)> = Vec::new();
    for (mut offset, piece) in pieces {
        let mut rest = piece.as_ref();
        while !rest.is_empty()
            && let Some(span) = chunk_at(header, offset)
        {
            let (part, others) = rest.split_at(rest.len().min(span.end - offset));
            let used = trim_zeros(part);
            if !used.is_empty() {
                if chunks.last().is_none_or(|(start, _)| *start != span.start) {
                    chunks.push((span.start, Vec::new()));
                }
                let (_, chunk) = chunks.last_mut().expect("the chunk was begun");
                chunk.resize(offset - span.start, 0);
                chunk.extend_from_slice(used);
            }
            (offset, rest) = (offset + part.len(), others);
        }
    }
    let chunks =
        chunks.into_iter().map(|(offset, bytes)| Chunk { offset: offset as u32, bytes: Blob::copy_of(&bytes) });
    std::iter::once(BloomItem::Header(Blob(header.encode().into()))).chain(chunks.map(BloomItem::Chunk)).collect()
}

/// Checks that imported items are those of a filter.
pub(super) fn check(items: &[BloomItem]) -> Result<(), String> {
    let [BloomItem::Header(header), rest @ ..] = items else {
        return Err("a Bloom filter must begin with its header".into());
    };
    let header = Header::decode(header).map_err(|error| match error {
        DecodeError::TooLarge => format!("a Bloom filter has at most {} MiB in {MAX_LAYERS} layers", MAX_BYTES >> 20),
        _ => "the header of the Bloom filter is invalid".into(),
    })?;
    let mut end = 0;
    for item in rest {
        let BloomItem::Chunk(Chunk { offset, bytes }) = item else {
            return Err("a Bloom filter has only one header".into());
        };
        let start = *offset as usize;
        let is_aligned = chunk_at(&header, start).is_some_and(|span| span.start == start && bytes.len() <= span.len());
        if start < end || !is_aligned || bytes.last().is_none_or(|last| *last == 0) {
            return Err(format!(
                "the chunk at offset {offset} is invalid: chunks are in order, each is one of the 4 KiB parts of a layer, \
                 and none is empty or ends with a zero"
            ));
        }
        end = start + bytes.len();
    }
    Ok(())
}

/// The offsets of the chunk that has the byte at `offset`.
fn chunk_at(header: &Header, offset: usize) -> Option<Range<usize>> {
    let layer = header.span_at(offset)?;
    let start = offset - (offset - layer.start) % CHUNK_BYTES;
    Some(start..layer.end.min(start + CHUNK_BYTES))
}
