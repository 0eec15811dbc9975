//! CBOR, the encoding of everything that a node stores or sends, except for the client protocol.
//!
//! serde_cbor is archived upstream (RUSTSEC-2021-0127), so only this file uses it. It decodes only input that [`check`]
//! has validated. The check allocates nothing. It refuses items that are nested too deeply, lengths that exceed the input, and every
//! form of CBOR that the encoder never writes (RFC 8949, section 3). So an unchecked length from a socket never sizes an allocation.
//!
//! The packed format identifies fields and variants by position, so new ones may only be added at the end. A reader skips unknown
//! fields.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum nesting depth, which bounds the decoder's recursion. The deepest real value, a reply of nested arrays, is far below it.
pub const MAX_DEPTH: usize = 64;

/// Why bytes could not be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unexpected data: {0}")]
pub struct CodecError(String);

/// Encodes a value.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_into(value, &mut bytes);
    bytes
}

/// Encodes a value into a writer.
///
/// # Panics
/// If CBOR cannot represent the value, such as an integer wider than 64 bits. No message may contain one.
pub fn encode_into<T: Serialize>(value: &T, writer: impl io::Write) {
    let mut serializer = serde_cbor::Serializer::new(serde_cbor::ser::IoWrite::new(writer)).packed_format();
    value.serialize(&mut serializer).expect("plain data always has an encoding");
}

/// Decodes a value that spans all of `bytes`.
///
/// # Errors
/// When the bytes are not the encoding of a `T`, or break a limit of [`check`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    check(bytes, MAX_DEPTH)?;
    serde_cbor::from_slice(bytes).map_err(|error| CodecError(error.to_string()))
}

/// Decodes the value at the start of `bytes`, and returns it with its encoded length.
///
/// # Errors
/// As for [`decode`], or if the value is truncated.
pub fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), CodecError> {
    let mut validator = Validator { bytes, offset: 0 };
    validator.item(MAX_DEPTH).map_err(|what| CodecError(what.into()))?;
    Ok((decode(&bytes[..validator.offset])?, validator.offset))
}

/// Checks without allocating that the bytes are exactly one complete item, nested at most `max_depth` deep, in the forms that
/// [`encode`] writes.
///
/// # Errors
/// Describes the first violation and its offset.
pub fn check(bytes: &[u8], max_depth: usize) -> Result<(), CodecError> {
    let mut validator = Validator { bytes, offset: 0 };
    let result = validator.item(max_depth).and_then(|()| match validator.remaining() {
        0 => Ok(()),
        _ => Err("bytes after the end of the item"),
    });
    result.map_err(|what| CodecError(format!("{what}, at byte {} of {}", validator.offset, bytes.len())))
}

struct Validator<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl Validator<'_> {
    fn item(&mut self, depth_left: usize) -> Result<(), &'static str> {
        if depth_left == 0 {
            return Err("items are nested too deeply");
        }
        let first = self.byte()?;
        let (kind, low) = (first >> 5, first & 0x1f);
        let argument = self.argument(low)?;
        match kind {
            // A positive or negative integer.
            0 | 1 => Ok(()),
            // A byte string or a text string.
            2 | 3 => self.skip(argument),
            4 => self.items(argument, depth_left),
            // A map has two items per pair. If doubling the count saturates, `items` still refuses it as longer than the input.
            5 => self.items(argument.saturating_mul(2), depth_left),
            // False, true, null or a float. A float's bytes were already consumed as the argument.
            7 if (20..=22).contains(&low) || (25..=27).contains(&low) => Ok(()),
            _ => Err("an unsupported kind of item"),
        }
    }

    fn items(&mut self, count: u64, depth_left: usize) -> Result<(), &'static str> {
        // Every item takes at least one byte, so a larger count is invalid.
        if count > self.remaining() {
            return Err("more items declared than there are bytes");
        }
        for _ in 0..count {
            self.item(depth_left - 1)?;
        }
        Ok(())
    }

    fn argument(&mut self, low: u8) -> Result<u64, &'static str> {
        match low {
            0..=23 => Ok(u64::from(low)),
            24..=27 => {
                let mut argument = 0;
                for _ in 0..1u32 << (low - 24) {
                    argument = argument << 8 | u64::from(self.byte()?);
                }
                Ok(argument)
            }
            _ => Err("an item without a length"),
        }
    }

    fn skip(&mut self, length: u64) -> Result<(), &'static str> {
        if length > self.remaining() {
            return Err("an item longer than the remaining bytes");
        }
        self.offset += length as usize;
        Ok(())
    }

    fn byte(&mut self) -> Result<u8, &'static str> {
        let byte = *self.bytes.get(self.offset).ok_or("ends too early")?;
        self.offset += 1;
        Ok(byte)
    }

    fn remaining(&self) -> u64 {
        (self.bytes.len() - self.offset) as u64
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use proptest::prelude::*;
    use serde::Deserialize;

    use super::*;
    use keyval_messages::client::Reply;
    use keyval_messages::election::{ElectionMessage, Entry, JournalWrite, MessageKind, Payload};
    use keyval_messages::joining::JoinAnswer;
    use keyval_messages::node::{ControlMessage, NodeMessage};
    use keyval_messages::ownership::{
        Cause, Command, GiveUp, MeshSettings, OnTotalLoss, OwnershipMessage, ReplicationMode, SetChain,
    };
    use keyval_messages::peer::{Greeting, HandshakeReply};
    use keyval_messages::request::{Outcome, RangeRequest, RelayMessage};
    use keyval_types::{Epoch, MeshId, NodeId, RangeId, Term, Timing};

    #[test]
    fn a_128_bit_mesh_id_round_trips() {
        let id = MeshId(u128::MAX - 1);
        assert_eq!(decode::<MeshId>(&encode(&id)), Ok(id));
        assert_eq!(serde_json::from_str::<MeshId>(&serde_json::to_string(&id).unwrap()).unwrap(), id);
    }

    /// The mesh-wide settings in their oldest on-disk format. Newer fields follow these.
    #[derive(serde::Serialize)]
    struct OldSettings {
        ranges: u16,
        timing: Timing,
        factor: u8,
        min_copies: u8,
        mode: ReplicationMode,
        on_total_loss: OnTotalLoss,
        give_up: GiveUp,
        #[serde(with = "keyval_types::span")]
        repair_after: Duration,
        voters: u8,
        #[serde(with = "keyval_types::span")]
        node_expiry: Duration,
    }

    #[test]
    fn settings_of_earlier_versions_are_read() {
        let expected = MeshSettings { give_up: GiveUp::Never, voters: 3, ..MeshSettings::default() };
        let MeshSettings { ranges, timing, factor, min_copies, mode, on_total_loss, .. } = expected;
        let MeshSettings { give_up, repair_after, voters, node_expiry, .. } = expected;
        let old = OldSettings {
            ranges,
            timing,
            factor,
            min_copies,
            mode,
            on_total_loss,
            give_up,
            repair_after,
            voters,
            node_expiry,
        };
        assert_eq!(decode::<MeshSettings>(&encode(&old)), Ok(expected));
    }

    #[test]
    fn trailing_bytes_are_refused() {
        let mut bytes = encode(&Term(7));
        bytes.push(0);
        assert!(decode::<Term>(&bytes).unwrap_err().to_string().contains("after the end"));
    }

    #[test]
    fn depth_is_bounded_before_the_decoder_sees_it() {
        let nested = |levels: usize| [vec![0x81; levels], vec![0]].concat();
        assert_eq!(check(&nested(MAX_DEPTH - 1), MAX_DEPTH), Ok(()));
        assert!(check(&nested(MAX_DEPTH), MAX_DEPTH).unwrap_err().to_string().contains("nested too deeply"));
        // A megabyte of nested array headers must not overflow the stack.
        assert!(decode::<Reply>(&vec![0x81; 1 << 20]).is_err());
    }

    #[test]
    fn declared_lengths_beyond_the_input_are_refused() {
        // Bytes, text, an array and a map that each declare 2^64 - 1.
        for first in [0x5b, 0x7b, 0x9b, 0xbb] {
            let bytes = [vec![first], vec![0xff; 8]].concat();
            assert!(check(&bytes, MAX_DEPTH).is_err(), "{first:x}");
            assert!(decode::<Vec<Bytes>>(&bytes).is_err());
        }
    }

    #[test]
    fn forms_that_no_node_writes_are_refused() {
        // Indefinite array, indefinite bytes, a tag, an unassigned simple value, a break.
        for bytes in [&[0x9f, 0xff][..], &[0x5f, 0xff], &[0xc0, 0x00], &[0xf8, 0x20], &[0xff]] {
            assert!(check(bytes, MAX_DEPTH).is_err(), "{bytes:x?}");
        }
    }

    #[test]
    fn a_field_that_is_not_known_is_skipped() {
        #[derive(Serialize)]
        struct Newer {
            a: u8,
            b: String,
            c: Vec<u8>,
        }
        #[derive(Debug, PartialEq, Deserialize)]
        struct Older {
            a: u8,
            b: String,
        }
        let newer = Newer { a: 1, b: "b".into(), c: vec![1, 2, 3] };
        assert_eq!(decode::<Older>(&encode(&newer)), Ok(Older { a: 1, b: "b".into() }));
    }

    #[test]
    fn a_large_value_has_little_encoding_overhead() {
        let value = Bytes::from(vec![7; 1 << 20]);
        let request = RangeRequest::command(RangeId(3), vec!["SET".into(), "k".into(), value].into(), true);
        let bytes = encode(&NodeMessage::Relay(RelayMessage::Carry { id: 1, requests: vec![request] }));
        assert!(bytes.len() < (1 << 20) + 64, "{}", bytes.len());
    }

    #[test]
    fn messages_round_trip() {
        assert_round_trip(NodeMessage::Relay(RelayMessage::Carried {
            id: u64::MAX,
            from: 0,
            outcomes: vec![Outcome::Replied(Reply::Map(vec![(Reply::ok(), Reply::Double(1.5))])), Outcome::Uncertain],
        }));
        assert_round_trip(OwnershipMessage::Ordered { id: 1, result: Err("no".into()) });
        assert_round_trip(JoinAnswer::Admitted { mesh: MeshId(u128::MAX), settings: MeshSettings::default() });
        assert_round_trip(Command::Configure { key: "a".into(), value: "b".into() });
        assert_round_trip(JournalWrite {
            number: 4,
            entries: vec![Entry { index: 1, term: Term(1), payload: Payload::Command(vec![1, 2, 3]) }],
            ..JournalWrite::default()
        });
        let settings = MeshSettings { give_up: GiveUp::After(Duration::from_millis(2500)), ..MeshSettings::default() };
        assert_round_trip(settings);
    }

    fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(value: T) {
        assert_eq!(decode::<T>(&encode(&value)).as_ref(), Ok(&value));
    }

    // Any input must give an error or a value that survives another round trip.
    fn assert_error_or_round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
        if let Ok(value) = decode::<T>(bytes) {
            let again = encode(&value);
            let value = decode::<T>(&again).expect("the encoder's output decodes");
            assert_eq!(encode(&value), again);
        }
    }

    fn election_message() -> ElectionMessage {
        ElectionMessage {
            kind: MessageKind::Append,
            term: Term(5),
            log_term: 4,
            index: 3,
            entries: vec![Entry { index: 1, term: Term(1), payload: Payload::Empty }],
            commit: 2,
            commit_term: 1,
            snapshot: None,
            reject: false,
            reject_hint: 0,
            context: vec![1, 2],
            priority: -1,
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_an_error_or_a_value(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            assert_error_or_round_trip::<NodeMessage>(&bytes);
            assert_error_or_round_trip::<Greeting>(&bytes);
            assert_error_or_round_trip::<HandshakeReply>(&bytes);
            assert_error_or_round_trip::<JournalWrite>(&bytes);
            assert_error_or_round_trip::<Reply>(&bytes);
            assert_error_or_round_trip::<Vec<Option<f64>>>(&bytes);
        }

        // A damaged real message gets deeper into the decoder than random bytes do.
        #[test]
        fn damaged_messages_are_an_error_or_a_value(offset in 0usize..200, byte in any::<u8>(), cut in 0usize..200) {
            let mut bytes = encode(&NodeMessage::Control(ControlMessage::Election(election_message())));
            let offset = offset % bytes.len();
            bytes[offset] = byte;
            assert_error_or_round_trip::<NodeMessage>(&bytes);
            bytes.truncate(cut);
            assert_error_or_round_trip::<NodeMessage>(&bytes);
        }

        #[test]
        fn encoding_is_the_same_each_time(data in prop::collection::vec(any::<u8>(), 0..100), number in any::<i64>()) {
            let reply = Reply::Array(vec![Reply::bulk(data), Reply::Integer(number), Reply::Null]);
            let bytes = encode(&reply);
            prop_assert_eq!(check(&bytes, MAX_DEPTH), Ok(()));
            let decoded: Reply = decode(&bytes).unwrap();
            prop_assert_eq!(&decoded, &reply);
            prop_assert_eq!(encode(&decoded), bytes);
        }
    }

    fn change(range: u16, cause: Cause) -> SetChain {
        SetChain { range: RangeId(range), expected: Epoch(3), holders: Vec::new(), anew: false, cause }
    }

    #[test]
    fn a_cause_shared_by_many_changes_is_encoded_once() {
        let lost = Cause::Lost { node: NodeId(7), evidence: "no beacon for 512 ms; probe 9 unanswered".into() };
        let command = |ranges: u16| {
            let cause = |range| if range == 1 { Cause::CalledOff } else { lost.clone() };
            Command::SetChains((0..ranges).map(|range| change(range, cause(range))).collect())
        };
        let bytes = encode(&command(20));
        assert_eq!(decode::<Command>(&bytes).expect("a valid encoding"), command(20));
        assert!(bytes.len() < encode(&command(1)).len() + 20 * 10, "{} bytes", bytes.len());
    }

    #[test]
    fn a_change_that_names_no_cause_is_refused() {
        let bytes = encode(&Command::SetChains(vec![change(1, Cause::CalledOff)]));
        let at = bytes.len() - 1;
        let broken: Vec<u8> = bytes[..at].iter().copied().chain([bytes[at] + 1]).collect();
        assert!(decode::<Command>(&broken).is_err());
    }
}
