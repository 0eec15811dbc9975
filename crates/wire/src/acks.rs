//! One frame for the acknowledgements of many ranges. It means the same as its `Ack` messages in order.
//!
//! The frame is a CBOR byte string with a four-byte length, which no other message is. It holds a record for each acknowledgement: the
//! range in two big-endian bytes, and the epoch, the sequence and `unkept` in eight each.

use bytes::{Buf, BufMut, BytesMut};
use keyval_messages::chain::{ChainFrame, ChainMessage};
use keyval_messages::peer::Lane;
use keyval_types::{Epoch, RangeId, Sequence};

use crate::frame::{DATA_LIMIT, FrameError, push_with};

/// The CBOR header of a byte string whose length follows in four bytes.
const BYTE_STRING: u8 = 0x5a;

const RECORD_BYTES: usize = 26;

/// Whether a message can be part of such a frame.
#[inline]
pub fn holds(frame: &ChainFrame) -> bool {
    matches!(frame.message, ChainMessage::Ack { .. })
}

/// Appends one frame with all these messages, which must be acknowledgements.
///
/// # Errors
/// If the frame would be too long for the data lane.
pub fn push_all<'a>(
    acks: impl ExactSizeIterator<Item = &'a ChainFrame>,
    buffer: &mut BytesMut,
) -> Result<(), FrameError> {
    push_with(DATA_LIMIT, buffer, |buffer| {
        buffer.put_u8(BYTE_STRING);
        buffer.put_u32((acks.len() * RECORD_BYTES) as u32);
        acks.for_each(|ack| buffer.extend_from_slice(&encode(ack)));
    })
}

/// The acknowledgements in a frame that arrived on this lane. None if it is not a valid frame of this kind.
#[inline]
pub fn read(frame: &[u8], lane: Lane) -> Option<impl Iterator<Item = ChainFrame>> {
    let (length, records) = frame.strip_prefix(&[BYTE_STRING])?.split_first_chunk::<4>()?;
    let is_whole = u32::from_be_bytes(*length) as usize == records.len() && records.len().is_multiple_of(RECORD_BYTES);
    (is_whole && lane == Lane::Data).then(|| records.as_chunks::<RECORD_BYTES>().0.iter().map(decode))
}

#[inline]
fn encode(ack: &ChainFrame) -> [u8; RECORD_BYTES] {
    let ChainFrame { range, epoch, message: ChainMessage::Ack { sequence, unkept } } = ack else {
        unreachable!("{ack:?} is no acknowledgement");
    };
    let mut record = [0; RECORD_BYTES];
    record[..2].copy_from_slice(&range.0.to_be_bytes());
    record[2..].copy_from_slice([epoch.0, sequence.0, *unkept].map(u64::to_be_bytes).as_flattened());
    record
}

#[inline]
fn decode(record: &[u8; RECORD_BYTES]) -> ChainFrame {
    let mut rest = &record[..];
    let (range, epoch) = (RangeId(rest.get_u16()), Epoch(rest.get_u64()));
    let (sequence, unkept) = (Sequence(rest.get_u64()), rest.get_u64());
    ChainFrame { range, epoch, message: ChainMessage::Ack { sequence, unkept } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::envelope;
    use crate::frame::Frames;

    fn ack(range: u16, epoch: u64, sequence: u64, unkept: u64) -> ChainFrame {
        let message = ChainMessage::Ack { sequence: Sequence(sequence), unkept };
        ChainFrame { range: RangeId(range), epoch: Epoch(epoch), message }
    }

    fn payload(acks: &[ChainFrame]) -> Vec<u8> {
        let mut buffer = BytesMut::new();
        push_all(acks.iter(), &mut buffer).expect("it is short");
        let frame = Frames::of(Lane::Data).next(&mut buffer).expect("a valid length").expect("a whole frame");
        assert!(buffer.is_empty());
        frame.to_vec()
    }

    #[test]
    fn the_format_is_stable() {
        let numbers = [3_u64, 4, 5].map(u64::to_be_bytes);
        let expected = [&[0x5a_u8, 0, 0, 0, 26, 1, 2][..], numbers.as_flattened()].concat();
        assert_eq!(payload(&[ack(0x102, 3, 4, 5)]), expected);
    }

    #[test]
    fn acknowledgements_arrive_in_their_order() {
        let sent = [ack(7, 1, 9, 0), ack(u16::MAX, u64::MAX, u64::MAX, 3), ack(7, 1, 10, 0)];
        let frame = payload(&sent);
        let received: Vec<_> = read(&frame, Lane::Data).expect("a valid frame").collect();
        assert_eq!(received, sent);
    }

    #[test]
    fn a_cut_frame_or_one_on_another_lane_is_refused() {
        let whole = payload(&[ack(1, 2, 3, 0), ack(4, 5, 6, 0)]);
        assert!((0..whole.len()).all(|length| read(&whole[..length], Lane::Data).is_none()));
        assert!(read(&whole, Lane::Control).is_none());
        assert!(envelope::read(&whole.into(), Lane::Control).is_err());
    }
}
