//! The RDB encodings of hashes. Redis and Valkey store the expiry of fields in different ways.

use bytes::Bytes;

use super::{Field, templates};
use crate::rdb::compact::{self, Unpack};
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Unfit, Version, tag, unsigned};
use crate::values::scalars::Blob;
use keyval_resp as resp;

pub(super) const TAGS: &[u8] = &[
    tag::HASH,
    tag::HASH_ZIPMAP,
    tag::HASH_ZIPLIST,
    tag::HASH_LISTPACK,
    tag::HASH_EXPIRING,
    tag::REDIS_HASH_LISTPACK_EXPIRING_RC,
    tag::REDIS_HASH_EXPIRING,
    tag::REDIS_HASH_LISTPACK_EXPIRING,
    tag::REDIS_TEMPLATE_LISTPACK,
    tag::REDIS_TEMPLATE_LISTPACK_REF,
    tag::REDIS_TEMPLATE_ARRAY,
    tag::REDIS_TEMPLATE_ARRAY_REF,
];

/// The versions of Redis 7.4 and Valkey 9.0, which introduced field expiry.
const REDIS_7_4: Version = Version(12);
const VALKEY_9: Version = Version(80);

/// Redis keeps the expiry of a field in 48 bits.
const MAX_REDIS_EXPIRY_MS: u64 = (1 << 48) - 1;

/// The name, value and expiry of a field.
pub(super) type FieldRef<'a> = (&'a [u8], &'a [u8], Option<u64>);

type Decoded = Result<Vec<Field>, DecodeError>;

pub(super) fn decode(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Decoded {
    match parts.tag {
        tag::HASH => decoder.items(parts, |input| field(input, None)),
        tag::HASH_ZIPMAP => packed(decoder, compact::zipmap),
        tag::HASH_ZIPLIST => packed(decoder, compact::ziplist),
        tag::HASH_LISTPACK => packed(decoder, compact::listpack),
        tag::HASH_EXPIRING if decoder.version.is_redis_only() => redis_expiring(decoder, parts, 1),
        tag::HASH_EXPIRING => decoder.items(parts, |input| {
            Ok(Field { name: input.blob()?, value: input.blob()?, expires_ms: input.optional_time_ms()? })
        }),
        tag::REDIS_HASH_EXPIRING => {
            // The base of the expiries precedes only the first part.
            let known = parts.state::<Option<i64>>();
            let earliest_ms = known.map_or_else(|| decoder.time_ms(), Ok)?;
            *known = Some(earliest_ms);
            redis_expiring(decoder, parts, earliest_ms)
        }
        tag::REDIS_HASH_LISTPACK_EXPIRING_RC => packed_expiring(decoder),
        tag::REDIS_TEMPLATE_LISTPACK | tag::REDIS_TEMPLATE_LISTPACK_REF => templates::listpack(decoder, parts.tag),
        tag::REDIS_TEMPLATE_ARRAY | tag::REDIS_TEMPLATE_ARRAY_REF => templates::array(decoder, parts),
        _ => decoder.time_ms().and_then(|_earliest| packed_expiring(decoder)),
    }
}

fn field(decoder: &mut Decoder<impl Source>, expires_ms: Option<u64>) -> Result<Field, DecodeError> {
    Ok(Field { name: decoder.blob()?, value: decoder.blob()?, expires_ms })
}

fn packed(decoder: &mut Decoder<impl Source>, unpack: Unpack) -> Decoded {
    decoder.packed_groups(unpack, |[name, value]: [Bytes; 2]| {
        Ok(Field { name: Blob(name), value: Blob(value), expires_ms: None })
    })
}

/// A number precedes each field: 0 for no expiry, and otherwise the expiry on a scale where `earliest_ms` is 1.
fn redis_expiring(decoder: &mut Decoder<impl Source>, parts: &mut Parts, earliest_ms: i64) -> Decoded {
    let expiry = |offset| earliest_ms.checked_add_unsigned(offset).ok_or(DecodeError::Corrupt).and_then(unsigned);
    decoder.items(parts, |input| {
        let expires_ms = input.number()?.checked_sub(1).map(expiry).transpose()?;
        field(input, expires_ms)
    })
}

/// The expiry follows the value, and is 0 if there is none.
fn packed_expiring(decoder: &mut Decoder<impl Source>) -> Decoded {
    decoder.packed_groups(compact::listpack, |[name, value, expiry]: [Bytes; 3]| {
        let expiry = unsigned(resp::integer(&expiry).ok_or(DecodeError::Corrupt)?)?;
        Ok(Field { name: Blob(name), value: Blob(value), expires_ms: (expiry != 0).then_some(expiry) })
    })
}

pub(super) fn encode(fields: &[FieldRef<'_>], encoder: &mut Encoder, format: Format) -> Version {
    match (fields.iter().filter_map(|(_, _, expires_ms)| *expires_ms).min(), format) {
        (None, _) => {
            encoder.output.push(tag::HASH);
            encoder.repeat(fields, name_and_value);
            Version::OLDEST
        }
        (Some(earliest_ms), Format::Redis) => {
            encoder.output.push(tag::REDIS_HASH_EXPIRING);
            encoder.time_ms(Some(earliest_ms));
            encoder.repeat(fields, |encoder, field| {
                encoder.number(field.2.map_or(0, |time| time - earliest_ms + 1));
                name_and_value(encoder, field);
            });
            REDIS_7_4
        }
        (Some(_), Format::Portable | Format::Valkey) => {
            encoder.output.push(tag::HASH_EXPIRING);
            encoder.repeat(fields, |encoder, field| {
                name_and_value(encoder, field);
                encoder.time_ms(field.2);
            });
            VALKEY_9
        }
    }
}

fn name_and_value(encoder: &mut Encoder, (name, value, _): &FieldRef<'_>) {
    encoder.string(name);
    encoder.string(value);
}

pub(super) fn check_format(fields: &[Field], format: Format) -> Result<(), Unfit> {
    match (format, fields.iter().filter_map(|field| field.expires_ms).max()) {
        (Format::Portable, Some(_)) => Err(Unfit::NotPortable("Redis and Valkey store field expiry in different ways")),
        (Format::Redis, Some(time)) if time > MAX_REDIS_EXPIRY_MS => Err(Unfit::LateFieldExpiry),
        _ => Ok(()),
    }
}
