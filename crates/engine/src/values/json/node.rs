//! The encoding of one value. Decoding never panics: damaged bytes read as null, or as a shorter array or object.

use std::cmp::Ordering;

pub mod tag {
    pub const NULL: u8 = 0;
    pub const FALSE: u8 = 1;
    pub const TRUE: u8 = 2;
    pub const INTEGER: u8 = 3;
    pub const FLOAT: u8 = 4;
    pub const STRING: u8 = 5;
    pub const ARRAY: u8 = 6;
    pub const OBJECT: u8 = 7;
    pub const BRANCH: u8 = 8;
    pub const LONG_STRING: u8 = 9;
    pub const PAGE: u8 = 10;
    pub const LARGE_OBJECT: u8 = 11;
}

/// Set in a tag that a length of four bytes follows.
const WIDE: u8 = 0x80;
const WIDE_HEADER_BYTES: usize = 5;

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Null,
    Boolean,
    Integer,
    Float,
    String,
    Array,
    Object,
}

impl Type {
    /// What `JSON.TYPE` replies.
    pub fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Float => "number",
            Self::String => "string",
            Self::Array => "array",
            Self::Object => "object",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// It fits 64 bits, signed or unsigned.
    Integer(i128),
    /// It is finite.
    Float(f64),
}

impl Number {
    pub fn to_f64(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Float(float) => float,
        }
    }

    pub fn as_i64(self) -> Option<i64> {
        match self {
            Self::Integer(integer) => integer.try_into().ok(),
            Self::Float(_) => None,
        }
    }

    pub fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Integer(one), Self::Integer(other)) => Some(one.cmp(&other)),
            _ => self.to_f64().partial_cmp(&other.to_f64()),
        }
    }

    pub fn push_to(self, output: &mut Vec<u8>) {
        match self {
            Self::Integer(integer) => {
                let sign_bits = if integer < 0 { integer.leading_ones() } else { integer.leading_zeros() };
                let len = (i128::BITS - sign_bits) as usize / 8 + 1;
                push(output, tag::INTEGER, &[&integer.to_le_bytes()[..len]]);
            }
            Self::Float(float) => push(output, tag::FLOAT, &[&float.to_le_bytes()]),
        }
    }

    pub fn to_node(self) -> Vec<u8> {
        let mut node = Vec::new();
        self.push_to(&mut node);
        node
    }
}

/// Stands for a value that is stored in elements of the collection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    pub id: u64,
    /// The number of bytes, items or members.
    pub len: usize,
}

impl Link {
    pub fn to_node(self, tag: u8) -> Vec<u8> {
        encode(tag, &[&self.id.to_le_bytes(), &(self.len as u64).to_le_bytes()])
    }
}

/// An encoded value. What is behind a link is read through its [`Document`](super::Document).
#[derive(Clone, Copy, Debug)]
pub struct JsonNode<'a> {
    pub(super) tag: u8,
    pub(super) body: &'a [u8],
    /// The whole encoding.
    pub bytes: &'a [u8],
}

impl<'a> JsonNode<'a> {
    pub const NULL: Self = Self { tag: tag::NULL, body: &[], bytes: &[tag::NULL, 0] };
    pub const EMPTY_ARRAY: Self = Self { tag: tag::ARRAY, body: &[], bytes: &[tag::ARRAY, 0] };
    pub const EMPTY_OBJECT: Self = Self { tag: tag::OBJECT, body: &[], bytes: &[tag::OBJECT, 0] };

    pub fn boolean(is_true: bool) -> Self {
        Self::of(if is_true { &[tag::TRUE, 0] } else { &[tag::FALSE, 0] })
    }

    /// The node with which `bytes` begin.
    #[inline]
    pub fn of(bytes: &'a [u8]) -> Self {
        Self::split(bytes).map_or(Self::NULL, |(node, _)| node)
    }

    /// The first node, and the bytes after it.
    #[inline(always)]
    pub(super) fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (first, len, rest) = match bytes {
            [first, len, rest @ ..] if first & WIDE == 0 => (*first, usize::from(*len), rest),
            [first, a, b, c, d, rest @ ..] => (*first, u32::from_le_bytes([*a, *b, *c, *d]) as usize, rest),
            _ => return None,
        };
        let (body, rest) = rest.split_at_checked(len)?;
        Some((Self { tag: first & !WIDE, body, bytes: &bytes[..bytes.len() - rest.len()] }, rest))
    }

    #[inline]
    pub fn kind(self) -> Type {
        match self.tag {
            tag::FALSE | tag::TRUE => Type::Boolean,
            tag::INTEGER => Type::Integer,
            tag::FLOAT => Type::Float,
            tag::STRING | tag::LONG_STRING => Type::String,
            tag::ARRAY | tag::PAGE => Type::Array,
            tag::OBJECT | tag::LARGE_OBJECT => Type::Object,
            _ => Type::Null,
        }
    }

    pub fn is_true(self) -> bool {
        self.tag == tag::TRUE
    }

    pub fn number(self) -> Option<Number> {
        match self.tag {
            tag::INTEGER => {
                let sign = if *self.body.last()? >= 0x80 { -1 } else { 0 };
                let bytes = self.body.iter().rev();
                Some(Number::Integer(bytes.fold(sign, |high: i128, byte| (high << 8) | i128::from(*byte))))
            }
            tag::FLOAT => Some(Number::Float(f64::from_le_bytes(*self.body.first_chunk()?))),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn link(self) -> Option<Link> {
        if self.tag < tag::LONG_STRING {
            return None;
        }
        let (id, len) = self.body.split_first_chunk()?;
        Some(Link { id: u64::from_le_bytes(*id), len: u64::from_le_bytes(*len.first_chunk()?) as usize })
    }

    /// The nodes in the body of an array, object or branch.
    #[inline]
    pub(super) fn children(self) -> Nodes<'a> {
        Nodes(if matches!(self.tag, tag::ARRAY | tag::OBJECT | tag::BRANCH) { self.body } else { &[] })
    }
}

/// Consecutive nodes. The field is the bytes that are left.
#[derive(Clone, Debug, Default)]
pub struct Nodes<'a>(pub &'a [u8]);

impl<'a> Nodes<'a> {
    /// The name and the value of the next member.
    #[inline(always)]
    pub fn next_pair(&mut self) -> Option<(JsonNode<'a>, JsonNode<'a>)> {
        Some((self.next()?, self.next()?))
    }

    pub fn pairs(mut self) -> impl Iterator<Item = (JsonNode<'a>, JsonNode<'a>)> {
        std::iter::from_fn(move || self.next_pair())
    }

    /// Advances past the member with this name, and returns its name and value.
    #[inline]
    pub fn find_member(&mut self, wanted: &[u8]) -> Option<(JsonNode<'a>, JsonNode<'a>)> {
        loop {
            let (name, value) = self.next_pair()?;
            // Names often share a prefix, so the last byte rejects most of them cheaply.
            if name.body.last() == wanted.last() && name.body == wanted {
                return Some((name, value));
            }
        }
    }
}

impl<'a> Iterator for Nodes<'a> {
    type Item = JsonNode<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<JsonNode<'a>> {
        let (node, rest) = JsonNode::split(self.0)?;
        self.0 = rest;
        Some(node)
    }
}

/// Appends a node whose body is the concatenation of `parts`.
#[inline]
pub fn push(output: &mut Vec<u8>, tag: u8, parts: &[&[u8]]) {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    output.reserve(WIDE_HEADER_BYTES + len);
    match u8::try_from(len) {
        Ok(len) => output.extend_from_slice(&[tag, len]),
        Err(_) => output.extend_from_slice(&wide_header(tag, len)),
    }
    parts.iter().for_each(|part| output.extend_from_slice(part));
}

/// The node whose body is the concatenation of `parts`.
#[inline]
pub fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut node = Vec::new();
    push(&mut node, tag, parts);
    node
}

/// Begins a node whose length is not known yet. Returns the position for [`close`].
pub fn open(output: &mut Vec<u8>) -> usize {
    output.extend_from_slice(&[0; WIDE_HEADER_BYTES]);
    output.len()
}

/// Ends the node whose body begins at `body`.
pub fn close(output: &mut Vec<u8>, tag: u8, body: usize) {
    let (start, len) = (body - WIDE_HEADER_BYTES, output.len() - body);
    match u8::try_from(len) {
        Ok(len) => {
            output[start..start + 2].copy_from_slice(&[tag, len]);
            output.drain(start + 2..body);
        }
        Err(_) => output[start..body].copy_from_slice(&wide_header(tag, len)),
    }
}

fn wide_header(tag: u8, len: usize) -> [u8; WIDE_HEADER_BYTES] {
    let [a, b, c, d] = u32::try_from(len).expect("the parsers bound the length of a node").to_le_bytes();
    [tag | WIDE, a, b, c, d]
}
