//! Hand-written CBOR for the most frequent peer messages: replicated writes, the chunks of a range copy, and forwarded commands with
//! their replies (`batch`).
//!
//! The bytes are identical to those of [`codec`](super::codec), which handles all other messages and the rare forms of these. Bypassing
//! serde matters when writes arrive one at a time: decoding them with it costs about 5% of a node's CPU time.

mod batch;

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};

use keyval_messages::chain::{ChainFrame, ChainMessage, MAX_COPIED_BYTES, Value};
use keyval_messages::node::NodeMessage;
use keyval_messages::write_id::WriteId;
use keyval_messages::writes::Writes;
use keyval_types::{Epoch, RangeId, Sequence, Stamp};

/// The CBOR header of a map. Add the number of fields, which must be at most 23.
const MAP: u8 = 0xa0;

/// The CBOR major type of a byte string.
const BYTES: u8 = 0x40;

/// The CBOR major type of an array.
const ARRAY: u8 = 0x80;

const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;

/// CBOR null, which encodes `None`.
const NONE: u8 = 0xf6;

/// An upper bound on the encoded size of one entry in a `ChainMessage::Chunk`, without its key and value. It also bounds the fields
/// after the last entry.
const ENTRY_OVERHEAD: usize = 32;

/// The most array items to allocate for in advance, since the declared length is untrusted.
const MAX_PREALLOCATED_ITEMS: u64 = 256;

/// The first bytes of every encoded chain message. They spell out "Chain", because even packed CBOR encodes newtype variants by name.
const CHAIN: &[u8] = b"\xa1\x65Chain\xa3\x00";

/// The variant indices in `ChainMessage`.
const FORWARD: u8 = 1;
const CHUNK: u8 = 3;

/// Decodes the message that begins at `start`, or returns `None` if it must be left to the generic codec.
pub(super) fn read_typed(frame: &Bytes, start: usize) -> Option<NodeMessage> {
    let mut reader = Reader { bytes: frame, offset: start };
    reader.expect(batch::BATCH)?;
    batch::read(reader).map(NodeMessage::Batch)
}

/// Decodes a replication frame, or returns `None` if it must be left to the generic codec.
pub(super) fn read(frame: &Bytes) -> Option<NodeMessage> {
    let mut reader = Reader { bytes: frame, offset: 0 };
    reader.expect(CHAIN)?;
    let range = RangeId(u16::try_from(reader.number(0)?).ok()?);
    reader.expect(&[1])?;
    let epoch = Epoch(reader.number(0)?);
    reader.expect(&[2, MAP + 1])?;
    let message = match reader.byte()? {
        FORWARD => {
            reader.expect(&[MAP + 2, 0])?;
            let previous = reader.stamp()?;
            reader.expect(&[1])?;
            ChainMessage::Forward { previous, writes: reader.writes()? }
        }
        CHUNK => reader.chunk()?,
        _ => return None,
    };
    reader.is_at_end().then_some(NodeMessage::Chain(ChainFrame { range, epoch, message }))
}

/// Appends the encoding of a message. Returns false, without writing, if it must be left to the generic codec.
pub(super) fn write_typed(message: &NodeMessage, buffer: &mut BytesMut) -> bool {
    matches!(message, NodeMessage::Batch(message) if batch::write(message, buffer))
}

/// Like [`write_typed`].
pub(super) fn write_chain(ChainFrame { range, epoch, message }: &ChainFrame, buffer: &mut BytesMut) -> bool {
    let begin = |buffer: &mut BytesMut, kind: u8, fields: u8| {
        buffer.put_slice(CHAIN);
        put_number(buffer, 0, u64::from(range.0));
        buffer.put_u8(1);
        put_number(buffer, 0, epoch.0);
        buffer.put_slice(&[2, MAP + 1, kind, MAP + fields, 0]);
    };
    match message {
        ChainMessage::Forward { previous, writes } => {
            let Some(text) = writes.inline_bytes() else { return false };
            begin(buffer, FORWARD, 2);
            put_stamp(buffer, *previous);
            let has_replies = !writes.replies().is_empty();
            let has_targets = !writes.targets().is_empty();
            let groups = writes.groups_version();
            buffer.put_slice(&[1, MAP + 1 + u8::from(has_replies) + u8::from(groups > 0) + u8::from(has_targets), 0]);
            put_bytes(buffer, text);
            if has_replies {
                buffer.put_u8(2);
                put_bytes(buffer, writes.replies());
            }
            if groups > 0 {
                buffer.put_u8(3);
                put_number(buffer, 0, groups);
            }
            if has_targets {
                buffer.put_u8(4);
                put_bytes(buffer, writes.targets());
            }
        }
        ChainMessage::Chunk { streaming, part, entries, complete } => {
            begin(buffer, CHUNK, 4);
            put_number(buffer, 0, u64::from(*streaming));
            buffer.put_u8(1);
            put_number(buffer, 0, u64::from(*part));
            buffer.put_u8(2);
            put_entries(buffer, entries);
            buffer.put_u8(3);
            put_option(buffer, *complete, put_stamp);
        }
        _ => return false,
    }
    true
}

fn put_entries(buffer: &mut BytesMut, entries: &[(Bytes, Value)]) {
    put_number(buffer, ARRAY, entries.len() as u64);
    buffer.reserve(
        entries.iter().map(|(key, value)| key.len() + value.data.len() + ENTRY_OVERHEAD).sum::<usize>()
            + ENTRY_OVERHEAD,
    );
    for (key, Value { data, expires_ms }) in entries {
        buffer.put_u8(ARRAY + 2);
        put_bytes(buffer, key);
        buffer.put_slice(&[MAP + 2, 0]);
        put_bytes(buffer, data);
        buffer.put_u8(1);
        put_option(buffer, *expires_ms, |buffer, end| put_number(buffer, 0, end));
    }
}

fn put_option<T>(buffer: &mut BytesMut, option: Option<T>, put: impl FnOnce(&mut BytesMut, T)) {
    match option {
        Some(value) => put(buffer, value),
        None => buffer.put_u8(NONE),
    }
}

fn put_stamp(buffer: &mut BytesMut, stamp: Stamp) {
    buffer.put_slice(&[MAP + 2, 0]);
    put_number(buffer, 0, stamp.epoch.0);
    buffer.put_u8(1);
    put_number(buffer, 0, stamp.sequence.0);
}

fn put_bytes(buffer: &mut BytesMut, bytes: &[u8]) {
    put_number(buffer, BYTES, bytes.len() as u64);
    buffer.put_slice(bytes);
}

/// Appends a CBOR header: the major type `kind`, and `number` in its shortest form.
#[inline]
fn put_number(buffer: &mut BytesMut, kind: u8, number: u64) {
    let bytes = number.to_be_bytes();
    match number {
        0..24 => buffer.put_u8(kind | bytes[7]),
        24..0x100 => buffer.put_slice(&[kind | 24, bytes[7]]),
        0x100..0x1_0000 => buffer.put_slice(&[kind | 25, bytes[6], bytes[7]]),
        0x1_0000..0x1_0000_0000 => {
            buffer.put_u8(kind | 26);
            buffer.put_slice(&bytes[4..]);
        }
        _ => {
            buffer.put_u8(kind | 27);
            buffer.put_slice(&bytes);
        }
    }
}

struct Reader<'a> {
    bytes: &'a Bytes,
    offset: usize,
}

impl Reader<'_> {
    /// Reads writes that are all inline, with any of the optional fields.
    fn writes(&mut self) -> Option<Writes> {
        let mut optional = (0..=3).find(|optional| self.consume(&[MAP + 1 + optional, 0]))?;
        let text = self.slice()?;
        let mut has_field = |reader: &mut Self, index: u8| {
            let has = optional > 0 && reader.consume(&[index]);
            optional -= u8::from(has);
            has
        };
        let replies = if has_field(self, 2) { self.slice()? } else { Bytes::new() };
        let groups = if has_field(self, 3) { self.number(0)? } else { 0 };
        let targets = if has_field(self, 4) { self.slice()? } else { Bytes::new() };
        let writes = Writes::read_with_targets(text, replies, targets).filter(|_| optional == 0)?;
        Some(writes.with_groups_version(groups))
    }

    fn chunk(&mut self) -> Option<ChainMessage> {
        self.expect(&[MAP + 4, 0])?;
        let streaming = u32::try_from(self.number(0)?).ok()?;
        self.expect(&[1])?;
        let part = u32::try_from(self.number(0)?).ok()?;
        self.expect(&[2])?;
        let entries = self.list(Self::entry)?;
        self.expect(&[3])?;
        let complete = if self.consume(&[NONE]) { None } else { Some(self.stamp()?) };
        Some(ChainMessage::Chunk { streaming, part, entries, complete })
    }

    fn entry(&mut self) -> Option<(Bytes, Value)> {
        // The keyspace stores a large key or value without copying it, so a slice would keep the whole frame alive.
        let detach = |bytes: Bytes| if bytes.len() > MAX_COPIED_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes };
        self.expect(&[ARRAY + 2])?;
        let key = detach(self.slice()?);
        self.expect(&[MAP + 2, 0])?;
        let data = detach(self.slice()?);
        self.expect(&[1])?;
        let expires_ms = if self.consume(&[NONE]) { None } else { Some(self.number(0)?) };
        Some((key, Value { data, expires_ms }))
    }

    fn stamp(&mut self) -> Option<Stamp> {
        self.expect(&[MAP + 2, 0])?;
        let epoch = Epoch(self.number(0)?);
        self.expect(&[1])?;
        Some(Stamp { epoch, sequence: Sequence(self.number(0)?) })
    }

    fn write_id(&mut self) -> Option<WriteId> {
        WriteId::from_bytes(&self.bytes[self.span()?])
    }

    /// Reads an array. Beyond [`MAX_PREALLOCATED_ITEMS`], memory grows with the items actually read and not with the declared length.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = self.number(ARRAY)?;
        let mut list = Vec::with_capacity(count.min(MAX_PREALLOCATED_ITEMS) as usize);
        for _ in 0..count {
            list.push(item(self)?);
        }
        Some(list)
    }

    /// Reads a byte string as a slice of the frame, without copying.
    fn slice(&mut self) -> Option<Bytes> {
        self.span().map(|span| self.bytes.slice(span))
    }

    /// Reads a byte string, and returns its range in the frame.
    fn span(&mut self) -> Option<Range<usize>> {
        let length = usize::try_from(self.number(BYTES)?).ok()?;
        let end = self.offset.checked_add(length).filter(|end| *end <= self.bytes.len())?;
        Some(std::mem::replace(&mut self.offset, end)..end)
    }

    fn is_at_end(&self) -> bool {
        self.offset == self.bytes.len()
    }

    /// Consumes `bytes` if they come next, and returns whether they did.
    #[inline(always)]
    fn consume(&mut self, bytes: &[u8]) -> bool {
        let matches = self.bytes[self.offset..].starts_with(bytes);
        self.offset += if matches { bytes.len() } else { 0 };
        matches
    }

    fn boolean(&mut self) -> Option<bool> {
        self.byte().filter(|byte| [FALSE, TRUE].contains(byte)).map(|byte| byte == TRUE)
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.bytes.get(self.offset)?;
        self.offset += 1;
        Some(byte)
    }

    #[inline(always)]
    fn expect(&mut self, bytes: &[u8]) -> Option<()> {
        self.consume(bytes).then_some(())
    }

    #[inline]
    fn number(&mut self, kind: u8) -> Option<u64> {
        let first = self.byte()? ^ kind;
        if first < 24 {
            return Some(u64::from(first));
        }
        // The low bits 24 to 27 mean that 1, 2, 4 or 8 bytes follow. Fail for another major type, and for reserved or indefinite
        // lengths.
        let count = 1 << first.checked_sub(24).filter(|power| *power < 4)?;
        let from = self.offset;
        self.offset += count;
        let bytes = self.bytes.get(from..self.offset)?;
        Some(bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;
    use crate::codec;
    use keyval_messages::batch::{BatchMessage, CommandBatch, Numbering, Positions};
    use keyval_messages::batch::{BatchReplies, ReplyInfo};
    use keyval_messages::chain::{Change, Write};
    use keyval_messages::replies::{ReplyEntry, StoredReply};
    use keyval_messages::write_id::{Attempt, Sender};
    use keyval_messages::writes::{WriteRef, put_write};
    use keyval_types::{Incarnation, NodeId, Version};

    /// A replication frame is encoded alike in both envelopes.
    fn write(message: &NodeMessage, buffer: &mut BytesMut) -> bool {
        if let NodeMessage::Chain(frame) = message { write_chain(frame, buffer) } else { write_typed(message, buffer) }
    }

    fn read(frame: &Bytes) -> Option<NodeMessage> {
        read_typed(frame, 0).or_else(|| super::read(frame))
    }

    fn any_id() -> impl Strategy<Value = Option<WriteId>> {
        let sender = Sender::router(NodeId(1), Incarnation(2), 3);
        let id = move |number| WriteId { sender, number, low_water: 0, version: Version(4), attempt: Attempt::First };
        option::of((0..u64::MAX / 2).prop_map(id))
    }

    fn any_number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..64_u32).prop_map(|(number, shift)| number >> shift)
    }

    fn any_writes() -> impl Strategy<Value = Writes> {
        let key = || vec(any::<u8>(), 0..9).prop_map(Bytes::from);
        let value = (0..400_usize, any::<Option<u64>>());
        let change = (key(), value, any::<bool>()).prop_map(|(key, (length, expires_ms), deletes)| match deletes {
            true => Change::Delete(key),
            false => Change::Put(key, Value { data: vec![7; length].into(), expires_ms }),
        });
        let groups = prop_oneof![Just(0), any_number()];
        (vec((0..3_u64, change), 0..5), vec(any_number(), 0..3), groups).prop_map(|(row, numbers, groups)| {
            let mut text = Vec::new();
            for (epochs, change) in row {
                put_write(&mut text, epochs, WriteRef::Apart(&Write { changes: vec![change], recipe: None }));
            }
            let mut replies = Vec::new();
            for number in numbers {
                let (sequence, node, incarnation, reply) = (Sequence(1), NodeId(2), Incarnation(3), StoredReply::Ok);
                ReplyEntry { sequence, node, incarnation, source: 4, number, low_water: 0, reply }.put(&mut replies);
            }
            Writes::new(text.into(), Vec::new()).with_replies(replies.into()).with_groups_version(groups)
        })
    }

    fn any_message() -> impl Strategy<Value = NodeMessage> {
        prop_oneof![any_frame(), any_batch()]
    }

    fn any_batch() -> impl Strategy<Value = NodeMessage> {
        let bytes = || vec(any::<u8>(), 0..40).prop_map(Bytes::from);
        let cost = prop_oneof![Just((0, (0, 0))), (any_number(), (0..300_u32, 0..300_u32))];
        let info = (any::<u32>(), cost).prop_map(|(length, (nanos, lookups))| ReplyInfo { length, nanos, lookups });
        let commands = (any_number(), any::<(u8, bool, bool, bool)>(), bytes(), any_number(), any_id()).prop_map(
            |(id, (database, is_resp3, counts_lookups, is_from_tail), commands, groups, first)| {
                let numbering = first.map(|first| Numbering { first, is_from_tail, reads: Positions::default() });
                BatchMessage::Commands(CommandBatch {
                    id,
                    database,
                    is_resp3,
                    counts_lookups,
                    commands,
                    groups,
                    numbering,
                })
            },
        );
        let replies =
            (any_number(), bytes(), vec(info, 0..30), bytes()).prop_map(|(id, positions, replies, encoded)| {
                BatchMessage::Replies(BatchReplies { id, positions, replies, encoded, values: Vec::new() })
            });
        prop_oneof![commands, replies].prop_map(NodeMessage::Batch)
    }

    fn any_frame() -> impl Strategy<Value = NodeMessage> {
        let stamp = || (any_number(), any_number()).prop_map(|(e, s)| Stamp { epoch: Epoch(e), sequence: Sequence(s) });
        let bytes = || vec(any::<u8>(), 0..30).prop_map(Bytes::from);
        let value = (bytes(), option::of(any_number())).prop_map(|(data, expires_ms)| Value { data, expires_ms });
        let message = prop_oneof![
            (any::<u32>(), 0..300_u32, vec((bytes(), value), 0..30), option::of(stamp())).prop_map(
                |(streaming, part, entries, complete)| ChainMessage::Chunk { streaming, part, entries, complete }
            ),
            (stamp(), any_writes()).prop_map(|(previous, writes)| ChainMessage::Forward { previous, writes }),
        ];
        (any::<u16>(), any_number(), message).prop_map(|(range, epoch, message)| {
            NodeMessage::Chain(ChainFrame { range: RangeId(range), epoch: Epoch(epoch), message })
        })
    }

    proptest! {
        #[test]
        fn the_encoding_matches_the_generic_codec(message in any_message()) {
            let mut buffer = BytesMut::new();
            prop_assert!(write(&message, &mut buffer));
            prop_assert_eq!(&buffer[..], &codec::encode(&message)[..]);
            prop_assert_eq!(read(&buffer.freeze()), Some(message));
        }

        #[test]
        fn damaged_frames_decode_as_in_the_generic_codec_or_fall_back(
            message in any_message(), offset: usize, byte: u8, cut in 0..40_usize,
        ) {
            let mut bytes = codec::encode(&message);
            let offset = offset % bytes.len();
            bytes[offset] = byte;
            if cut < 20 {
                bytes.truncate(bytes.len() - cut.min(bytes.len()));
            }
            if let Some(message) = read(&Bytes::from(bytes.clone())) {
                prop_assert_eq!(codec::decode(&bytes), Ok(message));
            }
        }
    }

    #[test]
    fn large_keys_and_values_are_copied_out_of_the_frame() {
        for (key, data, shares) in [
            (MAX_COPIED_BYTES, MAX_COPIED_BYTES, (true, true)),
            (MAX_COPIED_BYTES + 1, 1, (false, true)),
            (1, MAX_COPIED_BYTES + 1, (true, false)),
        ] {
            let entry = (Bytes::from(vec![1; key]), Value { data: vec![2; data].into(), expires_ms: None });
            let frame = Bytes::from(codec::encode(&entry));
            let read = Reader { bytes: &frame, offset: 0 }.entry().expect("a valid encoding");
            let is_within = |bytes: &Bytes| frame.as_ptr_range().contains(&bytes.as_ptr());
            assert_eq!((is_within(&read.0), is_within(&read.1.data)), shares);
            assert_eq!(read, entry);
        }
    }

    #[test]
    fn other_messages_fall_back_to_the_generic_codec() {
        let frame = |message| NodeMessage::Chain(ChainFrame { range: RangeId(1), epoch: Epoch(2), message });
        let separate = Write { changes: Vec::new(), recipe: None };
        let mut text = Vec::new();
        put_write(&mut text, 0, WriteRef::Apart(&separate));
        let writes = Writes::new(text.into(), vec![separate]);
        for message in [ChainMessage::Released, ChainMessage::Forward { previous: Stamp::default(), writes }] {
            let message = frame(message);
            assert!(!write(&message, &mut BytesMut::new()));
            assert_eq!(read(&codec::encode(&message).into()), None);
        }
    }
}
