//! Skips the data that keyval has no type for: that of unknown modules, Redis's arrays and Valkey's path hashes.

use std::fmt;

use keyval_engine::rdb::{DecodeError, Decoder, Source};

/// Why a key cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unsupported {
    /// Its value has the module type of this name.
    Module(String),
    /// A module has attached metadata to it.
    Metadata,
    /// Its value is an array of Redis 8.8.
    Array,
    /// Its value is a path hash of Valkey 9.2.
    PathHash,
    /// Its value has the type of this name, and exceeds keyval's limits for it.
    Oversized(String),
    /// Its value has one of keyval's types, with content that keyval cannot hold.
    Content(&'static str),
}

impl fmt::Display for Unsupported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Module(name) => write!(f, "has the module type {name}"),
            Self::Metadata => f.write_str("has metadata of a module"),
            Self::Array => f.write_str("is a Redis array"),
            Self::PathHash => f.write_str("is a Valkey path hash"),
            Self::Oversized(name) => write!(f, "has a value of the type {name} above the size limit"),
            Self::Content(why) => f.write_str(why),
        }
    }
}

/// Skips the metadata of a key: for each class, four bytes that name it and a module's data.
pub fn skip_metadata(decoder: &mut Decoder<impl Source>) -> Result<(), DecodeError> {
    for _ in 0..decoder.number()? {
        decoder.source().fill(&mut [0; 4])?;
        decoder.skip_module_data()?;
    }
    Ok(())
}

/// Skips a path hash: a count, and each path with a count of fields and their names and values.
pub fn skip_path_hash(decoder: &mut Decoder<impl Source>) -> Result<(), DecodeError> {
    for _ in 0..decoder.number()? {
        let _path = decoder.string()?;
        for _ in 0..decoder.number()? {
            let _field = (decoder.string()?, decoder.string()?);
        }
    }
    Ok(())
}

/// Skips an array: a count, an optional insert position, and each element with its index and kind.
pub fn skip_array(decoder: &mut Decoder<impl Source>) -> Result<(), DecodeError> {
    let count = decoder.number()?;
    if decoder.number()? != 0 {
        decoder.number()?;
    }
    for _ in 0..count {
        let _index = decoder.number()?;
        match decoder.number()? {
            0 | 3 => decoder.string().map(drop),
            1 | 2 => decoder.source().fill(&mut [0; 8]),
            _ => Err(DecodeError::Corrupt),
        }?;
    }
    Ok(())
}
