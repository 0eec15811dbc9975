//! The encodings that pack a small collection into one string. Each function validates one and appends its strings to a list.

use bytes::Bytes;

use super::source::{Budget, Item, Source, signed, take};
use super::{DecodeError, ensure, listpack};

/// Ends a ziplist or a zipmap.
const END: u8 = 0xff;

/// In a ziplist or a zipmap, announces a length of four bytes.
const LONG_LENGTH: u8 = 0xfe;

/// The signature that the functions of this module share.
pub(crate) type Unpack = fn(&[u8], &mut Budget, &mut Vec<Bytes>) -> Result<(), DecodeError>;

/// See [`listpack`](mod@listpack).
pub(crate) fn listpack(packed: &[u8], budget: &mut Budget, strings: &mut Vec<Bytes>) -> Result<(), DecodeError> {
    let mut reader = listpack::Reader::new(packed)?;
    while !reader.is_done() {
        strings.push(budget.own(reader.item()?)?);
    }
    Ok(())
}

/// An intset is a width, a count, and that many ascending integers.
pub(crate) fn intset(mut packed: &[u8], budget: &mut Budget, strings: &mut Vec<Bytes>) -> Result<(), DecodeError> {
    let width = u32::from_le_bytes(packed.array()?) as usize;
    ensure(matches!(width, 2 | 4 | 8))?;
    let mut previous = None;
    for _ in 0..u32::from_le_bytes(packed.array()?) {
        let number = signed(&mut packed, width)?;
        ensure(previous.replace(number) < Some(number))?;
        strings.push(budget.own(Item::Integer(number))?);
    }
    ensure(packed.is_empty())
}

/// A ziplist is its size, the offset of its last item, a count and the items. Each item begins with the size of the one before.
pub(crate) fn ziplist(packed: &[u8], budget: &mut Budget, strings: &mut Vec<Bytes>) -> Result<(), DecodeError> {
    let mut input = packed.strip_suffix(&[END]).ok_or(DecodeError::Corrupt)?;
    ensure(u32::from_le_bytes(input.array()?) as usize == packed.len())?;
    let last_offset = u32::from_le_bytes(input.array()?) as usize;
    let count = u16::from_le_bytes(input.array()?);
    let (first, mut previous_size) = (strings.len(), 0);
    while !input.is_empty() {
        let before = input.len();
        ensure(zip_length(&mut input)? == previous_size)?;
        strings.push(budget.own(ziplist_item(&mut input)?)?);
        previous_size = before - input.len();
    }
    ensure(last_offset == packed.len() - 1 - previous_size)?;
    ensure(count == u16::MAX || usize::from(count) == strings.len() - first)
}

fn ziplist_item<'a>(input: &mut &'a [u8]) -> Result<Item<'a>, DecodeError> {
    let first = input.byte()?;
    let len = match first {
        0x00..=0x3f => usize::from(first),
        0x40..=0x7f => u16::from_be_bytes([first & 0x3f, input.byte()?]).into(),
        0x80..=0xbf => u32::from_be_bytes(input.array()?) as usize,
        0xfe => return signed(input, 1).map(Item::Integer),
        0xc0 => return signed(input, 2).map(Item::Integer),
        0xf0 => return signed(input, 3).map(Item::Integer),
        0xd0 => return signed(input, 4).map(Item::Integer),
        0xe0 => return signed(input, 8).map(Item::Integer),
        0xf1..=0xfd => return Ok(Item::Integer((first - 0xf1).into())),
        _ => return Err(DecodeError::Corrupt),
    };
    take(input, len).map(Item::String)
}

/// A zipmap is a count, and names and values with their lengths. A value may be followed by unused bytes.
pub(crate) fn zipmap(packed: &[u8], budget: &mut Budget, strings: &mut Vec<Bytes>) -> Result<(), DecodeError> {
    let mut input = packed.strip_suffix(&[END]).ok_or(DecodeError::Corrupt)?;
    let (first, count) = (strings.len(), input.byte()?);
    while !input.is_empty() {
        let name_len = zip_length(&mut input)?;
        strings.push(budget.own(Item::String(take(&mut input, name_len)?))?);
        let (value_len, unused) = (zip_length(&mut input)?, input.byte()?);
        strings.push(budget.own(Item::String(take(&mut input, value_len)?))?);
        take(&mut input, unused.into())?;
    }
    ensure(count == LONG_LENGTH || 2 * usize::from(count) == strings.len() - first)
}

fn zip_length(input: &mut &[u8]) -> Result<usize, DecodeError> {
    match input.byte()? {
        END => Err(DecodeError::Corrupt),
        LONG_LENGTH => Ok(u32::from_le_bytes(input.array()?) as usize),
        short => Ok(short.into()),
    }
}
