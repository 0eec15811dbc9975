//! A serde decoder for the CBOR that [`super::check`] accepts.
//!
//! Each struct and enum has a visitor type of its own, and the compiler copies a generic method for each. So the methods
//! for those types call only the part of the visitor that their encoding needs, and the parsing is in functions that are
//! not generic. Numbers and strings have few visitor types, and share `deserialize_any`.
//!
//! The libraries that work this way expect fields to be named, where the packed format numbers them.

use std::fmt::Display;

use half::f16;
use serde::de::value::U64Deserializer;
use serde::de::{self, DeserializeSeed, Visitor};

const NULL: u8 = 0xf6;

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Error(Box<str>);

impl de::Error for Error {
    #[cold]
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string().into())
    }
}

type Result<T> = std::result::Result<T, Error>;

/// An item, without the items that it contains.
enum Head<'de> {
    Unsigned(u64),
    /// Stands for -1 minus this number.
    Negative(u64),
    Bytes(&'de [u8]),
    Text(&'de [u8]),
    /// With its number of elements.
    Array(usize),
    /// With its number of pairs.
    Map(usize),
    Bool(bool),
    Null,
    Float(f32),
    Double(f64),
}

/// How a field or variant is identified.
enum Identifier<'de> {
    Position(u64),
    Name(&'de [u8]),
}

pub(super) struct Decoder<'de> {
    rest: &'de [u8],
    length: usize,
}

impl<'de> Decoder<'de> {
    /// The bytes must have passed [`super::check`], which bounds the recursion.
    pub fn new(bytes: &'de [u8]) -> Self {
        Self { rest: bytes, length: bytes.len() }
    }

    #[cold]
    fn expected(&self, what: &str) -> Error {
        Error(format!("expected {what}, before byte {}", self.length - self.rest.len()).into())
    }

    fn take(&mut self, count: usize) -> Result<&'de [u8]> {
        match self.rest.split_off(..count) {
            Some(taken) => Ok(taken),
            None => Err(self.expected("more bytes")),
        }
    }

    fn head(&mut self) -> Result<Head<'de>> {
        let first = self.take(1)?[0];
        let low = first & 0x1f;
        let argument = match low {
            0..=23 => u64::from(low),
            24..=27 => self.take(1 << (low - 24))?.iter().fold(0, |high, byte| high << 8 | u64::from(*byte)),
            _ => return Err(self.expected("an item with a length")),
        };
        Ok(match (first >> 5, low) {
            (0, _) => Head::Unsigned(argument),
            (1, _) => Head::Negative(argument),
            (2, _) => Head::Bytes(self.take(argument as usize)?),
            (3, _) => Head::Text(self.take(argument as usize)?),
            (4, _) => Head::Array(argument as usize),
            (5, _) => Head::Map(argument as usize),
            (7, 20 | 21) => Head::Bool(low == 21),
            (7, 22) => Head::Null,
            (7, 25) => Head::Float(f16::from_bits(argument as u16).to_f32()),
            (7, 26) => Head::Float(f32::from_bits(argument as u32)),
            (7, 27) => Head::Double(f64::from_bits(argument)),
            _ => return Err(self.expected("a supported kind of item")),
        })
    }

    /// Consumes the next byte if it is this one.
    #[inline]
    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.rest.first() == Some(&byte);
        self.rest = &self.rest[usize::from(is_next)..];
        is_next
    }

    fn text(&self, bytes: &'de [u8]) -> Result<&'de str> {
        str::from_utf8(bytes).map_err(|_| self.expected("UTF-8"))
    }

    fn identifier(&mut self) -> Result<Identifier<'de>> {
        match self.head()? {
            Head::Unsigned(position) => Ok(Identifier::Position(position)),
            Head::Text(name) | Head::Bytes(name) => Ok(Identifier::Name(name)),
            _ => Err(self.expected("a field or variant")),
        }
    }

    fn array(&mut self) -> Result<Items<'_, 'de>> {
        match self.head()? {
            Head::Array(count) => Ok(Items::new(self, count)),
            _ => Err(self.expected("an array")),
        }
    }

    fn map(&mut self) -> Result<Items<'_, 'de>> {
        match self.head()? {
            Head::Map(count) => Ok(Items::new(self, count)),
            _ => Err(self.expected("a map")),
        }
    }

    /// A struct may also be read from the array that a tuple has left.
    fn fields(&mut self, field_count: usize) -> Result<Fields<'_, 'de>> {
        match self.head()? {
            Head::Map(count) => Ok(Fields { items: Items::new(self, count), next_position: None }),
            Head::Array(count) if count <= field_count => {
                Ok(Fields { items: Items::new(self, count), next_position: Some(0) })
            }
            _ => Err(self.expected("a struct")),
        }
    }
}

impl<'de> de::Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.head()? {
            Head::Unsigned(number) => visitor.visit_u64(number),
            Head::Negative(distance) => match i64::try_from(distance) {
                Ok(distance) => visitor.visit_i64(-1 - distance),
                Err(_) => visitor.visit_i128(-1 - i128::from(distance)),
            },
            Head::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Head::Text(bytes) => visitor.visit_borrowed_str(self.text(bytes)?),
            Head::Array(count) => Items::new(self, count).visit_as_sequence(visitor),
            Head::Map(count) => Items::new(self, count).visit_as_map(visitor),
            Head::Bool(value) => visitor.visit_bool(value),
            Head::Null => visitor.visit_unit(),
            Head::Float(number) => visitor.visit_f32(number),
            Head::Double(number) => visitor.visit_f64(number),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.accept(NULL) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value> {
        if self.accept(NULL) { visitor.visit_unit() } else { Err(self.expected("null")) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.array()?.visit_as_sequence(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _length: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &'static str, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.map()?.visit_as_map(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        // A derived visitor reads every field, so none can be left over.
        visitor.visit_map(self.fields(fields.len())?)
    }

    /// A variant with contents is a map of one pair. One without is its identifier alone.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        const MAP_OF_ONE: u8 = 0xa1;
        let has_contents = self.accept(MAP_OF_ONE);
        visitor.visit_enum(Variant { decoder: self, has_contents })
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.identifier()? {
            Identifier::Position(position) => visitor.visit_u64(position),
            Identifier::Name(name) => visitor.visit_bytes(name),
        }
    }
}

/// The elements of an array, or the pairs of a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl<'a, 'de> Items<'a, 'de> {
    fn new(decoder: &'a mut Decoder<'de>, count: usize) -> Self {
        Self { decoder, left: count }
    }

    fn visit_as_sequence<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        let value = visitor.visit_seq(&mut self)?;
        self.end()?;
        Ok(value)
    }

    fn visit_as_map<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        let value = visitor.visit_map(&mut self)?;
        self.end()?;
        Ok(value)
    }

    fn end(&self) -> Result<()> {
        if self.left == 0 { Ok(()) } else { Err(self.decoder.expected("fewer items")) }
    }

    fn next<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.decoder).map(Some)
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        self.next(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        self.next(seed)
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

/// The fields of a struct.
struct Fields<'a, 'de> {
    items: Items<'a, 'de>,
    /// Present if the fields are the elements of an array, and so have no identifiers.
    next_position: Option<u64>,
}

impl<'de> de::MapAccess<'de> for Fields<'_, 'de> {
    type Error = Error;

    fn next_key_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        match &mut self.next_position {
            Some(next) if self.items.left > 0 => {
                self.items.left -= 1;
                let position = std::mem::replace(next, *next + 1);
                seed.deserialize(U64Deserializer::new(position)).map(Some)
            }
            _ => self.items.next(seed),
        }
    }

    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value> {
        seed.deserialize(&mut *self.items.decoder)
    }
}

struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_contents: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn contents(self) -> Result<&'a mut Decoder<'de>> {
        if self.has_contents { Ok(self.decoder) } else { Err(self.decoder.expected("a variant with contents")) }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self)> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        if !self.has_contents || self.decoder.accept(NULL) { Ok(()) } else { Err(self.decoder.expected("null")) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.contents()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_tuple(self.contents()?, length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_struct(self.contents()?, "", fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fmt::Debug;
    use std::time::Duration;

    use bytes::Bytes;
    use proptest::prelude::*;
    use serde::de::DeserializeOwned;
    use serde::{Deserialize, Serialize};

    use crate::codec::{MAX_DEPTH, check, decode, encode};

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Unit;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Pair(u8, Option<char>);

    /// Every form of serde's data model.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Bare,
        Newtype(Option<Box<Shape>>),
        Tuple(i64, u64, bool),
        Struct { text: String, bytes: Bytes, pair: Pair, unit: Unit, nothing: () },
        Numbers(f32, f64, i8),
        Sequence(Vec<Shape>),
        Map(BTreeMap<u16, Result<Shape, String>>),
    }

    fn shapes() -> impl Strategy<Value = Shape> {
        let floats = prop_oneof![any::<i8>().prop_map(f32::from), any::<f32>()];
        let leaves = prop_oneof![
            Just(Shape::Bare),
            any::<(i64, u64, bool)>().prop_map(|(a, b, c)| Shape::Tuple(a, b, c)),
            (floats, any::<f64>(), any::<i8>()).prop_map(|(a, b, c)| Shape::Numbers(a, b, c)),
            any::<(String, Vec<u8>, u8, Option<char>)>().prop_map(|(text, bytes, number, letter)| {
                Shape::Struct { text, bytes: bytes.into(), pair: Pair(number, letter), unit: Unit, nothing: () }
            }),
        ];
        leaves.prop_recursive(3, 12, 4, |inner| {
            prop_oneof![
                prop::option::of(inner.clone().prop_map(Box::new)).prop_map(Shape::Newtype),
                prop::collection::vec(inner.clone(), 0..4).prop_map(Shape::Sequence),
                prop::collection::btree_map(any::<u16>(), prop::result::maybe_ok(inner, ".?"), 0..3)
                    .prop_map(Shape::Map),
            ]
        })
    }

    /// Whatever serde_cbor reads, but for its legacy form of enums, which no release has written.
    fn assert_reads_like_serde_cbor<T: DeserializeOwned + Debug>(bytes: &[u8]) {
        let expected = T::deserialize(&mut serde_cbor::Deserializer::from_slice(bytes).disable_legacy_enums());
        let decoded = decode::<T>(bytes);
        if let (Ok(()), Ok(expected)) = (check(bytes, MAX_DEPTH), expected) {
            // As text, because a NaN is not equal to itself.
            assert_eq!(format!("{decoded:?}"), format!("Ok({expected:?})"));
        }
    }

    proptest! {
        #[test]
        fn every_shape_is_read_back_and_a_damaged_one_as_serde_cbor_reads_it(
            shape in shapes(),
            offset in any::<prop::sample::Index>(),
        ) {
            let mut bytes = encode(&shape);
            prop_assert_eq!(decode::<Shape>(&bytes), Ok(shape));
            let offset = offset.index(bytes.len());
            for byte in 0..=u8::MAX {
                bytes[offset] = byte;
                assert_reads_like_serde_cbor::<Shape>(&bytes);
            }
        }
    }

    #[test]
    fn a_struct_is_read_from_named_fields_and_from_a_tuple() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Grown {
            old: u8,
            #[serde(default)]
            new: u8,
        }
        let named = serde_cbor::to_vec(&(Grown { old: 1, new: 2 }, Duration::from_millis(1500))).unwrap();
        assert_eq!(decode(&named), Ok((Grown { old: 1, new: 2 }, Duration::from_millis(1500))));
        assert_eq!(decode(&encode(&(1, 2))), Ok(Grown { old: 1, new: 2 }));
        assert_eq!(decode(&encode(&(1,))), Ok(Grown { old: 1, new: 0 }));
        assert!(decode::<Grown>(&encode(&(1, 2, 3))).is_err());
    }

    #[test]
    fn a_value_of_another_shape_is_refused() {
        assert!(decode::<(u8, u8)>(&encode(&(1, 2, 3))).is_err());
        assert!(decode::<Vec<u8>>(&encode(&"text")).is_err());
        assert!(decode::<u8>(&encode(&256)).is_err());
        assert!(decode::<String>(&[0x61, 0xff]).is_err());
        assert!(decode::<Shape>(&encode(&1)).is_err(), "the variant lacks its contents");
        assert!(decode::<Shape>(&[0xa1, 0, 0]).is_err(), "the variant has none");
    }
}
