//! The RDB encodings of Redis 8.10 for hashes that share the names of their fields, which it calls a template.
//!
//! A file defines each template in a record of its own, before the keys that refer to it by id. A `DUMP` payload includes its
//! template instead. No field of such a hash has an expiry.
//!
//! | Encoding | Layout |
//! |---|---|
//! | A template's record | The id, a count, and that many names |
//! | An included template | 0 and a listpack of the names; or 1, a count, and that many names |
//! | Listpack | An included template, and a listpack of an unused id and the values |
//! | Listpack with a reference | A listpack of the id and the values |
//! | Array | An included template, and one value for each name |
//! | Array with a reference | The id, and one value for each name |

use std::sync::Arc;

use bytes::Bytes;

use super::Field;
use crate::rdb::{DecodeError, Decoder, Parts, Source, are_distinct, compact, ensure, tag, unsigned};
use crate::values::scalars::Blob;
use keyval_resp as resp;

/// The forms of an included template.
const PACKED_NAMES: u64 = 0;
const PLAIN_NAMES: u64 = 1;

type Names = Arc<[Bytes]>;

/// The position within an array that is read in parts.
#[derive(Default)]
struct Position {
    names: Option<Names>,
    next: usize,
}

impl<S: Source> Decoder<S> {
    /// Reads the record that defines a hash template, and keeps it for the keys that follow.
    ///
    /// # Errors
    /// When it is invalid or too large, or its id is taken.
    pub fn hash_template(&mut self) -> Result<(), DecodeError> {
        self.renew_budget();
        let id = self.number()?;
        let names = validate(self.repeat(Self::element)?)?;
        ensure(self.templates.insert(id, names).is_none())
    }
}

pub(super) fn listpack(decoder: &mut Decoder<impl Source>, tag: u8) -> Result<Vec<Field>, DecodeError> {
    let included = if tag == tag::REDIS_TEMPLATE_LISTPACK { Some(included(decoder)?) } else { None };
    let mut values = decoder.packed(compact::listpack)?.into_iter();
    let id = values.next().and_then(|id| resp::integer(&id)).ok_or(DecodeError::Corrupt)?;
    let names = match included {
        Some(names) => names,
        None => defined(decoder, unsigned(id)?)?,
    };
    ensure(values.len() == names.len())?;
    names.iter().zip(values).map(|(name, value)| field(decoder, name, value)).collect()
}

pub(super) fn array(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Vec<Field>, DecodeError> {
    let Position { names, mut next } = std::mem::take(parts.state::<Position>());
    let names = match names {
        Some(names) => names,
        None => start_array(decoder, parts)?,
    };
    let fields = decoder.items(parts, |decoder| {
        let value = decoder.element()?;
        next += 1;
        field(decoder, &names[next - 1], value)
    })?;
    *parts.state::<Position>() = Position { names: Some(names), next };
    Ok(fields)
}

/// Reads what precedes the values of an array.
fn start_array(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Names, DecodeError> {
    let names = if parts.tag == tag::REDIS_TEMPLATE_ARRAY {
        included(decoder)?
    } else {
        let id = decoder.number()?;
        defined(decoder, id)?
    };
    parts.expect_items(names.len());
    Ok(names)
}

fn defined(decoder: &Decoder<impl Source>, id: u64) -> Result<Names, DecodeError> {
    decoder.templates.get(&id).cloned().ok_or(DecodeError::Corrupt)
}

/// Reads the template with which a value begins. Its names are refunded, because [`field`] charges each.
fn included(decoder: &mut Decoder<impl Source>) -> Result<Names, DecodeError> {
    let names = match decoder.number()? {
        PACKED_NAMES => decoder.packed(compact::listpack)?,
        PLAIN_NAMES => decoder.repeat(Decoder::element)?,
        _ => return Err(DecodeError::Corrupt),
    };
    decoder.renew_budget();
    validate(names)
}

fn validate(names: Vec<Bytes>) -> Result<Names, DecodeError> {
    ensure(!names.is_empty() && are_distinct(&names))?;
    Ok(names.into())
}

/// Each hash is charged its names, because keyval stores them with each.
fn field(decoder: &mut Decoder<impl Source>, name: &Bytes, value: Bytes) -> Result<Field, DecodeError> {
    decoder.budget.charge(name.len())?;
    Ok(Field { name: Blob(name.clone()), value: Blob(value), expires_ms: None })
}
