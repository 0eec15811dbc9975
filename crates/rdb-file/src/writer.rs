//! Writes a file key by key, in a version that the chosen servers load.

use std::io::{self, Write};

use crc::{Digest, Table};
use keyval_engine::rdb::{CRC, Encoder, Value};
use keyval_engine::values::stream::StreamSnapshot;

use crate::opcode;

/// Redis keeps the expiry of a field in 48 bits.
const MAX_REDIS_FIELD_EXPIRY_MS: u64 = (1 << 48) - 1;

/// Servers disagree on how a listpack ends a string of one of these lengths, and Redis 7.0 misreads the current form.
const AMBIGUOUS_LENGTHS: [usize; 3] = [16_378, 2_097_146, 268_435_450];

/// Which servers load a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Version 10, for Redis from 7.0 on and every Valkey. It has no field expiry, and one idle time for a consumer instead of two.
    Portable,
    /// Version 12, for Redis from 7.4 on.
    Redis,
    /// Version 80, for Valkey from 9.0 on.
    Valkey,
}

/// Why a key was not written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The portable format cannot hold the value, for this reason.
    #[error("{0}")]
    NotPortable(&'static str),
    /// Redis cannot hold the value.
    #[error("a field expires after the year 10889, which Redis cannot store")]
    LateFieldExpiry,
    /// The output failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Writes an RDB file, which is valid only after [`Self::finish`].
pub struct Writer<W> {
    output: W,
    format: Format,
    digest: Digest<'static, u64, Table<16>>,
    database: Option<u64>,
    /// The consumers whose time of last activity the format could not hold. A server takes their time of last contact instead.
    pub approximated_consumers: u64,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    ///
    /// # Errors
    /// When the output fails.
    pub fn new(output: W, format: Format) -> io::Result<Self> {
        let mut writer = Self { output, format, digest: CRC.digest(), database: None, approximated_consumers: 0 };
        writer.write(match format {
            Format::Portable => b"REDIS0010",
            Format::Redis => b"REDIS0012",
            Format::Valkey => b"VALKEY080",
        })?;
        Ok(writer)
    }

    /// Writes the source of a function library.
    ///
    /// # Errors
    /// When the output fails.
    pub fn library(&mut self, source: &[u8]) -> io::Result<()> {
        let mut record = Encoder { output: vec![opcode::LIBRARY] };
        record.string(&source);
        self.write(&record.output)
    }

    /// Writes a key.
    ///
    /// # Errors
    /// When the format cannot hold the value, or the output fails.
    pub fn key(&mut self, key: &crate::Key, mut value: Value) -> Result<(), WriteError> {
        self.adapt(&mut value)?;
        let mut encoded = Encoder::default();
        match self.format {
            Format::Redis => encoded.value_for_redis(&value),
            Format::Portable | Format::Valkey => encoded.value(&value),
        };
        let (tag, body) = encoded.output.split_first().expect("a value starts with its type");

        let mut start = Encoder::default();
        if self.database.replace(key.database) != Some(key.database) {
            start.output.push(opcode::SELECT_DATABASE);
            start.number(key.database);
        }
        if key.expires_ms.is_some() {
            start.output.push(opcode::EXPIRY_MS);
            start.time_ms(key.expires_ms);
        }
        start.output.push(*tag);
        start.string(&key.name);
        self.write(&start.output)?;
        Ok(self.write(body)?)
    }

    /// Writes the end marker and the checksum, and flushes the output.
    ///
    /// # Errors
    /// When the output fails.
    pub fn finish(mut self) -> io::Result<()> {
        self.write(&[opcode::END])?;
        self.output.write_all(&self.digest.finalize().to_le_bytes())?;
        self.output.flush()
    }

    /// Fits a value to the format, or refuses it.
    fn adapt(&mut self, value: &mut Value) -> Result<(), WriteError> {
        match (self.format, value) {
            (format, Value::Hash(fields)) => match (format, fields.iter().filter_map(|field| field.expires_ms).max()) {
                (Format::Portable, Some(_)) => {
                    Err(WriteError::NotPortable("Redis and Valkey store field expiry in different ways"))
                }
                (Format::Redis, Some(time)) if time > MAX_REDIS_FIELD_EXPIRY_MS => Err(WriteError::LateFieldExpiry),
                _ => Ok(()),
            },
            (Format::Portable, Value::Stream(stream)) => self.make_portable(stream),
            _ => Ok(()),
        }
    }

    fn make_portable(&mut self, stream: &mut StreamSnapshot) -> Result<(), WriteError> {
        let fields = stream.entries.iter().flat_map(|entry| &entry.fields);
        if fields.flat_map(|(name, value)| [name.len(), value.len()]).any(|len| AMBIGUOUS_LENGTHS.contains(&len)) {
            return Err(WriteError::NotPortable("an entry has a string of a length that Redis 7.0 misreads"));
        }
        for consumer in stream.groups.iter_mut().flat_map(|group| &mut group.consumers) {
            let active_ms = consumer.active_ms.replace(consumer.seen_ms);
            self.approximated_consumers += u64::from(active_ms != consumer.active_ms);
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.output.write_all(bytes)
    }
}
