//! Encodes and decodes the frames of [`NodeMessage`]s.
//!
//! A frame carries the message itself, behind two fixed bytes. A replication frame lacks those.

use bytes::{BufMut, Bytes, BytesMut};
use keyval_messages::chain::ChainFrame;
use keyval_messages::node::{NodeMessage, lane_of};
use keyval_messages::peer::Lane;

use crate::frame::{self, FrameError, ReservingWriter};
use crate::{codec, fast_path};

/// The CBOR header of a map with the one key 8.
const TYPED: &[u8] = &[0xa1, 8];

/// The CBOR header of [`NodeMessage::Chain`].
const CHAIN: &[u8] = b"\xa1\x65Chain";

/// Appends a message as a frame.
///
/// # Errors
/// If the encoded message exceeds the frame limit of its lane.
pub fn push(message: &NodeMessage, buffer: &mut BytesMut) -> Result<(), FrameError> {
    if let NodeMessage::Chain(frame) = message {
        return push_chain(frame, buffer);
    }
    frame::push_with(frame::limit(message.lane()), buffer, |buffer| {
        buffer.put_slice(TYPED);
        if !fast_path::write_typed(message, buffer) {
            codec::encode_into(message, ReservingWriter(buffer));
        }
    })
}

/// Appends a replication frame.
///
/// # Errors
/// If it exceeds the frame limit of its lane.
pub fn push_chain(frame: &ChainFrame, buffer: &mut BytesMut) -> Result<(), FrameError> {
    frame::push_with(frame::limit(lane_of(frame)), buffer, |buffer| {
        if !fast_path::write_chain(frame, buffer) {
            buffer.put_slice(CHAIN);
            codec::encode_into(frame, ReservingWriter(buffer));
        }
    })
}

/// Decodes a frame that arrived on a connection of this lane.
///
/// # Errors
/// If the frame is not a message, or belongs on another lane.
pub fn read(frame: &Bytes, lane: Lane) -> Result<NodeMessage, FrameError> {
    let message = match frame.strip_prefix(TYPED) {
        Some(encoded) => fast_path::read_typed(frame, TYPED.len()).map_or_else(|| codec::decode(encoded), Ok)?,
        None => fast_path::read(frame).map_or_else(|| codec::decode(frame), Ok)?,
    };
    match message.lane() {
        expected if expected == lane => Ok(message),
        expected => Err(FrameError::WrongLane { said: expected, lane }),
    }
}
