//! Where encoded bytes come from, and the budget for what they expand to.

use bytes::Bytes;

use super::DecodeError;
use keyval_resp as resp;

/// Roughly the memory that decoding and storing one string takes besides its bytes.
const STRING_OVERHEAD_BYTES: usize = 128;

/// A sequence of bytes that is read once, from the front.
pub trait Source {
    /// Fills `buffer` with the next bytes.
    ///
    /// # Errors
    /// When there are too few.
    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), DecodeError>;

    /// Reads `N` bytes.
    ///
    /// # Errors
    /// When there are too few.
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// When there is none.
    fn byte(&mut self) -> Result<u8, DecodeError> {
        self.array().map(|[byte]| byte)
    }
}

impl Source for &[u8] {
    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), DecodeError> {
        buffer.copy_from_slice(take(self, buffer.len())?);
        Ok(())
    }
}

/// Splits `len` bytes off the front of `input`.
pub(crate) fn take<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8], DecodeError> {
    input.split_off(..len).ok_or(DecodeError::Corrupt)
}

/// Reads a signed little-endian integer of 1 to 8 bytes.
pub(crate) fn signed(input: &mut impl Source, width: usize) -> Result<i64, DecodeError> {
    let mut bytes = [0; 8];
    input.fill(&mut bytes[8 - width..])?;
    Ok(i64::from_le_bytes(bytes) >> (64 - 8 * width))
}

/// An element of a compact encoding, which stores a string that looks like an integer as that integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item<'a> {
    Integer(i64),
    String(&'a [u8]),
}

/// The bytes that one value may still take when decoded.
#[derive(Debug)]
pub(crate) struct Budget(pub usize);

impl Budget {
    /// Accounts for a string of `len` bytes.
    pub fn charge(&mut self, len: usize) -> Result<(), DecodeError> {
        self.0 = self.0.checked_sub(len.saturating_add(STRING_OVERHEAD_BYTES)).ok_or(DecodeError::TooLarge)?;
        Ok(())
    }

    /// Accounts for an item and copies it into a string.
    pub fn own(&mut self, item: Item<'_>) -> Result<Bytes, DecodeError> {
        match item {
            Item::Integer(number) => self.own(Item::String(resp::format_integer(number, &mut [0; 20]))),
            Item::String(bytes) => self.charge(bytes.len()).map(|()| Bytes::copy_from_slice(bytes)),
        }
    }
}
