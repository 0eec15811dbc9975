//! The layout of one entry in a page: flags, access data, the lengths of key and value, the expiry if any, the key, the value.
//!
//! A long key or value is stored externally. The record then has its index in place of its length, and none of its bytes. An
//! expiry takes six bytes, or eight if it is after the year 10889.

use super::access::Access;
use keyval_messages::chain::MAX_COPIED_BYTES;

/// A longer key or value is stored outside its page.
pub(super) const MAX_INLINE_BYTES: usize = MAX_COPIED_BYTES;

/// The most bytes that a record takes besides its key and value.
pub(super) const MAX_OVERHEAD_BYTES: usize = ACCESS.end + 2 + 2 + 8;

const SHORT_EXPIRY: u8 = 1;
const LONG_EXPIRY: u8 = 2;
const KEY_EXTERNAL: u8 = 4;
const VALUE_EXTERNAL: u8 = 8;
const COLLECTION: u8 = 16;
const FORM: u8 = Form::Compressed as u8 | Form::Incompressible as u8;
/// The bytes of a record that hold the key's LRU time and LFU counter.
const ACCESS: std::ops::Range<usize> = 1..5;

/// A key or value in a record: its bytes if it is short, or else its index in the page's list of separately allocated items.
#[derive(Clone, Copy, Debug)]
pub(super) enum Field<'a> {
    Inline(&'a [u8]),
    External(u16),
}

/// How a value is stored. The numbers are flags of its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Plain = 0,
    Compressed = 32,
    /// Plain, and known to compress too little.
    Incompressible = 64,
}

/// One key's record in a page, decoded: its eviction data, key, value and expiry.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub access: Access,
    pub key: Field<'a>,
    pub value: Field<'a>,
    pub expires_ms: Option<u64>,
    /// Whether the value is a whole small collection or the header of a large one, and not a plain string.
    pub is_collection: bool,
    pub is_compressed: bool,
}

impl<'a> Record<'a> {
    /// Decodes the record at the start of `bytes`.
    #[inline(always)]
    pub fn read(bytes: &'a [u8]) -> Self {
        let flags = bytes[0];
        let access = access(bytes);
        let (key, at) = number(bytes, ACCESS.end);
        let (value, at) = number(bytes, at);
        let (expires_ms, at) = expiry(flags, bytes, at);
        let (key, at) = part(bytes, at, key, flags & KEY_EXTERNAL != 0);
        let (value, _) = part(bytes, at, value, flags & VALUE_EXTERNAL != 0);
        let is_compressed = flags & Form::Compressed as u8 != 0;
        Self { access, key, value, expires_ms, is_collection: flags & COLLECTION != 0, is_compressed }
    }

    /// The number of bytes that the record takes in its page.
    #[inline]
    pub fn len(&self) -> usize {
        ACCESS.end + self.key.len() + self.value.len() + expiry_bytes(self.expires_ms)
    }

    /// Encodes the record into a buffer of its encoded length.
    pub fn write(&self, to: &mut [u8]) {
        let flag = |is: bool, flag: u8| if is { flag } else { 0 };
        let expiry_len = expiry_bytes(self.expires_ms);
        to[0] = flag(expiry_len == 6, SHORT_EXPIRY)
            | flag(expiry_len == 8, LONG_EXPIRY)
            | flag(self.key.is_external(), KEY_EXTERNAL)
            | flag(self.value.is_external(), VALUE_EXTERNAL)
            | flag(self.is_collection, COLLECTION)
            | flag(self.is_compressed, Form::Compressed as u8);
        to[ACCESS].copy_from_slice(&self.access.0.to_le_bytes());
        let mut at = put_number(to, ACCESS.end, self.key.number());
        at = put_number(to, at, self.value.number());
        to[at..at + expiry_len].copy_from_slice(&self.expires_ms.unwrap_or(0).to_le_bytes()[..expiry_len]);
        at += expiry_len;
        for part in [self.key, self.value] {
            if let Field::Inline(bytes) = part {
                to[at..at + bytes.len()].copy_from_slice(bytes);
                at += bytes.len();
            }
        }
    }
}

impl Field<'_> {
    fn is_external(&self) -> bool {
        matches!(self, Field::External(_))
    }

    fn number(&self) -> u16 {
        match self {
            Field::Inline(bytes) => bytes.len() as u16,
            Field::External(number) => *number,
        }
    }

    fn len(&self) -> usize {
        let number = if self.number() < 128 { 1 } else { 2 };
        match self {
            Field::Inline(bytes) => number + bytes.len(),
            Field::External(_) => number,
        }
    }
}

/// Decodes only the key of the record at the start of `bytes`.
#[inline(always)]
pub(super) fn key(bytes: &[u8]) -> Field<'_> {
    let flags = bytes[0];
    let (key, at) = number(bytes, ACCESS.end);
    let (_, at) = number(bytes, at);
    let at = at + [0, 6, 8][usize::from(flags & (SHORT_EXPIRY | LONG_EXPIRY))];
    part(bytes, at, key, flags & KEY_EXTERNAL != 0).0
}

/// Decodes only the expiry of the record at the start of `bytes`.
pub(super) fn expires_ms(bytes: &[u8]) -> Option<u64> {
    if bytes[0] & (SHORT_EXPIRY | LONG_EXPIRY) == 0 {
        return None;
    }
    let (_, at) = number(bytes, ACCESS.end);
    let (_, at) = number(bytes, at);
    expiry(bytes[0], bytes, at).0
}

/// Whether the record at the start of `bytes` holds a collection.
pub(super) fn is_collection(bytes: &[u8]) -> bool {
    bytes[0] & COLLECTION != 0
}

/// Decodes only the form of the record at the start of `bytes`.
pub(super) fn form(bytes: &[u8]) -> Form {
    match bytes[0] & FORM {
        0 => Form::Plain,
        flags if flags == Form::Compressed as u8 => Form::Compressed,
        _ => Form::Incompressible,
    }
}

/// Overwrites the form of the record at the start of `bytes`.
#[inline]
pub(super) fn set_form(bytes: &mut [u8], form: Form) {
    bytes[0] = bytes[0] & !FORM | form as u8;
}

/// Decodes only the LRU time and LFU counter of the record at the start of `bytes`.
#[inline]
pub(super) fn access(bytes: &[u8]) -> Access {
    Access(u32::from_le_bytes(bytes[ACCESS].try_into().expect("four bytes")))
}

/// Overwrites the LRU time and LFU counter of the record at the start of `bytes`.
pub(super) fn set_access(bytes: &mut [u8], access: Access) {
    bytes[ACCESS].copy_from_slice(&access.0.to_le_bytes());
}

/// Overwrites the expiry of the record at the start of `bytes`, if the new one takes as many bytes. Returns whether it did.
pub(super) fn overwrite_expiry(bytes: &mut [u8], expires_ms: Option<u64>) -> bool {
    let (_, at) = number(bytes, ACCESS.end);
    let (_, at) = number(bytes, at);
    let (_, end) = expiry(bytes[0], bytes, at);
    let fits = end - at == expiry_bytes(expires_ms);
    if fits {
        bytes[at..end].copy_from_slice(&expires_ms.unwrap_or(0).to_le_bytes()[..end - at]);
    }
    fits
}

#[inline]
fn expiry_bytes(expires_ms: Option<u64>) -> usize {
    match expires_ms {
        None => 0,
        Some(expiry) if expiry < 1 << 48 => 6,
        Some(_) => 8,
    }
}

#[inline]
fn expiry(flags: u8, bytes: &[u8], at: usize) -> (Option<u64>, usize) {
    let width = match flags & (SHORT_EXPIRY | LONG_EXPIRY) {
        0 => return (None, at),
        SHORT_EXPIRY => 6,
        _ => 8,
    };
    let mut expiry = [0; 8];
    expiry[..width].copy_from_slice(&bytes[at..at + width]);
    (Some(u64::from_le_bytes(expiry)), at + width)
}

#[inline]
fn part(bytes: &[u8], at: usize, number: u16, external: bool) -> (Field<'_>, usize) {
    if external {
        return (Field::External(number), at);
    }
    let until = at + usize::from(number);
    (Field::Inline(&bytes[at..until]), until)
}

/// Reads a number below 2^14, which takes one byte if it is below 2^7. Returns it with the next offset.
#[inline]
fn number(bytes: &[u8], at: usize) -> (u16, usize) {
    let low = bytes[at];
    if low < 128 {
        return (low.into(), at + 1);
    }
    (u16::from(low & 127) | (u16::from(bytes[at + 1]) << 7), at + 2)
}

fn put_number(to: &mut [u8], at: usize, number: u16) -> usize {
    if number < 128 {
        to[at] = number as u8;
        return at + 1;
    }
    to[at] = number as u8 | 128;
    to[at + 1] = (number >> 7) as u8;
    at + 2
}
