//! Redis's serialization format for values, as `DUMP` payloads and RDB files hold them.
//!
//! A payload is a type byte, the value in the encoding that this byte names, the format version in two bytes and a CRC-64 of all
//! that. [`Decoder`] reads one value from any [`Source`] into a plain [`Value`]. This module has what all types share.
//! The encodings of each type are in its folder under `values`.
//!
//! Input is untrusted:
//!
//! - No announced length or count is allocated before its bytes have arrived.
//! - Compression and shared field names let a small input expand, so every decoded string is charged to a budget.
//! - Every nested encoding is validated in full.
//! - A decoded value is one that commands could have built: it is not empty (except for a stream), and has no duplicates or NaN.

pub(crate) mod compact;
mod decode;
mod encode;
mod functions;
pub(crate) mod listpack;
mod lzf;
mod module;
mod source;

#[cfg(test)]
mod tests;

use crc::{CRC_64_REDIS, Crc, Table};

pub(crate) use self::decode::are_distinct;
pub use self::decode::{Decoder, Parts};
pub use self::encode::Encoder;
pub use self::functions::{decode_libraries, encode_libraries};
pub use self::module::ModuleId;
pub(crate) use self::source::Budget;
pub use self::source::Source;
use crate::values::Kind;
pub use crate::values::Value;

/// The checksum of payloads and files.
pub static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Which servers load a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Version 10, for Redis from 7.0 on and every Valkey. It has no field expiry, and one idle time for a consumer instead of two.
    Portable,
    /// Version 12, for Redis from 7.4 on.
    Redis,
    /// Version 80, for Valkey from 9.0 on. `DUMP` uses its encodings.
    Valkey,
}

/// Why a [`Format`] cannot hold a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// Only the portable format cannot, for this reason.
    NotPortable(&'static str),
    /// A field expires later than Redis can store.
    LateFieldExpiry,
    /// Only Redis can load the value, for this reason.
    OnlyRedis(&'static str),
    /// Only Valkey can load the value, for this reason.
    OnlyValkey(&'static str),
}

/// A version of the format. Redis and Valkey share the versions up to 11. After that, Redis counts on and Valkey starts at 80.
///
/// Neither changes a released encoding: a new one gets a new type byte. So the known type bytes of any later version can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version(pub(crate) u16);

impl Version {
    /// The version of Redis 2.6, which introduced `DUMP`.
    pub(crate) const OLDEST: Self = Self(6);

    /// The version with this number, unless it is 0.
    pub fn new(number: u16) -> Option<Self> {
        (number > 0).then_some(Self(number))
    }

    /// Its number.
    pub fn number(self) -> u16 {
        self.0
    }

    /// Whether only Redis writes it.
    pub fn is_redis_only(self) -> bool {
        (12..80).contains(&self.0)
    }

    /// Whether only Valkey writes it.
    pub fn is_valkey_only(self) -> bool {
        self.0 >= 80
    }

    /// Whether it is later than those of Redis 8.8 and Valkey 9.1. In such a version, a type byte that keyval does not know is taken
    /// for a new type instead of damage. keyval 0.2.0 refuses these versions.
    pub fn is_recent(self) -> bool {
        matches!(self.0, 15..=79 | 81..)
    }

    /// What a type byte announces in this version.
    pub fn meaning(self, tag: u8) -> Meaning {
        let has_valkey_types = self.is_valkey_only() && self.is_recent();
        match tag {
            tag::MODULE | tag::MODULE_2 => Meaning::Module,
            tag::VALKEY_PATH_HASH if has_valkey_types => Meaning::PathHash,
            // From here on, Redis and Valkey use the same bytes for different types.
            tag::VALKEY_PATH_HASH.. if has_valkey_types => Meaning::Unknown,
            tag::REDIS_ARRAY => Meaning::Array,
            _ => {
                let kind = Kind::LISTED.into_iter().find(|kind| kind.descriptor().rdb_tags.contains(&tag));
                kind.map_or(Meaning::Unknown, Meaning::Value)
            }
        }
    }
}

/// What a type byte announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// A value of one of keyval's types.
    Value(Kind),
    /// A module's value, whose id tells its type.
    Module,
    /// An array of Redis 8.8.
    Array,
    /// A path hash of Valkey 9.2.
    PathHash,
    /// Nothing that keyval knows, so not even its length is known.
    Unknown,
}

/// Why a value could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A payload has the version 0 or a wrong checksum.
    #[error("DUMP payload version or checksum are wrong")]
    Footer,
    /// The input ends early or breaks the format.
    #[error("Bad data format")]
    Corrupt,
    /// The value belongs to a module, or a module has attached metadata to its key.
    #[error("the value holds data of a module, and modules are not supported")]
    Module,
    /// The value is a Redis array.
    #[error("the value is a Redis array, and this data type is not supported")]
    Array,
    /// The value is a Valkey path hash.
    #[error("the value is a Valkey path hash, and this data type is not supported")]
    PathHash,
    /// The value has a type or an encoding of a later release of Redis or Valkey.
    #[error("the value has the type {tag} of RDB version {version}, which this release of keyval does not know")]
    UnknownType {
        /// Its type byte.
        tag: u8,
        /// The version of its payload.
        version: u16,
    },
    /// The value exceeds the decoder's budget.
    #[error("the value is too large to restore at once: write it in parts")]
    TooLarge,
    /// The value is valid for the server that wrote it, but not for keyval. The text continues "the
    /// value". All of the value has been read, except for the rest of a module's items.
    #[error("the value {0}, which keyval does not support")]
    Unsupported(&'static str),
}

impl DecodeError {
    /// Whether the input is at fault, rather than a limit of keyval or a type that it lacks.
    pub fn is_damage(self) -> bool {
        matches!(self, Self::Footer | Self::Corrupt)
    }
}

/// The type bytes.
#[allow(missing_docs, reason = "most are named as in Redis")]
pub mod tag {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    pub const ZSET: u8 = 3;
    pub const HASH: u8 = 4;
    pub const ZSET_2: u8 = 5;
    pub const MODULE: u8 = 6;
    pub const MODULE_2: u8 = 7;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_QUICKLIST: u8 = 14;
    pub const STREAM: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const ZSET_LISTPACK: u8 = 17;
    pub const LIST_QUICKLIST_2: u8 = 18;
    /// Adds the counters from which a group's lag follows.
    pub const STREAM_2: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    /// Adds the time at which a consumer was last active.
    pub const STREAM_3: u8 = 21;
    /// Valkey's hash with field expiry. The release candidates of Redis 7.4 used the same byte for another layout.
    pub const HASH_EXPIRING: u8 = 22;
    pub const REDIS_HASH_LISTPACK_EXPIRING_RC: u8 = 23;
    pub const VALKEY_PATH_HASH: u8 = 23;
    pub const REDIS_HASH_EXPIRING: u8 = 24;
    pub const REDIS_HASH_LISTPACK_EXPIRING: u8 = 25;
    /// Adds the state of idempotent producers.
    pub const REDIS_STREAM_4: u8 = 26;
    /// Adds pending entries without a consumer.
    pub const REDIS_STREAM_5: u8 = 27;
    pub const REDIS_ARRAY: u8 = 28;
    /// Hashes that share the names of their fields. Those in files refer to a template, and the others include it.
    pub const REDIS_TEMPLATE_LISTPACK: u8 = 29;
    pub const REDIS_TEMPLATE_LISTPACK_REF: u8 = 30;
    pub const REDIS_TEMPLATE_ARRAY: u8 = 31;
    pub const REDIS_TEMPLATE_ARRAY_REF: u8 = 32;
    /// Precedes the type byte of a key that Redis must not evict, from version 16 on.
    pub const REDIS_NO_EVICTION: u8 = 241;
    /// Precedes the type byte of a key with module metadata.
    pub const REDIS_KEY_METADATA: u8 = 243;
}

/// Encodes a value as a `DUMP` payload, in the lowest version that can express it.
pub fn encode_payload(value: &Value) -> Vec<u8> {
    let mut encoder = Encoder::default();
    let version = value.encode_rdb(&mut encoder, Format::Valkey);
    add_footer(encoder.output, version.0)
}

/// Decodes a `DUMP` payload within a budget, as [`Decoder::value`] counts it. Like Valkey, it ignores bytes after the value.
///
/// # Errors
/// When the payload is invalid, unsupported or too large.
pub fn decode_payload(payload: &[u8], max_bytes: usize) -> Result<Value, DecodeError> {
    let (body, version) = check_footer(payload)?;
    let mut decoder = Decoder::new(body, version, max_bytes);
    let tag = match decoder.byte()? {
        tag::REDIS_NO_EVICTION if version.is_redis_only() && version.is_recent() => decoder.byte()?,
        tag => tag,
    };
    decoder.value(tag)
}

/// The version in the footer of a payload.
pub fn payload_version(payload: &[u8]) -> Option<Version> {
    let (checked, _checksum) = payload.split_last_chunk::<8>()?;
    Version::new(u16::from_le_bytes(*checked.last_chunk()?))
}

/// The body of a payload, and its version.
fn check_footer(payload: &[u8]) -> Result<(&[u8], Version), DecodeError> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(DecodeError::Footer)?;
    let (body, version) = checked.split_last_chunk().ok_or(DecodeError::Footer)?;
    let version = Version::new(u16::from_le_bytes(*version)).ok_or(DecodeError::Footer)?;
    let checksum = u64::from_le_bytes(*checksum);
    // Redis leaves the checksum out of the payloads that it logs and replicates, as for `HIMPORT SET`. Valkey refuses those.
    let is_omitted = checksum == 0 && version.is_redis_only();
    if !is_omitted && CRC.checksum(checked) != checksum {
        return Err(DecodeError::Footer);
    }
    Ok((body, version))
}

/// Makes a payload of a type byte and an encoded value, by appending the version and the checksum.
pub fn add_footer(mut body: Vec<u8>, version: u16) -> Vec<u8> {
    body.extend(version.to_le_bytes());
    body.extend(CRC.checksum(&body).to_le_bytes());
    body
}

pub(crate) fn ensure(is_valid: bool) -> Result<(), DecodeError> {
    if is_valid { Ok(()) } else { Err(DecodeError::Corrupt) }
}

pub(crate) fn unsigned(number: i64) -> Result<u64, DecodeError> {
    u64::try_from(number).map_err(|_| DecodeError::Corrupt)
}
