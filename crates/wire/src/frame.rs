//! Splits a peer connection into length-prefixed frames.
//!
//! A frame is a four-byte big-endian length followed by that many bytes of CBOR. The maximum length depends on the connection's lane
//! (control, data or bulk). The length is untrusted: it is checked against the limit and never used to allocate, so memory grows only
//! with the bytes received.

use std::io::{self, Write};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::{self, CodecError};
use keyval_messages::joining::JoinMessage;
use keyval_messages::peer::{Lane, PeerRefusal};

/// The frame limit for a peer that is not authenticated yet. Handshake messages take about 200 bytes.
pub const HANDSHAKE_LIMIT: usize = 4 << 10;

/// The frame limit for heartbeats, Raft messages and operators' orders. An append carries a bounded number of commands, and the largest
/// command, which sets all 16,384 chains, takes about 2 MiB.
pub const CONTROL_LIMIT: usize = 16 << 20;

/// The frame limit for commands, replicated writes and chunks: the largest value (512 MiB, as in Redis) plus room for its envelope.
pub const DATA_LIMIT: usize = (512 << 20) + (16 << 20);

const PREFIX: usize = 4;

/// When a value of at least this size is written, this much spare capacity is reserved too, so that the next write does not copy it.
const LARGE: usize = 64 << 10;

/// Why a frame cannot be read or written.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds the connection's limit.
    #[error("a frame of {length} bytes exceeds the limit of {limit}")]
    TooLong {
        /// The declared length of an incoming frame, or the encoded length of an outgoing one.
        length: usize,
        /// The largest frame that the connection allows, in bytes.
        limit: usize,
    },
    /// The frame has length zero, which no message has.
    #[error("an empty frame")]
    Empty,
    /// The frame does not decode as the expected type.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The message arrived on a connection for another lane (control, data or bulk traffic).
    #[error("a message of the {said:?} lane on the {lane:?} lane")]
    WrongLane {
        /// The connection lane (control, data or bulk) that the message belongs on.
        said: Lane,
        /// The connection lane (control, data or bulk) that the message arrived on.
        lane: Lane,
    },
}

impl From<FrameError> for PeerRefusal {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::WrongLane { .. } => Self::Unexpected,
            other => Self::Malformed(other.to_string()),
        }
    }
}

/// The maximum frame length on a connection of this lane (control, data or bulk).
pub fn limit(lane: Lane) -> usize {
    match lane {
        Lane::Control => CONTROL_LIMIT,
        Lane::Data | Lane::Bulk => DATA_LIMIT,
    }
}

/// Splits the bytes received on a connection into frames.
#[derive(Clone, Copy, Debug)]
pub struct Frames {
    limit: usize,
}

impl Frames {
    /// Accepts frames of up to `limit` bytes, not counting the length prefix.
    pub fn new(limit: usize) -> Self {
        Self { limit }
    }

    /// Accepts frames up to the size limit for this connection lane (control, data or bulk).
    pub fn of(lane: Lane) -> Self {
        Self::new(limit(lane))
    }

    /// Removes the next frame from the buffer and returns its payload without copying. Returns `None` while the frame is incomplete.
    ///
    /// # Errors
    /// If the frame is empty or too long. The connection is unusable after that.
    pub fn next(self, buffer: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
        let Some(prefix) = buffer.first_chunk::<PREFIX>() else { return Ok(None) };
        let length = u32::from_be_bytes(*prefix) as usize;
        if length == 0 {
            return Err(FrameError::Empty);
        }
        if length > self.limit {
            return Err(FrameError::TooLong { length, limit: self.limit });
        }
        if buffer.len() < PREFIX + length {
            return Ok(None);
        }
        buffer.advance(PREFIX);
        Ok(Some(buffer.split_to(length).freeze()))
    }

    /// How many bytes are missing from the first frame in the buffer, or from its length prefix if that is incomplete.
    pub fn missing_bytes(self, buffer: &BytesMut) -> usize {
        let length = buffer.first_chunk::<PREFIX>().map_or(0, |prefix| u32::from_be_bytes(*prefix) as usize);
        (PREFIX + length.min(self.limit)).saturating_sub(buffer.len())
    }
}

/// A writer that reserves spare capacity along with a large value. Otherwise the next byte would reallocate the buffer and copy
/// the value.
pub(crate) struct ReservingWriter<'a>(pub &'a mut BytesMut);

impl Write for ReservingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() >= LARGE {
            self.0.reserve(bytes.len() + LARGE);
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Appends a value as a frame.
///
/// # Errors
/// If the frame would be longer than `limit`. The buffer is then unchanged.
pub fn push<T: Serialize>(value: &T, limit: usize, buffer: &mut BytesMut) -> Result<(), FrameError> {
    push_with(limit, buffer, |buffer| codec::encode_into(value, ReservingWriter(buffer)))
}

pub(crate) fn push_with(
    limit: usize,
    buffer: &mut BytesMut,
    write: impl FnOnce(&mut BytesMut),
) -> Result<(), FrameError> {
    let start = buffer.len();
    buffer.put_u32(0);
    write(buffer);
    let length = buffer.len() - start - PREFIX;
    if length > limit {
        buffer.truncate(start);
        return Err(FrameError::TooLong { length, limit });
    }
    buffer[start..start + PREFIX].copy_from_slice(&(length as u32).to_be_bytes());
    Ok(())
}

/// Decodes a frame from a node that has no mesh yet, which may only send join messages.
///
/// # Errors
/// If the frame is not a valid `JoinMessage`.
pub fn join_message(frame: &[u8]) -> Result<JoinMessage, FrameError> {
    value(frame)
}

/// Decodes a frame as a `T`.
///
/// # Errors
/// If the frame is not a valid encoding of a `T`.
pub fn value<T: DeserializeOwned>(frame: &[u8]) -> Result<T, FrameError> {
    Ok(codec::decode(frame)?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::envelope;
    use keyval_messages::node::{ControlMessage, LivenessMessage, NodeMessage};
    use keyval_messages::request::{RangeRequest, RelayMessage};
    use keyval_types::RangeId;

    fn probe() -> NodeMessage {
        NodeMessage::Control(ControlMessage::Heartbeat(LivenessMessage::Probe(7)))
    }

    #[test]
    fn bytes_after_a_large_value_do_not_reallocate_the_buffer() {
        let words = vec![Bytes::from(vec![7; 1 << 20]), Bytes::from_static(b"after it")];
        let request = RangeRequest::command(RangeId(1), words.into(), true);
        let mut buffer = BytesMut::new();
        push(&request, DATA_LIMIT, &mut buffer).unwrap();
        assert!(buffer.capacity() < buffer.len() + 2 * LARGE, "{} for {}", buffer.capacity(), buffer.len());
    }

    #[test]
    fn frames_are_reassembled_byte_by_byte() {
        let mut sent = BytesMut::new();
        for _ in 0..3 {
            envelope::push(&probe(), &mut sent).unwrap();
        }
        let (mut buffer, mut received) = (BytesMut::new(), 0);
        for byte in sent {
            buffer.put_u8(byte);
            while let Some(frame) = Frames::of(Lane::Control).next(&mut buffer).unwrap() {
                assert_eq!(envelope::read(&frame, Lane::Control), Ok(probe()));
                received += 1;
            }
        }
        assert_eq!((received, buffer.len()), (3, 0));
    }

    #[test]
    fn a_frame_past_the_limit_is_refused_by_its_first_four_bytes() {
        let mut buffer = BytesMut::from(&((CONTROL_LIMIT + 1) as u32).to_be_bytes()[..]);
        let error = Frames::of(Lane::Control).next(&mut buffer).unwrap_err();
        assert_eq!(error, FrameError::TooLong { length: CONTROL_LIMIT + 1, limit: CONTROL_LIMIT });
        assert_eq!(PeerRefusal::from(error).code(), "Malformed");
    }

    #[test]
    fn a_large_declared_length_allocates_nothing() {
        let mut buffer = BytesMut::from(&(DATA_LIMIT as u32).to_be_bytes()[..]);
        assert_eq!(Frames::of(Lane::Data).next(&mut buffer), Ok(None));
        assert!(buffer.capacity() < 1024, "{}", buffer.capacity());
    }

    #[test]
    fn an_empty_frame_is_refused() {
        let mut buffer = BytesMut::from(&[0, 0, 0, 0][..]);
        assert_eq!(Frames::of(Lane::Control).next(&mut buffer), Err(FrameError::Empty));
    }

    #[test]
    fn an_oversized_value_leaves_the_buffer_unchanged() {
        let mut buffer = BytesMut::from(&b"before"[..]);
        assert!(matches!(push(&vec![1u64; 100], 50, &mut buffer), Err(FrameError::TooLong { .. })));
        assert_eq!(&buffer[..], b"before");
    }

    #[test]
    fn a_message_of_another_lane_is_unexpected() {
        let mut sent = BytesMut::new();
        envelope::push(&probe(), &mut sent).unwrap();
        let error = envelope::read(&sent.split_off(PREFIX).freeze(), Lane::Data).unwrap_err();
        assert_eq!(PeerRefusal::from(error), PeerRefusal::Unexpected);
    }

    #[test]
    fn the_largest_value_fits() {
        const { assert!(DATA_LIMIT <= u32::MAX as usize) };
        let request = RangeRequest::command(RangeId(1), vec![Bytes::from(vec![0; 1 << 16]); 2].into(), true);
        let message = NodeMessage::Relay(RelayMessage::Carry { id: u64::MAX, requests: vec![request] });
        let overhead = codec::encode(&message).len() - (2 << 16);
        assert!((512 << 20) + overhead < DATA_LIMIT);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_framed_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let mut buffer = BytesMut::from(&bytes[..]);
            while let Ok(Some(frame)) = Frames::new(100).next(&mut buffer) {
                prop_assert!(!frame.is_empty() && frame.len() <= 100);
                let _ = envelope::read(&frame, Lane::Control);
            }
        }
    }
}
