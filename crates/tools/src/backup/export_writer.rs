//! Writes keys as JSON Lines or CBOR, for `keyval ctl export` and `keyval dump --keys`.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_types::Database;

use super::folder::{self, Sum};
use super::import::EARLIEST_EXPIRY_MS;
use super::value::{Key, KeyPart};
use super::{Failure, extract, items, lines};
use crate::transfer::indexes::IndexDefinition;

/// A file that keys are written to.
pub struct ExportWriter<'a> {
    file: &'a Path,
    cbor: bool,
    out: BufWriter<Box<dyn Write + 'a>>,
    /// The totals of the keys written so far.
    pub sum: Sum,
}

impl<'a> ExportWriter<'a> {
    /// Writes to the file, or to `output` if its name is `-`. The format is JSON Lines or a CBOR sequence.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn open(file: &'a Path, cbor: bool, output: &'a mut dyn Write) -> Result<Self, Failure> {
        let out: Box<dyn Write + 'a> = match file == Path::new("-") {
            true => Box::new(output),
            false => Box::new(folder::private().truncate(true).open(file).map_err(|error| unwritten(file, &error))?),
        };
        Ok(Self { file, cbor, out: BufWriter::new(out), sum: Sum::default() })
    }

    /// Writes all keys of a range of this database.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn put(&mut self, database: Database, keyspace: &Keyspace) -> Result<(), Failure> {
        extract::check_types(keyspace)?;
        let keys = extract::keys(keyspace).inspect(|key| self.sum.add(key));
        for part in keys.map(with_importable_expiry).flat_map(Key::into_parts) {
            let part = KeyPart { database, ..part };
            let written = match self.cbor {
                true => self.out.write_all(&items::item(&part)),
                false => writeln!(self.out, "{}", lines::line(&part)),
            };
            written.map_err(|error| unwritten(self.file, &error))?;
        }
        Ok(())
    }

    /// Writes the sources of function libraries.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn put_libraries(&mut self, sources: &[Bytes]) -> Result<(), Failure> {
        let written = sources.iter().try_for_each(|source| match self.cbor {
            true => self.out.write_all(&items::library_item(source)),
            false => writeln!(self.out, "{}", lines::library_line(source)),
        });
        written.map_err(|error| unwritten(self.file, &error))
    }

    /// Writes the definitions of search indexes.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn put_indexes(&mut self, definitions: &[IndexDefinition]) -> Result<(), Failure> {
        let written = definitions.iter().try_for_each(|index| match self.cbor {
            true => self.out.write_all(&items::index_item(index)),
            false => writeln!(self.out, "{}", lines::index_line(index)),
        });
        written.map_err(|error| unwritten(self.file, &error))
    }

    /// Finishes the file, and returns the totals of what was written.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn finish(mut self) -> Result<Sum, Failure> {
        self.out.flush().map_err(|error| unwritten(self.file, &error))?;
        Ok(self.sum)
    }
}

/// Raises expiry times to the earliest that an import accepts. An expired key, as after `SET ... PXAT 1`, may not have been
/// deleted yet.
fn with_importable_expiry(mut key: Key) -> Key {
    key.expires_ms = key.expires_ms.map(|time| time.max(EARLIEST_EXPIRY_MS));
    key.value.retain_expiring(|time| {
        *time = EARLIEST_EXPIRY_MS.max(*time);
        true
    });
    key
}

fn unwritten(file: &Path, error: &io::Error) -> Failure {
    Failure::Input(format!("{}: {error}", file.display()))
}
