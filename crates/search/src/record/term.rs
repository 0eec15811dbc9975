//! Terms: the byte strings under which a document is found.
//!
//! A term is a field's position, a [`Kind`] and a value. Numbers are encoded so that their bytes
//! sort as they do. So every condition on a field is a set of terms or a range of terms.

use smallvec::SmallVec;

use crate::geo::Point;

pub(crate) type Term = SmallVec<[u8; 23]>;

const HEADER_BYTES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Word,
    /// The stem of a word that differs from its stem.
    Stem,
    Sound,
    Tag,
    Number,
    /// A latitude, then a longitude.
    Point,
    Missing,
    /// The value of a `SORTABLE` field. Only records have this term; the inverted index does not.
    SortValue,
    /// When the key expires. It belongs to no field.
    Expiry,
    /// When the next field of a hash expires. It belongs to no field.
    FieldExpiry,
}

impl Kind {
    pub fn term(self, field: usize, value: &[u8]) -> Term {
        let [high, low] = (field as u16).to_be_bytes();
        let mut term = Term::with_capacity(HEADER_BYTES + value.len());
        term.extend_from_slice(&[high, low, self as u8]);
        term.extend_from_slice(value);
        term
    }

    pub fn instant(self, instant: u64) -> Term {
        self.term(0, &instant.to_be_bytes())
    }

    pub fn is_kind_of(self, term: &[u8]) -> bool {
        term[HEADER_BYTES - 1] == self as u8
    }
}

pub(crate) fn field(term: &[u8]) -> usize {
    usize::from(u16::from_be_bytes([term[0], term[1]]))
}

pub(crate) fn value(term: &[u8]) -> &[u8] {
    &term[HEADER_BYTES..]
}

/// The first term after all those that begin with `prefix`. No [`Kind`] is 255, so there is one.
pub(crate) fn after(mut prefix: Term) -> Term {
    while let Some(last) = prefix.pop() {
        if last < u8::MAX {
            prefix.push(last + 1);
            break;
        }
    }
    prefix
}

pub(crate) fn encode_number(number: f64) -> [u8; 8] {
    let bits = (number + 0.0).to_bits();
    (if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }).to_be_bytes()
}

pub(crate) fn decode_number(bytes: [u8; 8]) -> f64 {
    let bits = u64::from_be_bytes(bytes);
    f64::from_bits(if bits >> 63 == 0 { !bits } else { bits & !(1 << 63) })
}

pub(crate) fn encode_point(point: Point) -> Vec<u8> {
    [encode_number(point.latitude), encode_number(point.longitude)].concat()
}

pub(crate) fn decode_point(bytes: &[u8]) -> Option<Point> {
    Some(Point { latitude: decode_number(*bytes.first_chunk()?), longitude: decode_number(*bytes.last_chunk()?) })
}
