//! The listpack, Redis's compact sequence of strings and integers.
//!
//! It is its size in four bytes, its number of items in two, the items and an end marker. Each item ends in its own size, for
//! readers that go backwards.

use smallvec::SmallVec;

use super::source::{Item, Source, signed, take};
use super::{DecodeError, ensure};

const HEADER_BYTES: usize = 6;
const END: u8 = 0xff;

/// Reads and validates the items of a listpack.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    items: &'a [u8],
    /// None if there are too many items for the header to count.
    remaining: Option<u16>,
}

impl<'a> Reader<'a> {
    pub fn new(listpack: &'a [u8]) -> Result<Self, DecodeError> {
        let mut items = listpack.strip_suffix(&[END]).ok_or(DecodeError::Corrupt)?;
        ensure(u32::from_le_bytes(items.array()?) as usize == listpack.len())?;
        let remaining = Some(u16::from_le_bytes(items.array()?)).filter(|&count| count != u16::MAX);
        Ok(Self { items, remaining })
    }

    /// Whether all items are read, by both the size and the count in the header.
    pub fn is_done(&self) -> bool {
        self.items.is_empty() && self.remaining.is_none_or(|count| count == 0)
    }

    pub fn item(&mut self) -> Result<Item<'a>, DecodeError> {
        if let Some(remaining) = &mut self.remaining {
            *remaining = remaining.checked_sub(1).ok_or(DecodeError::Corrupt)?;
        }
        let before = self.items.len();
        let item = read_item(&mut self.items)?;
        let size = before - self.items.len();
        self.items = skip_size(self.items, size).ok_or(DecodeError::Corrupt)?;
        Ok(item)
    }

    pub fn integer(&mut self) -> Result<i64, DecodeError> {
        match self.item()? {
            Item::Integer(number) => Ok(number),
            Item::String(_) => Err(DecodeError::Corrupt),
        }
    }

    pub fn count(&mut self) -> Result<usize, DecodeError> {
        usize::try_from(self.integer()?).map_err(|_| DecodeError::Corrupt)
    }
}

fn read_item<'a>(input: &mut &'a [u8]) -> Result<Item<'a>, DecodeError> {
    let first = input.byte()?;
    let len = match first {
        0x00..=0x7f => return Ok(Item::Integer(first.into())),
        0x80..=0xbf => usize::from(first & 0x3f),
        0xc0..=0xdf => return Ok(Item::Integer((i16::from_be_bytes([first, input.byte()?]) << 3 >> 3).into())),
        0xe0..=0xef => u16::from_be_bytes([first & 0x0f, input.byte()?]).into(),
        0xf0 => u32::from_le_bytes(input.array()?) as usize,
        0xf1..=0xf3 => return signed(input, usize::from(first - 0xf1) + 2).map(Item::Integer),
        0xf4 => return signed(input, 8).map(Item::Integer),
        _ => return Err(DecodeError::Corrupt),
    };
    take(input, len).map(Item::String)
}

/// Checks and skips the size at the end of an item. Older servers pad a size whose bits are all set with a leading zero.
fn skip_size(input: &[u8], size: usize) -> Option<&[u8]> {
    let mut expected = encode_size(size);
    if input.first() == Some(&0) && size > 0x7f && (size + 1).is_power_of_two() && (size + 1).ilog2().is_multiple_of(7)
    {
        expected[0] |= 0x80;
        expected.insert(0, 0);
    }
    input.strip_prefix(&expected[..])
}

/// Groups of seven bits, most significant first. All groups but the first have their top bit set.
fn encode_size(size: usize) -> SmallVec<[u8; 8]> {
    let first = size.max(1).ilog2() / 7;
    (0..=first).rev().map(|group| (size >> (7 * group)) as u8 & 0x7f | if group == first { 0 } else { 0x80 }).collect()
}

/// Builds a listpack.
#[derive(Debug)]
pub(crate) struct Writer {
    bytes: Vec<u8>,
    count: u16,
}

impl Writer {
    pub fn new() -> Self {
        Self { bytes: vec![0; HEADER_BYTES], count: 0 }
    }

    pub fn integer(&mut self, number: i64) {
        match number {
            0..=0x7f => self.item(&[number as u8], &[]),
            -0x1000..=0xfff => self.item(&(0xc000 | number as u16 & 0x1fff).to_be_bytes(), &[]),
            _ if i32::try_from(number).is_ok() => self.item(&[0xf3], &number.to_le_bytes()[..4]),
            _ => self.item(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub fn count(&mut self, count: usize) {
        self.integer(count as i64);
    }

    pub fn string(&mut self, bytes: &[u8]) {
        match (bytes.len() as u32).to_le_bytes() {
            [len @ ..0x40, 0, 0, 0] => self.item(&[0x80 | len], bytes),
            [low, high @ ..0x10, 0, 0] => self.item(&[0xe0 | high, low], bytes),
            [a, b, c, d] => self.item(&[0xf0, a, b, c, d], bytes),
        }
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let size = self.bytes.len() as u32;
        self.bytes[..4].copy_from_slice(&size.to_le_bytes());
        self.bytes[4..HEADER_BYTES].copy_from_slice(&self.count.to_le_bytes());
        self.bytes
    }

    fn item(&mut self, header: &[u8], data: &[u8]) {
        for part in [header, data, &encode_size(header.len() + data.len())] {
            self.bytes.extend_from_slice(part);
        }
        self.count = self.count.saturating_add(1);
    }
}
