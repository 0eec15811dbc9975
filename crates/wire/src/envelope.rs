//! Encodes and decodes the frames of [`NodeMessage`]s.
//!
//! A frame carries the message itself, behind two bytes that begin no [`PeerMessage`]. A replication
//! frame has the form of a `PeerMessage`. A node ignores any other `PeerMessage`.

use bytes::{BufMut, Bytes, BytesMut};
use keyval_messages::chain::ChainFrame;
use keyval_messages::node::{NodeMessage, lane_of};
use keyval_messages::peer::{Lane, PeerMessage};

use crate::frame::{self, FrameError, ReservingWriter};
use crate::{codec, fast_path};

/// The CBOR header of a map with the one key 8. That of a [`PeerMessage`] has the name of its variant.
const TYPED: &[u8] = &[0xa1, 8];

/// The CBOR header of [`PeerMessage::Chain`].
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

/// Decodes a frame that arrived on a connection of this lane. None for a message that the receiver should ignore.
///
/// # Errors
/// If the frame is not a message, or belongs on another lane.
pub fn read(frame: &Bytes, lane: Lane) -> Result<Option<NodeMessage>, FrameError> {
    let Some(encoded) = frame.strip_prefix(TYPED) else {
        let PeerMessage::Chain(frame) = frame::message(frame, lane)? else { return Ok(None) };
        return Ok(Some(NodeMessage::Chain(frame)));
    };
    let message = fast_path::read_typed(frame, TYPED.len()).map_or_else(|| codec::decode(encoded), Ok)?;
    match message.lane() {
        expected if expected == lane => Ok(Some(message)),
        expected => Err(FrameError::WrongLane { said: expected, lane }),
    }
}
