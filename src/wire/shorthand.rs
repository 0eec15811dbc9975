//! The two messages that each replicated write takes, and the chunks of a copy, read and written without the detour over every type that
//! they consist of.
//!
//! The bytes are those of [`codec`](super::codec), which reads and writes all others, and these too where they have another form than
//! nearly always. Where writes come one by one, a twentieth of a node's processor time went into reading them there.

use bytes::{BufMut, Bytes, BytesMut};

use crate::messages::chain::{COPIED, ChainFrame, ChainMessage, Value};
use crate::messages::peer::PeerMessage;
use crate::messages::writes::Writes;
use crate::types::{Epoch, RangeId, Sequence, Stamp};

/// A map of so many fields, of at most 23.
const FIELDS: u8 = 0xa0;

/// Bytes; how many follows.
const BYTES: u8 = 0x40;

/// A list; of how many follows.
const LIST: u8 = 0x80;

/// Nothing, where there may be something.
const NONE: u8 = 0xf6;

/// An entry of a chunk takes no more beside its key and value, nor does what follows the last.
const AROUND: usize = 32;

/// How each message about a chain begins: variants that hold one value go by their names.
const CHAIN: &[u8] = b"\xa1\x65Chain\xa3\x00";

/// The numbers of these among all such messages.
const FORWARD: u8 = 1;
const ACK: u8 = 2;
const CHUNK: u8 = 3;

/// What these bytes say, if it is one of these in its usual form.
pub(super) fn read(frame: &Bytes) -> Option<PeerMessage> {
    let mut reader = Reader { bytes: frame, place: 0 };
    reader.expect(CHAIN)?;
    let range = RangeId(u16::try_from(reader.number(0)?).ok()?);
    reader.expect(&[1])?;
    let epoch = Epoch(reader.number(0)?);
    reader.expect(&[2, FIELDS + 1])?;
    let message = match reader.byte()? {
        FORWARD => {
            reader.expect(&[FIELDS + 2, 0])?;
            let previous = reader.stamp()?;
            reader.expect(&[1, FIELDS + 1, 0])?;
            ChainMessage::Forward { previous, writes: Writes::read(reader.slice()?)? }
        }
        ACK => {
            reader.expect(&[FIELDS + 2, 0])?;
            let sequence = Sequence(reader.number(0)?);
            reader.expect(&[1])?;
            ChainMessage::Ack { sequence, unkept: reader.number(0)? }
        }
        CHUNK => reader.chunk()?,
        _ => return None,
    };
    let is_whole = reader.place == frame.len();
    is_whole.then_some(PeerMessage::Chain(ChainFrame { range, epoch, message }))
}

/// Appends the bytes of a message, if it is one of these in its usual form.
pub(super) fn write(message: &PeerMessage, buffer: &mut BytesMut) -> bool {
    let PeerMessage::Chain(ChainFrame { range, epoch, message }) = message else { return false };
    let begin = |buffer: &mut BytesMut, kind: u8, fields: u8| {
        buffer.put_slice(CHAIN);
        put_number(buffer, 0, u64::from(range.0));
        buffer.put_u8(1);
        put_number(buffer, 0, epoch.0);
        buffer.put_slice(&[2, FIELDS + 1, kind, FIELDS + fields, 0]);
    };
    match message {
        ChainMessage::Forward { previous, writes } => {
            let Some(text) = writes.text_alone() else { return false };
            begin(buffer, FORWARD, 2);
            put_stamp(buffer, *previous);
            buffer.put_slice(&[1, FIELDS + 1, 0]);
            put_bytes(buffer, text);
        }
        ChainMessage::Ack { sequence, unkept } => {
            begin(buffer, ACK, 2);
            put_number(buffer, 0, sequence.0);
            buffer.put_u8(1);
            put_number(buffer, 0, *unkept);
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
    put_number(buffer, LIST, entries.len() as u64);
    buffer.reserve(entries.iter().map(|(key, value)| key.len() + value.data.len() + AROUND).sum::<usize>() + AROUND);
    for (key, Value { data, expires_ms }) in entries {
        buffer.put_u8(LIST + 2);
        put_bytes(buffer, key);
        buffer.put_slice(&[FIELDS + 2, 0]);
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
    buffer.put_slice(&[FIELDS + 2, 0]);
    put_number(buffer, 0, stamp.epoch.0);
    buffer.put_u8(1);
    put_number(buffer, 0, stamp.sequence.0);
}

fn put_bytes(buffer: &mut BytesMut, bytes: &[u8]) {
    put_number(buffer, BYTES, bytes.len() as u64);
    buffer.put_slice(bytes);
}

/// A number in the fewest bytes, and what it is the number of.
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
    place: usize,
}

impl Reader<'_> {
    fn chunk(&mut self) -> Option<ChainMessage> {
        self.expect(&[FIELDS + 4, 0])?;
        let streaming = u32::try_from(self.number(0)?).ok()?;
        self.expect(&[1])?;
        let part = u32::try_from(self.number(0)?).ok()?;
        self.expect(&[2])?;
        // The list grows with what is there, not by what is announced.
        let entries = (0..self.number(LIST)?).map(|_| self.entry()).collect::<Option<_>>()?;
        self.expect(&[3])?;
        let complete = if self.takes_none() { None } else { Some(self.stamp()?) };
        Some(ChainMessage::Chunk { streaming, part, entries, complete })
    }

    fn entry(&mut self) -> Option<(Bytes, Value)> {
        // What is kept as it is would keep all of its frame.
        let apart = |bytes: Bytes| if bytes.len() > COPIED { Bytes::copy_from_slice(&bytes) } else { bytes };
        self.expect(&[LIST + 2])?;
        let key = apart(self.slice()?);
        self.expect(&[FIELDS + 2, 0])?;
        let data = apart(self.slice()?);
        self.expect(&[1])?;
        let expires_ms = if self.takes_none() { None } else { Some(self.number(0)?) };
        Some((key, Value { data, expires_ms }))
    }

    fn stamp(&mut self) -> Option<Stamp> {
        self.expect(&[FIELDS + 2, 0])?;
        let epoch = Epoch(self.number(0)?);
        self.expect(&[1])?;
        Some(Stamp { epoch, sequence: Sequence(self.number(0)?) })
    }

    /// Bytes, where they lie in the frame.
    fn slice(&mut self) -> Option<Bytes> {
        let length = usize::try_from(self.number(BYTES)?).ok()?;
        let end = self.place.checked_add(length).filter(|end| *end <= self.bytes.len())?;
        Some(self.bytes.slice(std::mem::replace(&mut self.place, end)..end))
    }

    /// Steps over [`NONE`], if that is what comes.
    fn takes_none(&mut self) -> bool {
        let is_none = self.bytes.get(self.place) == Some(&NONE);
        self.place += usize::from(is_none);
        is_none
    }

    fn byte(&mut self) -> Option<u8> {
        let byte = *self.bytes.get(self.place)?;
        self.place += 1;
        Some(byte)
    }

    fn expect(&mut self, bytes: &[u8]) -> Option<()> {
        let are_there = self.bytes[self.place..].starts_with(bytes);
        self.place += bytes.len();
        are_there.then_some(())
    }

    fn number(&mut self, kind: u8) -> Option<u64> {
        let first = self.byte()? ^ kind;
        if first < 24 {
            return Some(u64::from(first));
        }
        // Another kind, or a form that nobody writes.
        let count = 1 << first.checked_sub(24).filter(|power| *power < 4)?;
        let from = self.place;
        self.place += count;
        let bytes = self.bytes.get(from..self.place)?;
        Some(bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;
    use crate::messages::chain::{Change, Write};
    use crate::messages::writes::{WriteRef, put_write};
    use crate::wire::codec;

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
        vec((0..3_u64, change), 0..5).prop_map(|row| {
            let mut text = Vec::new();
            for (epochs, change) in row {
                put_write(&mut text, epochs, WriteRef::Apart(&Write { changes: vec![change], recipe: None }));
            }
            Writes::new(text.into(), Vec::new())
        })
    }

    fn any_message() -> impl Strategy<Value = PeerMessage> {
        let stamp = || (any_number(), any_number()).prop_map(|(e, s)| Stamp { epoch: Epoch(e), sequence: Sequence(s) });
        let bytes = || vec(any::<u8>(), 0..30).prop_map(Bytes::from);
        let value = (bytes(), option::of(any_number())).prop_map(|(data, expires_ms)| Value { data, expires_ms });
        let message = prop_oneof![
            (any::<u32>(), 0..300_u32, vec((bytes(), value), 0..30), option::of(stamp())).prop_map(
                |(streaming, part, entries, complete)| ChainMessage::Chunk { streaming, part, entries, complete }
            ),
            (stamp(), any_writes()).prop_map(|(previous, writes)| ChainMessage::Forward { previous, writes }),
            (any_number(), any_number())
                .prop_map(|(sequence, unkept)| ChainMessage::Ack { sequence: Sequence(sequence), unkept }),
        ];
        (any::<u16>(), any_number(), message).prop_map(|(range, epoch, message)| {
            PeerMessage::Chain(ChainFrame { range: RangeId(range), epoch: Epoch(epoch), message })
        })
    }

    proptest! {
        #[test]
        fn the_bytes_are_those_of_the_codec(message in any_message()) {
            let mut buffer = BytesMut::new();
            prop_assert!(write(&message, &mut buffer));
            prop_assert_eq!(&buffer[..], &codec::encode(&message)[..]);
            prop_assert_eq!(read(&buffer.freeze()), Some(message));
        }

        #[test]
        fn what_is_damaged_is_read_as_the_codec_reads_it_or_left_to_it(
            message in any_message(), place: usize, byte: u8, cut in 0..40_usize,
        ) {
            let mut bytes = codec::encode(&message);
            let place = place % bytes.len();
            bytes[place] = byte;
            if cut < 20 {
                bytes.truncate(bytes.len() - cut.min(bytes.len()));
            }
            if let Some(message) = read(&Bytes::from(bytes.clone())) {
                prop_assert_eq!(codec::decode(&bytes), Ok(message));
            }
        }
    }

    #[test]
    fn what_a_keyspace_keeps_as_it_is_has_no_share_in_its_frame() {
        for (key, data, shares) in
            [(COPIED, COPIED, (true, true)), (COPIED + 1, 1, (false, true)), (1, COPIED + 1, (true, false))]
        {
            let entry = (Bytes::from(vec![1; key]), Value { data: vec![2; data].into(), expires_ms: None });
            let frame = Bytes::from(codec::encode(&entry));
            let read = Reader { bytes: &frame, place: 0 }.entry().expect("it is one");
            let is_within = |bytes: &Bytes| frame.as_ptr_range().contains(&bytes.as_ptr());
            assert_eq!((is_within(&read.0), is_within(&read.1.data)), shares);
            assert_eq!(read, entry);
        }
    }

    #[test]
    fn all_others_are_left_to_the_codec() {
        let frame = |message| PeerMessage::Chain(ChainFrame { range: RangeId(1), epoch: Epoch(2), message });
        let apart = Write { changes: Vec::new(), recipe: None };
        let mut text = Vec::new();
        put_write(&mut text, 0, WriteRef::Apart(&apart));
        let writes = Writes::new(text.into(), vec![apart]);
        for message in [ChainMessage::Released, ChainMessage::Forward { previous: Stamp::default(), writes }] {
            let message = frame(message);
            assert!(!write(&message, &mut BytesMut::new()));
            assert_eq!(read(&codec::encode(&message).into()), None);
        }
    }
}
