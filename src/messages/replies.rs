//! The encoding of a range's reply log, in memory and on its way down a chain (guard G28 in docs/internals/protocol.md).
//!
//! ```text
//! entry = sequence node incarnation source number distance kind [payload]
//! ```
//!
//! The node is eight big-endian bytes, the kind is one byte, and the other fields are LEB128 numbers. The distance is the number minus the
//! sender's low-water mark. An integer's payload is its zigzag form. That of a bulk string or of CBOR is a length and the bytes.
//! The top bit of the kind, which release 0.7.0 may set, is ignored. Sequences never decrease.
//! Eviction floors have the sequence zero, so they come first.

use bytes::BufMut;
use keyval_types::{Incarnation, NodeId, Sequence};

use crate::changes::{put_number, take_bytes, take_number};

const OK: u8 = 0;
const NULL: u8 = 1;
const INTEGER: u8 = 2;
const BULK: u8 = 3;
const CBOR: u8 = 4;
const TOO_LARGE: u8 = 5;
const FLOOR: u8 = 6;
const MESSAGES: u8 = 7;
const IGNORED_BIT: u8 = 0x80;

/// The most bytes of an entry, without those of a bulk string or of CBOR.
const MAX_HEADER_BYTES: usize = 8 + 1 + 5 + 5 * 10;

/// The reply to a numbered command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyEntry<'a> {
    /// The write with which the entry travels: the command's own, or else the range's next.
    pub sequence: Sequence,
    /// The sender's node.
    pub node: NodeId,
    /// That node's incarnation.
    pub incarnation: Incarnation,
    /// The sender's number within its node.
    pub source: u32,
    /// The number that the sender gave the command.
    pub number: u64,
    /// The sender's low-water mark. At most `number`.
    pub low_water: u64,
    /// The reply, or why there is none.
    pub reply: StoredReply<'a>,
}

/// What an entry holds. The frequent replies have compact forms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredReply<'a> {
    /// The status `OK`.
    Ok,
    /// A null reply.
    Null,
    /// An integer reply.
    Integer(i64),
    /// A bulk string.
    Bulk(&'a [u8]),
    /// Any other reply.
    Cbor(&'a [u8]),
    /// The command has run, but its reply was not kept.
    TooLarge,
    /// No reply, but an eviction floor: entries of the sender up to this number may be missing.
    Floor,
    /// No reply, but the published messages of a write for one node, in CBOR. Needs feature level 14.
    Messages(&'a [u8]),
}

impl<'a> ReplyEntry<'a> {
    /// How many bytes [`ReplyEntry::put`] appends at most.
    #[inline]
    pub fn max_encoded_len(&self) -> usize {
        match self.reply {
            StoredReply::Bulk(bytes) | StoredReply::Cbor(bytes) | StoredReply::Messages(bytes) => {
                MAX_HEADER_BYTES + bytes.len()
            }
            _ => MAX_HEADER_BYTES,
        }
    }

    /// Appends the entry's encoding.
    #[inline]
    pub fn put(&self, text: &mut impl BufMut) {
        // The header has about fifteen single bytes, and appending each to a growable buffer would cost a call.
        let mut header = [0; MAX_HEADER_BYTES];
        let mut free = &mut header[..];
        put_number(&mut free, self.sequence.0);
        free.put_u64(self.node.0);
        for number in [self.incarnation.0, self.source.into(), self.number, self.number - self.low_water] {
            put_number(&mut free, number);
        }
        let (kind, number, payload) = match self.reply {
            StoredReply::Ok => (OK, None, None),
            StoredReply::Null => (NULL, None, None),
            StoredReply::Integer(integer) => (INTEGER, Some(((integer << 1) ^ (integer >> 63)).cast_unsigned()), None),
            StoredReply::Bulk(bytes) => (BULK, Some(bytes.len() as u64), Some(bytes)),
            StoredReply::Cbor(bytes) => (CBOR, Some(bytes.len() as u64), Some(bytes)),
            StoredReply::TooLarge => (TOO_LARGE, None, None),
            StoredReply::Floor => (FLOOR, None, None),
            StoredReply::Messages(bytes) => (MESSAGES, Some(bytes.len() as u64), Some(bytes)),
        };
        free.put_u8(kind);
        if let Some(number) = number {
            put_number(&mut free, number);
        }
        let length = MAX_HEADER_BYTES - free.len();
        text.put_slice(&header[..length]);
        if let Some(payload) = payload {
            text.put_slice(payload);
        }
    }

    /// Decodes the entry at the start of `text`, and returns it with its length. None if there is no valid one.
    #[inline(always)]
    pub fn read(text: &'a [u8]) -> Option<(Self, usize)> {
        let mut rest = text;
        let sequence = Sequence(take_number(&mut rest)?);
        let node = take_node(&mut rest)?;
        let incarnation = Incarnation(take_number(&mut rest)?);
        let source = u32::try_from(take_number(&mut rest)?).ok()?;
        let number = take_number(&mut rest)?;
        let low_water = number.checked_sub(take_number(&mut rest)?)?;
        let kind = *rest.split_off_first()?;
        let reply = match kind & !IGNORED_BIT {
            OK => StoredReply::Ok,
            NULL => StoredReply::Null,
            INTEGER => {
                let zigzag = take_number(&mut rest)?;
                StoredReply::Integer((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
            }
            BULK => StoredReply::Bulk(take_bytes(&mut rest)?),
            CBOR => StoredReply::Cbor(take_bytes(&mut rest)?),
            TOO_LARGE => StoredReply::TooLarge,
            FLOOR => StoredReply::Floor,
            MESSAGES => StoredReply::Messages(take_bytes(&mut rest)?),
            _ => return None,
        };
        Some((Self { sequence, node, incarnation, source, number, low_water, reply }, text.len() - rest.len()))
    }
}

/// The entries of `text`, each with its length, up to the first invalid one.
#[inline]
pub fn entries(mut text: &[u8]) -> impl Iterator<Item = (ReplyEntry<'_>, usize)> {
    std::iter::from_fn(move || {
        let (entry, length) = ReplyEntry::read(text)?;
        text = &text[length..];
        Some((entry, length))
    })
}

/// Whether `text` holds nothing but valid entries, in order.
pub(crate) fn is_valid(text: &[u8]) -> bool {
    let (mut last, mut read) = (Sequence(0), 0);
    for (entry, length) in entries(text) {
        if entry.sequence < last || (entry.sequence == Sequence(0)) != matches!(entry.reply, StoredReply::Floor) {
            return false;
        }
        (last, read) = (entry.sequence, read + length);
    }
    read == text.len()
}

#[inline(always)]
fn take_node(rest: &mut &[u8]) -> Option<NodeId> {
    let (node, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(NodeId(u64::from_be_bytes(*node)))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn any_number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..64_u32).prop_map(|(number, shift)| number >> shift)
    }

    fn encoded(sequence: u64, reply: StoredReply<'_>) -> Vec<u8> {
        let (sequence, node, incarnation) = (Sequence(sequence), NodeId(1), Incarnation(1));
        let mut text = Vec::new();
        ReplyEntry { sequence, node, incarnation, source: 0, number: 1, low_water: 0, reply }.put(&mut text);
        text
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_entry_round_trips_and_no_prefix_of_it_is_one(
            numbers in vec(any_number(), 5),
            source in any::<u32>(),
            integer in any::<i64>(),
            bytes in vec(any::<u8>(), 0..200),
            kind in 0..8_usize,
        ) {
            use StoredReply::{Bulk, Cbor, Floor, Integer, Messages, Null, TooLarge};
            let reply = [StoredReply::Ok, Null, Integer(integer), Bulk(&bytes), Cbor(&bytes), TooLarge, Floor, Messages(&bytes)][kind];
            let (sequence, node, incarnation) = (Sequence(numbers[0]), NodeId(numbers[1]), Incarnation(numbers[2]));
            let (number, low_water) = (numbers[3].max(numbers[4]), numbers[3].min(numbers[4]));
            let entry = ReplyEntry { sequence, node, incarnation, source, number, low_water, reply };
            let mut text = Vec::new();
            entry.put(&mut text);
            prop_assert!(text.len() <= entry.max_encoded_len());
            prop_assert_eq!(ReplyEntry::read(&text), Some((entry, text.len())));
            prop_assert!((0..text.len()).all(|cut| ReplyEntry::read(&text[..cut]).is_none()));
        }

        #[test]
        fn arbitrary_bytes_decode_to_entries_or_are_refused(text in vec(prop_oneof![0..8_u8, any::<u8>()], 0..60)) {
            let read: usize = entries(&text).map(|(_, length)| length).sum();
            prop_assert!(read == text.len() || !is_valid(&text));
        }
    }

    #[test]
    fn entries_must_be_in_order_with_the_floors_first() {
        let (floor, first) = (encoded(0, StoredReply::Floor), encoded(1, StoredReply::Ok));
        let second = encoded(2, StoredReply::Null);
        assert!(is_valid(&[&floor[..], &first[..], &first[..], &second[..]].concat()));
        assert!(!is_valid(&[&second[..], &first[..]].concat()) && !is_valid(&[&first[..], &floor[..]].concat()));
        assert!(!is_valid(&encoded(0, StoredReply::Ok)) && !is_valid(&encoded(1, StoredReply::Floor)));
    }
}
