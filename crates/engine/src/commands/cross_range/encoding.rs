//! The fields of which batches and stored intents are made. Reading them allocates nothing.
//!
//! A number is LEB128. A string is its length as a number, and its bytes. A *section* is a string whose length takes four
//! big-endian bytes, so that it can be filled in afterwards.

use std::ops::DerefMut;

use bytes::BufMut;
use keyval_messages::changes::{Reader, put_number};
use keyval_types::RangeId;
use serde::{Serialize, Serializer};

/// Encoded fields that have yet to be read. The methods return None if the input is malformed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    pub fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    #[inline]
    pub fn number(&mut self) -> Option<u64> {
        let mut reader = Reader::new(self.0);
        let number = reader.number()?;
        self.0 = &self.0[reader.offset()..];
        Some(number)
    }

    pub fn range(&mut self) -> Option<RangeId> {
        self.array().map(u16::from_be_bytes).map(RangeId)
    }

    #[inline]
    pub fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..length)
    }

    pub fn section(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_be_bytes(self.array()?);
        self.0.split_off(..length as usize)
    }
}

#[inline]
pub(super) fn put_string(output: &mut impl BufMut, string: &[u8]) {
    put_number(output, string.len() as u64);
    output.put_slice(string);
}

/// Appends a section with what `fill` appends.
pub(super) fn put_section<B, T>(output: &mut B, fill: impl FnOnce(&mut B) -> T) -> T
where
    B: BufMut + DerefMut<Target = [u8]>,
{
    output.put_u32(0);
    let start = output.len();
    let result = fill(output);
    let length = u32::try_from(output.len() - start).expect("a transaction is smaller than 4 GiB");
    output[start - 4..start].copy_from_slice(&length.to_be_bytes());
    result
}

/// Range ids, each in two big-endian bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeList<'a>(&'a [[u8; 2]]);

impl<'a> RangeList<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (ranges, []) = bytes.as_chunks() else { return None };
        Some(Self(ranges))
    }

    /// Whether the list has this range. It must be in ascending order.
    pub fn contains(self, range: RangeId) -> bool {
        self.0.binary_search(&range.0.to_be_bytes()).is_ok()
    }

    /// The ranges, in order.
    pub fn iter(self) -> impl ExactSizeIterator<Item = RangeId> + Clone + use<'a> {
        self.0.iter().map(|range| RangeId(u16::from_be_bytes(*range)))
    }
}

impl Serialize for RangeList<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

/// The ranges of a transaction that has prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Participants<'a> {
    /// The range that decides whether the transaction commits if its coordinator cannot. It is one of the anchors.
    pub primary: RangeId,
    /// One range of each write that prepares the transaction. It has committed once all of them have their intents.
    pub anchors: RangeList<'a>,
    /// All ranges.
    pub ranges: RangeList<'a>,
}

impl<'a> Participants<'a> {
    /// Appends the encoding.
    pub fn put(
        primary: RangeId,
        anchors: impl ExactSizeIterator<Item = RangeId>,
        ranges: &[RangeId],
        output: &mut impl BufMut,
    ) {
        output.put_u16(primary.0);
        put_number(output, 2 * anchors.len() as u64);
        anchors.chain(ranges.iter().copied()).for_each(|range| output.put_u16(range.0));
    }

    /// The inverse of [`Participants::put`].
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut input = Input(bytes);
        let primary = input.range()?;
        let anchors = RangeList::parse(input.string()?)?;
        Some(Self { primary, anchors, ranges: RangeList::parse(input.0)? })
    }
}
