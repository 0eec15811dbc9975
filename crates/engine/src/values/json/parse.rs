//! Turns JSON text into a node without links. The parser is serde_json, as in Redis, so the error messages are the same.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

use super::FloatType;
use super::draft::MAX_DOCUMENT_BYTES;
use super::node::{self, JsonNode, Nodes, Number, tag};
use crate::commands::CommandError;

/// The most arrays and objects around a value. serde_json has the same limit, so the text of every document can be parsed again.
pub const MAX_NESTING: usize = 127;

/// The longest text of a stored document, in which an escape takes six bytes for one.
pub const MAX_TEXT_BYTES: usize = 6 * MAX_DOCUMENT_BYTES;

/// A value that is not part of a document.
#[derive(Debug)]
pub struct Parsed {
    pub(super) bytes: Vec<u8>,
    /// The number of arrays and objects around its deepest part.
    pub nesting: usize,
}

impl Parsed {
    pub fn new(text: &[u8]) -> Result<Self, CommandError> {
        Self::with_floats(text, None)
    }

    /// Also rounds the numbers with which each array begins to `floats`.
    pub fn with_floats(text: &[u8], floats: Option<FloatType>) -> Result<Self, CommandError> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(CommandError::other("ERR the JSON text is longer than 3 GiB"));
        }
        let (mut bytes, mut input) = (Vec::with_capacity(text.len() + 16), serde_json::Deserializer::from_slice(text));
        let nesting = Builder { output: &mut bytes, floats }.deserialize(&mut input);
        match nesting.and_then(|nesting| input.end().map(|()| nesting)) {
            Ok(nesting) => Ok(Self { bytes, nesting }),
            Err(error) => Err(CommandError::other(error.to_string())),
        }
    }

    pub fn node(&self) -> JsonNode<'_> {
        JsonNode::of(&self.bytes)
    }
}

pub(super) const NOT_UTF8: &str = "is a JSON document that is not valid UTF-8";
pub(super) const TOO_DEEP: &str = "is a JSON document that nests more than 127 arrays and objects";
const OUT_OF_RANGE: &str = "is a JSON document with an unpaired surrogate or a number beyond the range of a double";

/// Why keyval cannot hold a document that another server can. None if keyval can, or if the text
/// does not have the syntax of JSON.
pub fn why_unsupported(text: &[u8]) -> Option<&'static str> {
    // Skipping a value checks neither its depth nor the content of its strings and numbers.
    serde_json::from_slice::<IgnoredAny>(text).ok()?;
    if str::from_utf8(text).is_err() {
        return Some(NOT_UTF8);
    }
    let builder = Builder { output: &mut Vec::new(), floats: None };
    let error = builder.deserialize(&mut serde_json::Deserializer::from_slice(text)).err()?;
    Some(if error.to_string().starts_with("recursion limit") { TOO_DEEP } else { OUT_OF_RANGE })
}

/// Appends one value to `output`, and yields its nesting.
struct Builder<'o> {
    output: &'o mut Vec<u8>,
    floats: Option<FloatType>,
}

impl Builder<'_> {
    fn child(&mut self) -> Builder<'_> {
        Builder { output: &mut *self.output, floats: self.floats }
    }

    /// The length of a node must fit 32 bits.
    fn check_length<E: Error>(&self) -> Result<(), E> {
        u32::try_from(self.output.len()).map(drop).map_err(|_| E::custom("the value is too large"))
    }

    fn scalar<E>(self, tag: u8, body: &[u8]) -> Result<usize, E> {
        node::push(self.output, tag, &[body]);
        Ok(0)
    }

    fn number<E>(self, number: Number) -> Result<usize, E> {
        number.push_to(self.output);
        Ok(0)
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = usize;

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<usize, D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = usize;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<usize, E> {
        self.scalar(tag::NULL, &[])
    }

    fn visit_bool<E: Error>(self, is_true: bool) -> Result<usize, E> {
        self.scalar(JsonNode::boolean(is_true).tag, &[])
    }

    fn visit_i64<E: Error>(self, integer: i64) -> Result<usize, E> {
        self.number(Number::Integer(integer.into()))
    }

    fn visit_u64<E: Error>(self, integer: u64) -> Result<usize, E> {
        self.number(Number::Integer(integer.into()))
    }

    fn visit_f64<E: Error>(self, float: f64) -> Result<usize, E> {
        self.number(Number::Float(float))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<usize, E> {
        self.scalar(tag::STRING, text.as_bytes())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<usize, A::Error> {
        let (body, mut nesting) = (node::open(self.output), 0);
        while let Some(inner) = items.next_element_seed(self.child())? {
            nesting = inner.max(nesting);
        }
        if let Some(floats) = self.floats {
            narrow(self.output, body, floats)
                .ok_or_else(|| A::Error::custom(format_args!("value out of range for {}", floats.name())))?;
        }
        self.check_length::<A::Error>()?;
        node::close(self.output, tag::ARRAY, body);
        Ok(nesting + 1)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<usize, A::Error> {
        let (body, mut nesting) = (node::open(self.output), 0);
        while members.next_key_seed(self.child())?.is_some() {
            nesting = members.next_value_seed(self.child())?.max(nesting);
        }
        self.check_length::<A::Error>()?;
        close_object(self.output, body);
        Ok(nesting + 1)
    }
}

/// Rounds the leading numbers among the items from `body` on. None if one is out of range.
///
/// Redis packs an array until it meets an item that is not a number. It then unpacks the array, and
/// from there on replies with the exact values of the rounded numbers.
fn narrow(output: &mut Vec<u8>, body: usize, floats: FloatType) -> Option<()> {
    let items = output.split_off(body);
    let is_packed = Nodes(&items).all(|item| item.number().is_some());
    let mut rest = &items[..];
    while let Some((item, others)) = JsonNode::split(rest)
        && let Some(number) = item.number()
    {
        let rounded = floats.round(number.to_f64())?;
        Number::Float(if is_packed { floats.replied(rounded) } else { rounded }).push_to(output);
        rest = others;
    }
    output.extend_from_slice(rest);
    Some(())
}

/// Ends an object. A repeated name keeps its first place and its last value.
pub(super) fn close_object(output: &mut Vec<u8>, body: usize) {
    if has_repeated_name(&output[body..]) {
        let members = output.split_off(body);
        let mut last: BTreeMap<&[u8], &[u8]> =
            Nodes(&members).pairs().map(|(name, value)| (name.body, value.bytes)).collect();
        for (name, _) in Nodes(&members).pairs() {
            if let Some(value) = last.remove(name.body) {
                output.extend_from_slice(name.bytes);
                output.extend_from_slice(value);
            }
        }
    }
    node::close(output, tag::OBJECT, body);
}

fn has_repeated_name(members: &[u8]) -> bool {
    let mut names: Vec<&[u8]> = Nodes(members).pairs().map(|(name, _)| name.body).collect();
    names.sort_unstable();
    !names.is_sorted_by(|one, next| one < next)
}
