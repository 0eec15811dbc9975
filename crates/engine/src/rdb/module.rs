//! The encoding of values that belong to a module in Redis: a module id, then typed items, then an end marker.
//!
//! Each item is preceded by its kind, so the value of an unknown module can be skipped.

use super::{DecodeError, Decoder, Encoder, Source, Version, ensure, tag};
use crate::values::Kind;
use crate::values::scalars::Blob;

/// The kinds of items.
const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// The version of Redis 4.0, which introduced this encoding.
const REDIS_4: Version = Version(8);

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// The id of a module type, which is nine characters of six bits and the version of its encoding in ten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleId(u64);

impl ModuleId {
    /// The id of the type with this name, such as `ReJSON-RL`, in this version.
    ///
    /// # Panics
    /// If no id can hold them.
    pub const fn new(name: &[u8; 9], version: u16) -> Self {
        assert!(version >> VERSION_BITS == 0, "a version has ten bits");
        let (mut id, mut index) = (0, 0);
        while index < name.len() {
            let mut digit = 0;
            while ALPHABET[digit] != name[index] {
                digit += 1;
            }
            id = id << 6 | digit as u64;
            index += 1;
        }
        Self(id << VERSION_BITS | version as u64)
    }

    /// The name of the module type.
    pub fn name(self) -> String {
        (0..9).map(|index| char::from(ALPHABET[(self.0 >> (58 - 6 * index)) as usize % 64])).collect()
    }

    /// The data type that reads values with this id, if keyval has one.
    pub fn kind(self) -> Option<Kind> {
        Kind::LISTED.into_iter().find(|kind| kind.descriptor().rdb_modules.contains(&self))
    }
}

impl<S: Source> Decoder<S> {
    /// Reads the id with which a module's data begins.
    ///
    /// # Errors
    /// When it is invalid.
    pub fn module_id(&mut self) -> Result<ModuleId, DecodeError> {
        self.number().map(ModuleId)
    }

    /// Reads a module's integer. As in Redis, it may have been written signed or unsigned.
    ///
    /// # Errors
    /// When the next item is not one.
    pub fn module_number(&mut self) -> Result<u64, DecodeError> {
        ensure(matches!(self.number()?, SIGNED | UNSIGNED))?;
        self.number()
    }

    /// Reads a module's double, which may be NaN.
    ///
    /// # Errors
    /// When the next item is not one.
    pub fn module_double(&mut self) -> Result<f64, DecodeError> {
        ensure(self.number()? == DOUBLE)?;
        self.source.array().map(f64::from_le_bytes)
    }

    /// Reads a module's string, and charges it to the value's budget.
    ///
    /// # Errors
    /// When the next item is not one, or is too large.
    pub fn module_string(&mut self) -> Result<Blob, DecodeError> {
        ensure(self.number()? == STRING)?;
        self.blob()
    }

    pub(super) fn module_end(&mut self) -> Result<(), DecodeError> {
        ensure(self.number()? == END)
    }

    /// Skips a module's items and their end marker, whatever their size. It also continues where a value was found too large.
    ///
    /// # Errors
    /// When they are invalid.
    pub fn skip_module_data(&mut self) -> Result<(), DecodeError> {
        loop {
            self.skip_unread()?;
            match self.number()? {
                END => return Ok(()),
                SIGNED | UNSIGNED => self.number().map(drop),
                FLOAT => self.source.fill(&mut [0; 4]),
                DOUBLE => self.source.fill(&mut [0; 8]),
                STRING => match self.string() {
                    Err(DecodeError::TooLarge) => Ok(()),
                    result => result.map(drop),
                },
                _ => Err(DecodeError::Corrupt),
            }?;
        }
    }
}

impl Encoder {
    /// Appends a type byte and a module's value, whose items `write` appends. Returns the version that they need.
    pub fn module(&mut self, id: ModuleId, write: impl FnOnce(&mut Self)) -> Version {
        self.output.push(tag::MODULE_2);
        self.number(id.0);
        write(self);
        self.number(END);
        REDIS_4
    }

    /// Appends a module's integer.
    pub fn module_number(&mut self, number: u64) {
        self.number(UNSIGNED);
        self.number(number);
    }

    /// Appends a module's double.
    pub fn module_double(&mut self, number: f64) {
        self.number(DOUBLE);
        self.output.extend(number.to_le_bytes());
    }

    /// Appends a module's string.
    pub fn module_string(&mut self, string: &[u8]) {
        self.number(STRING);
        self.string(&string);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JSON: ModuleId = ModuleId::new(b"ReJSON-RL", 3);

    #[test]
    fn a_module_id_is_that_of_redis() {
        assert_eq!((JSON.0, JSON.name()), (0x45e2_5238_df91_2c03, "ReJSON-RL".to_owned()));
    }

    #[test]
    fn a_module_value_can_be_skipped_after_it_has_exceeded_the_budget() {
        let mut encoder = Encoder::default();
        let version = encoder.module(JSON, |encoder| {
            for len in [200_000, 2_000, 200_000] {
                encoder.module_string(&vec![b'x'; len]);
            }
        });
        let mut decoder = Decoder::new(&encoder.output[1..], version, 1 << 10);
        assert_eq!((decoder.module_id(), decoder.module_string()), (Ok(JSON), Err(DecodeError::TooLarge)));
        assert!(decoder.skip_module_data().is_ok() && decoder.source.is_empty());
    }

    #[test]
    fn the_items_of_a_module_value_are_read_back_or_skipped() {
        let mut encoder = Encoder::default();
        let version = encoder.module(JSON, |encoder| {
            encoder.module_number(u64::MAX);
            encoder.module_double(0.01);
            encoder.module_string(b"{}");
        });
        let open = || {
            let mut decoder = Decoder::new(&encoder.output[..], version, 1 << 10);
            assert_eq!((decoder.byte(), decoder.module_id()), (Ok(tag::MODULE_2), Ok(JSON)));
            decoder
        };
        let mut decoder = open();
        assert_eq!((decoder.module_number(), decoder.module_double()), (Ok(u64::MAX), Ok(0.01)));
        assert_eq!((decoder.module_string(), decoder.module_end()), (Ok(Blob::from("{}")), Ok(())));

        let mut decoder = open();
        assert!(decoder.skip_module_data().is_ok() && decoder.source.is_empty());
        assert_eq!(open().module_string(), Err(DecodeError::Corrupt));
    }
}
