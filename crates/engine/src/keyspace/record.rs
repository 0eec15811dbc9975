//! One entry as a page holds it: flags, access, the lengths of key and value, its end if it has one, key, value.
//!
//! Long keys and values lie outside; a record then has their number in place of their length, and no bytes of them. An end
//! takes six bytes, or eight if somebody chose one after the year 10889.

use super::access::Access;
use keyval_messages::chain::COPIED;

/// What is longer lies outside of a page.
pub(super) const LONG: usize = COPIED;

/// What a record takes beside key and value, at most.
pub(super) const AROUND: usize = ACCESS.end + 2 + 2 + 8;

const ENDS: u8 = 1;
const ENDS_LATE: u8 = 2;
const KEY_OUTSIDE: u8 = 4;
const VALUE_OUTSIDE: u8 = 8;
const COLLECTION: u8 = 16;
/// Where the access stands in a record.
const ACCESS: std::ops::Range<usize> = 1..5;

/// Bytes in the record, or the number under which they lie outside.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part<'a> {
    Inside(&'a [u8]),
    Outside(u16),
}

/// A record, taken apart.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub access: Access,
    pub key: Part<'a>,
    pub value: Part<'a>,
    pub expires_ms: Option<u64>,
    /// Whether the value is a packed collection or a header, and not a plain string.
    pub is_collection: bool,
}

impl<'a> Record<'a> {
    /// Reads the record that begins here.
    #[inline(always)]
    pub fn read(bytes: &'a [u8]) -> Self {
        let flags = bytes[0];
        let access = access(bytes);
        let (key, at) = number(bytes, ACCESS.end);
        let (value, at) = number(bytes, at);
        let (expires_ms, at) = end(flags, bytes, at);
        let (key, at) = part(bytes, at, key, flags & KEY_OUTSIDE != 0);
        let (value, _) = part(bytes, at, value, flags & VALUE_OUTSIDE != 0);
        Self { access, key, value, expires_ms, is_collection: flags & COLLECTION != 0 }
    }

    /// How many bytes it takes.
    pub fn len(&self) -> usize {
        let end = end_bytes(self.expires_ms);
        ACCESS.end + self.key.len() + self.value.len() + end
    }

    /// Writes it into so many bytes.
    pub fn write(&self, to: &mut [u8]) {
        let flag = |is: bool, flag: u8| if is { flag } else { 0 };
        let end = end_bytes(self.expires_ms);
        to[0] = flag(end == 6, ENDS)
            | flag(end == 8, ENDS_LATE)
            | flag(self.key.is_outside(), KEY_OUTSIDE)
            | flag(self.value.is_outside(), VALUE_OUTSIDE)
            | flag(self.is_collection, COLLECTION);
        to[ACCESS].copy_from_slice(&self.access.0.to_le_bytes());
        let mut at = put_number(to, ACCESS.end, self.key.number());
        at = put_number(to, at, self.value.number());
        to[at..at + end].copy_from_slice(&self.expires_ms.unwrap_or(0).to_le_bytes()[..end]);
        at += end;
        for part in [self.key, self.value] {
            if let Part::Inside(bytes) = part {
                to[at..at + bytes.len()].copy_from_slice(bytes);
                at += bytes.len();
            }
        }
    }
}

impl Part<'_> {
    fn is_outside(&self) -> bool {
        matches!(self, Part::Outside(_))
    }

    fn number(&self) -> u16 {
        match self {
            Part::Inside(bytes) => bytes.len() as u16,
            Part::Outside(number) => *number,
        }
    }

    fn len(&self) -> usize {
        let number = if self.number() < 128 { 1 } else { 2 };
        match self {
            Part::Inside(bytes) => number + bytes.len(),
            Part::Outside(_) => number,
        }
    }
}

/// The key of the record that begins here, without a look at the rest.
#[inline(always)]
pub(super) fn key(bytes: &[u8]) -> Part<'_> {
    let flags = bytes[0];
    let (key, at) = number(bytes, ACCESS.end);
    let (_, at) = number(bytes, at);
    let at = at + [0, 6, 8][usize::from(flags & (ENDS | ENDS_LATE))];
    part(bytes, at, key, flags & KEY_OUTSIDE != 0).0
}

/// When the record that begins here ends.
pub(super) fn expires_ms(bytes: &[u8]) -> Option<u64> {
    if bytes[0] & (ENDS | ENDS_LATE) == 0 {
        return None;
    }
    let (_, at) = number(bytes, ACCESS.end);
    let (_, at) = number(bytes, at);
    end(bytes[0], bytes, at).0
}

/// The access of the record that begins here.
#[inline]
pub(super) fn access(bytes: &[u8]) -> Access {
    Access(u32::from_le_bytes(bytes[ACCESS].try_into().expect("four bytes")))
}

/// Sets the access of the record that begins here.
pub(super) fn set_access(bytes: &mut [u8], access: Access) {
    bytes[ACCESS].copy_from_slice(&access.0.to_le_bytes());
}

fn end_bytes(expires_ms: Option<u64>) -> usize {
    match expires_ms {
        None => 0,
        Some(end) if end < 1 << 48 => 6,
        Some(_) => 8,
    }
}

#[inline]
fn end(flags: u8, bytes: &[u8], at: usize) -> (Option<u64>, usize) {
    let long = match flags & (ENDS | ENDS_LATE) {
        0 => return (None, at),
        ENDS => 6,
        _ => 8,
    };
    let mut end = [0; 8];
    end[..long].copy_from_slice(&bytes[at..at + long]);
    (Some(u64::from_le_bytes(end)), at + long)
}

#[inline]
fn part(bytes: &[u8], at: usize, number: u16, outside: bool) -> (Part<'_>, usize) {
    if outside {
        return (Part::Outside(number), at);
    }
    let until = at + usize::from(number);
    (Part::Inside(&bytes[at..until]), until)
}

/// A number below 2^14, in one byte if it is below 2^7.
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
