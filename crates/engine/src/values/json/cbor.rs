//! Reads a document from CBOR (RFC 8949) with little-endian typed arrays (RFC 8746), the binary form in Redis's dumps.

use super::draft::MAX_DOCUMENT_BYTES;
use super::node::{self, JsonNode, Number, tag};
use super::parse::{MAX_NESTING, NOT_UTF8, TOO_DEEP, close_object};
use super::{FloatType, Parsed};
use crate::rdb::DecodeError;

/// RFC 8746 has no tag for an array of bfloat16, so Redis uses this one.
const BRAIN_ARRAY: u64 = 0x1_0000;

/// The input must be exactly one value that JSON can express.
pub(super) fn decode(input: &[u8]) -> Result<Parsed, DecodeError> {
    if input.len() > MAX_DOCUMENT_BYTES {
        return Err(DecodeError::TooLarge);
    }
    let mut reader = Reader { input, output: Vec::new(), unsupported: None };
    match reader.value(MAX_NESTING) {
        Some(nesting) if reader.input.is_empty() => Ok(Parsed { bytes: reader.output, nesting }),
        _ => Err(reader.unsupported.map_or(DecodeError::Corrupt, DecodeError::Unsupported)),
    }
}

struct Reader<'i> {
    input: &'i [u8],
    output: Vec<u8>,
    /// Why reading has stopped, unless the input is damaged.
    unsupported: Option<&'static str>,
}

impl<'i> Reader<'i> {
    fn take(&mut self, len: u64) -> Option<&'i [u8]> {
        let (taken, rest) = self.input.split_at_checked(len.try_into().ok()?)?;
        self.input = rest;
        Some(taken)
    }

    /// The major type, the additional information and the argument.
    fn head(&mut self) -> Option<(u8, u8, u64)> {
        let first = self.take(1)?[0];
        let (major, info) = (first >> 5, first & 0x1f);
        let argument = match info {
            0..=23 => u64::from(info),
            24..=27 => self.take(1 << (info - 24))?.iter().fold(0, |high: u64, byte| (high << 8) | u64::from(*byte)),
            _ => return None,
        };
        Some((major, info, argument))
    }

    /// Returns the value's nesting, which is at most `room`.
    fn value(&mut self, room: usize) -> Option<usize> {
        match self.head()? {
            (0, _, number) => Number::Integer(number.into()).push_to(&mut self.output),
            (1, _, number) => Number::Integer((-1 - i64::try_from(number).ok()?).into()).push_to(&mut self.output),
            (3, _, len) => self.text(len)?,
            (4..=6, _, _) if room == 0 => return self.refuse(TOO_DEEP),
            (4, _, len) => return self.container(tag::ARRAY, len, room - 1),
            (5, _, len) => return self.container(tag::OBJECT, len, room - 1),
            (6, _, array_tag) => return self.typed_array(array_tag).map(|()| 1),
            (7, info @ (20 | 21), _) => self.output.extend_from_slice(JsonNode::boolean(info == 21).bytes),
            (7, 22, _) => self.output.extend_from_slice(JsonNode::NULL.bytes),
            (7, info @ 25..=27, bits) => {
                let float =
                    [FloatType::Half, FloatType::Single, FloatType::Double][usize::from(info - 25)].decode(bits);
                self.float(FloatType::Double, float);
            }
            _ => return None,
        }
        Some(0)
    }

    fn refuse<T>(&mut self, why: &'static str) -> Option<T> {
        self.unsupported = Some(why);
        None
    }

    /// Arithmetic can overflow an item of a packed array, for which Redis then replies null.
    fn float(&mut self, floats: FloatType, value: f64) {
        match value.is_finite() {
            true => Number::Float(floats.replied(value)).push_to(&mut self.output),
            false => self.output.extend_from_slice(JsonNode::NULL.bytes),
        }
    }

    fn text(&mut self, len: u64) -> Option<()> {
        let Ok(text) = str::from_utf8(self.take(len)?) else { return self.refuse(NOT_UTF8) };
        node::push(&mut self.output, tag::STRING, &[text.as_bytes()]);
        Some(())
    }

    fn container(&mut self, kind: u8, len: u64, room: usize) -> Option<usize> {
        let (body, mut nesting) = (node::open(&mut self.output), 0);
        for _ in 0..len {
            if kind == tag::OBJECT {
                let (3, _, name_len) = self.head()? else { return None };
                self.text(name_len)?;
            }
            nesting = self.value(room)?.max(nesting);
        }
        match kind {
            tag::OBJECT => close_object(&mut self.output, body),
            _ => node::close(&mut self.output, kind, body),
        }
        Some(nesting + 1)
    }

    fn typed_array(&mut self, array_tag: u64) -> Option<()> {
        let (width, floats): (usize, _) = match array_tag {
            64 | 69..=72 | 77..=79 => (1 << (array_tag & 3), None),
            84 => (2, Some(FloatType::Half)),
            85 => (4, Some(FloatType::Single)),
            86 => (8, Some(FloatType::Double)),
            BRAIN_ARRAY => (2, Some(FloatType::Brain)),
            _ => return None,
        };
        let (2, _, len) = self.head()? else { return None };
        let items = self.take(len).filter(|items| items.len().is_multiple_of(width))?;
        let (body, unused_bits) = (node::open(&mut self.output), 64 - 8 * width);
        for item in items.chunks(width) {
            let bits = item.iter().rev().fold(0, |high: u64, byte| (high << 8) | u64::from(*byte));
            let signed = ((bits << unused_bits) as i64) >> unused_bits;
            match floats {
                Some(floats) => self.float(floats, floats.decode(bits)),
                None if array_tag & 8 == 0 => Number::Integer(bits.into()).push_to(&mut self.output),
                None => Number::Integer(signed.into()).push_to(&mut self.output),
            }
        }
        node::close(&mut self.output, tag::ARRAY, body);
        Some(())
    }
}
