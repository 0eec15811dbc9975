//! Reads and writes the RDB files of Redis and Valkey, as streams.
//!
//! A file is a header of nine bytes, a sequence of records that each begin with an opcode or a type byte, an end marker and, from
//! version 5 on, a checksum. The values in it are encoded as in `DUMP` payloads, which [`keyval_engine::rdb`] implements.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod command;
mod compressed;
mod input;
mod reader;
#[cfg(test)]
mod tests;
mod unsupported;
mod writer;

pub use keyval_engine::rdb::Format;

pub use self::compressed::{Decompressor, is_compressed};
pub use self::reader::{HEADER_BYTES, Key, Problem, ReadError, Reader, Record, has_magic};
pub use self::unsupported::Unsupported;
pub use self::writer::{WriteError, Writer};

/// The first bytes of the records that are not keys.
mod opcode {
    /// Opcodes are assigned downwards from 255 and type bytes upwards from 0. An unknown byte from this one on is taken for an opcode.
    pub const LOWEST: u8 = 128;
    pub const REDIS_HASH_TEMPLATE: u8 = 242;
    pub const VALKEY_COMMAND: u8 = 242;
    /// Redis uses the same byte for the module metadata of a key.
    pub const VALKEY_SLOT_IMPORT: u8 = 243;
    pub const SLOT_INFO: u8 = 244;
    pub const LIBRARY: u8 = 245;
    /// Only the release candidates of Redis 7.0 wrote it.
    pub const PRERELEASE_FUNCTION: u8 = 246;
    pub const MODULE_AUX: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const AUX: u8 = 250;
    pub const RESIZE_DATABASE: u8 = 251;
    pub const EXPIRY_MS: u8 = 252;
    pub const EXPIRY_SECONDS: u8 = 253;
    pub const SELECT_DATABASE: u8 = 254;
    pub const END: u8 = 255;
}
