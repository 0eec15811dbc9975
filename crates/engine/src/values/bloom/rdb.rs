//! The RDB encodings of filters, which are module values.
//!
//! | server | start | each layer |
//! |---|---|---|
//! | Redis | items, layers, options, expansion (since version 4) | capacity, error rate, hashes, bits per item, bits, exponent, bytes, items |
//! | Valkey | layers, expansion, error rate, tightening, whether the seed is random | capacity, items (only in the last), bitmap |
//!
//! Valkey's bitmap begins with a version byte, its length as a `u64`, the number of hashes as a `u32`, and the seed.

use std::ops::Range;

use bytes::Bytes;

use super::header::{Header, Layer, ValkeyParameters};
use super::items::{self, BloomItem};
use crate::rdb::{DecodeError, Decoder, Encoder, ModuleId, Source, Version, ensure};

pub(super) const REDIS: ModuleId = ModuleId::new(b"MBbloom--", 4);
const VALKEY: ModuleId = ModuleId::new(b"bloomfltr", 1);

/// The encodings that can be read.
pub(super) const MODULES: &[ModuleId] =
    &[REDIS, ModuleId::new(b"MBbloom--", 3), ModuleId::new(b"MBbloom--", 2), VALKEY];

/// The expansion of Redis's filters before version 4.
const FIXED_EXPANSION: u32 = 2;

const BITMAP_VERSION: u8 = 1;

/// A valid header, and the bytes of each of its layers.
type Decoded = (Header, Vec<Bytes>);

pub(super) fn decode(decoder: &mut Decoder<impl Source>, id: Option<ModuleId>) -> Result<Vec<BloomItem>, DecodeError> {
    let (header, layers) = match id == Some(VALKEY) {
        true => decode_valkey(decoder)?,
        false => decode_redis(decoder, id == Some(REDIS))?,
    };
    Ok(items::of(&header, header.spans().zip(&layers).map(|((_, span), bytes)| (span.start, &bytes[..]))))
}

fn decode_redis(decoder: &mut Decoder<impl Source>, has_expansion: bool) -> Result<Decoded, DecodeError> {
    let (items, count) = (decoder.module_number()?, decoder.module_number()?);
    let options = narrow(decoder)?;
    let expansion = if has_expansion { narrow(decoder)? } else { FIXED_EXPANSION };
    let (mut header, mut layers) = (Header { options, expansion, layers: Vec::new(), valkey: None }, Vec::new());
    for _ in 0..count {
        let layer = Layer {
            capacity: decoder.module_number()?,
            error_rate: decoder.module_double()?,
            hashes: narrow(decoder)?,
            bits_per_item: decoder.module_double()?,
            bits: decoder.module_number()?,
            exponent: narrow(decoder)?,
            ..Layer::default()
        };
        let bytes = decoder.module_string()?.0;
        header.layers.push(Layer { bytes: bytes.len() as u64, items: decoder.module_number()?, ..layer });
        layers.push(bytes);
    }
    header.check()?;
    ensure(header.items() == items).map(|()| (header, layers))
}

fn decode_valkey(decoder: &mut Decoder<impl Source>) -> Result<Decoded, DecodeError> {
    let (count, expansion) = (decoder.module_number()?, narrow(decoder)?);
    let (error_rate, tightening) = (decoder.module_double()?, decoder.module_double()?);
    let _is_seed_random = decoder.module_number()?;
    let (mut header, mut layers) = (Header { options: 0, expansion, layers: Vec::new(), valkey: None }, Vec::new());
    for index in 0..count {
        let capacity = decoder.module_number()?;
        let items = if index + 1 == count { decoder.module_number()? } else { capacity };
        let bitmap = decoder.module_string()?.0;
        let mut rest: &[u8] = &bitmap;
        ensure(rest.byte()? == BITMAP_VERSION)?;
        let (bytes, hashes) = (u64::from_le_bytes(rest.array()?), u32::from_le_bytes(rest.array()?));
        let parameters = ValkeyParameters { error_rate, tightening, seed: rest.array()? };
        ensure(rest.len() as u64 == bytes && header.valkey.get_or_insert(parameters).seed == parameters.seed)?;
        header.layers.push(Layer { items, ..Layer::plain(bytes, hashes, capacity) });
        layers.push(bitmap.slice(bitmap.len() - rest.len()..));
    }
    header.check().map(|()| (header, layers))
}

fn narrow<T: TryFrom<u64>>(decoder: &mut Decoder<impl Source>) -> Result<T, DecodeError> {
    T::try_from(decoder.module_number()?).map_err(|_| DecodeError::Corrupt)
}

/// Encodes a filter for the server whose hashes it uses. `read` returns the bytes of a layer.
pub(super) fn encode(header: &Header, encoder: &mut Encoder, read: impl Fn(Range<usize>) -> Vec<u8>) -> Version {
    match header.valkey {
        Some(parameters) => encoder.module(VALKEY, |encoder| encode_valkey(header, parameters, encoder, read)),
        None => encoder.module(REDIS, |encoder| encode_redis(header, encoder, read)),
    }
}

fn encode_redis(header: &Header, encoder: &mut Encoder, read: impl Fn(Range<usize>) -> Vec<u8>) {
    for number in [header.items(), header.layers.len() as u64, header.options.into(), header.expansion.into()] {
        encoder.module_number(number);
    }
    for (layer, span) in header.spans() {
        encoder.module_number(layer.capacity);
        encoder.module_double(layer.error_rate);
        encoder.module_number(layer.hashes.into());
        encoder.module_double(layer.bits_per_item);
        encoder.module_number(layer.bits);
        encoder.module_number(layer.exponent.into());
        encoder.module_string(&read(span));
        encoder.module_number(layer.items);
    }
}

fn encode_valkey(
    header: &Header,
    parameters: ValkeyParameters,
    encoder: &mut Encoder,
    read: impl Fn(Range<usize>) -> Vec<u8>,
) {
    encoder.module_number(header.layers.len() as u64);
    encoder.module_number(header.expansion.into());
    encoder.module_double(parameters.error_rate);
    encoder.module_double(parameters.tightening);
    // Valkey loads any seed that is marked as random, its own fixed one too.
    encoder.module_number(1);
    for (index, (layer, span)) in header.spans().enumerate() {
        encoder.module_number(layer.capacity);
        if index + 1 == header.layers.len() {
            encoder.module_number(layer.items);
        }
        let mut bitmap = vec![BITMAP_VERSION];
        bitmap.extend(layer.bytes.to_le_bytes());
        bitmap.extend(layer.hashes.to_le_bytes());
        bitmap.extend(parameters.seed);
        bitmap.extend(read(span));
        encoder.module_string(&bitmap);
    }
}
