//! Writes a file key by key, in a version that the chosen servers load.

use std::io::{self, Write};

use crc::{Digest, Table};
use keyval_engine::rdb::{CRC, Encoder, Format, Unfit, Value};

use crate::opcode;

/// Why a key was not written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The portable format cannot hold the value, for this reason.
    #[error("{0}")]
    NotPortable(&'static str),
    /// Redis cannot hold the value.
    #[error("a field expires after the year 10889, which Redis cannot store")]
    LateFieldExpiry,
    /// Only Redis can load the value, for this reason.
    #[error("{0}")]
    OnlyRedis(&'static str),
    /// Only Valkey can load the value, for this reason.
    #[error("{0}")]
    OnlyValkey(&'static str),
    /// The output failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<Unfit> for WriteError {
    fn from(unfit: Unfit) -> Self {
        match unfit {
            Unfit::NotPortable(why) => Self::NotPortable(why),
            Unfit::LateFieldExpiry => Self::LateFieldExpiry,
            Unfit::OnlyRedis(why) => Self::OnlyRedis(why),
            Unfit::OnlyValkey(why) => Self::OnlyValkey(why),
        }
    }
}

/// Writes an RDB file, which is valid only after [`Self::finish`].
pub struct Writer<W> {
    output: W,
    format: Format,
    digest: Digest<'static, u64, Table<16>>,
    database: Option<u64>,
    /// The details of streams that the format could not hold: when consumers were last active, released entries, and idempotent IDs.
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
        self.approximated_consumers += value.fit(self.format)?;
        let mut encoded = Encoder::default();
        value.encode_rdb(&mut encoded, self.format);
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

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.output.write_all(bytes)
    }
}
