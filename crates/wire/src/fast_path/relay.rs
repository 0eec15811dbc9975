//! The fast path for small commands that a router forwards to another node, and for their replies.

use bytes::{BufMut, Bytes, BytesMut};
use keyval_messages::request::RangeOperation;

use super::{ARRAY, FALSE, MAP, Reader, TRUE, put_bytes, put_number};
use crate::codec;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::request::{Outcome, RangeRequest, RelayMessage};
use keyval_types::RangeId;

/// The first bytes of every encoded `NodeMessage::Relay`.
pub(super) const RELAY: &[u8] = b"\xa1\x65Relay\xa1";

/// The variant indices in `RelayMessage`.
const CARRY: u8 = 0;
const CARRIED: u8 = 1;

/// The CBOR prefix of `Outcome::Replied`. The constants below it encode the most common replies that follow that prefix.
const REPLIED: &[u8] = b"\xa1\x67Replied";
const OK: &[u8] = b"\xa1\x66Simple\x62OK";
const INTEGER: &[u8] = b"\xa1\x67Integer";
const BULK: &[u8] = b"\xa1\x64Bulk";
const NULL: &[u8] = &[4];

/// Larger frames and values are left to the generic codec, since copying dominates their cost.
const MAX_FAST_PATH_BYTES: usize = 64 << 10;

/// Decodes what follows [`RELAY`].
pub(super) fn read(Reader { bytes: frame, offset }: Reader<'_>) -> Option<RelayMessage> {
    if frame.len() > MAX_FAST_PATH_BYTES {
        return None;
    }
    // The arguments are slices of one copy of the frame, so that a waiting command does not pin the connection's read buffer.
    let own = (frame.get(offset) == Some(&CARRY)).then(|| Bytes::copy_from_slice(frame));
    let mut reader = Reader { bytes: own.as_ref().unwrap_or(frame), offset };
    let message = match reader.byte()? {
        CARRY => {
            reader.expect(&[MAP + 2, 0])?;
            let id = reader.number(0)?;
            reader.expect(&[1])?;
            RelayMessage::Carry { id, requests: reader.list(Reader::request)? }
        }
        CARRIED => {
            reader.expect(&[MAP + 3, 0])?;
            let id = reader.number(0)?;
            reader.expect(&[1])?;
            let from = u32::try_from(reader.number(0)?).ok()?;
            reader.expect(&[2])?;
            RelayMessage::Carried { id, from, outcomes: reader.list(Reader::outcome)? }
        }
        _ => return None,
    };
    reader.is_at_end().then_some(message)
}

/// Appends the encoding of a message. Returns false, without writing, if it has a large argument or reply.
pub(super) fn write(message: &RelayMessage, buffer: &mut BytesMut) -> bool {
    let begin = |buffer: &mut BytesMut, kind: u8, fields: u8, id: u64| {
        buffer.put_slice(RELAY);
        buffer.put_slice(&[kind, MAP + fields, 0]);
        put_number(buffer, 0, id);
        buffer.put_u8(1);
    };
    match message {
        RelayMessage::Carry { id, requests } => {
            if requests.iter().flat_map(RangeRequest::contents).any(|bytes| bytes.len() > MAX_FAST_PATH_BYTES) {
                return false;
            }
            begin(buffer, CARRY, 2, *id);
            put_number(buffer, ARRAY, requests.len() as u64);
            requests.iter().for_each(|request| put_request(buffer, request));
        }
        RelayMessage::Carried { id, from, outcomes } => {
            if outcomes
                .iter()
                .any(|outcome| matches!(outcome, Outcome::Replied(reply) if reply.bulk_bytes() > MAX_FAST_PATH_BYTES))
            {
                return false;
            }
            begin(buffer, CARRIED, 3, *id);
            put_number(buffer, 0, u64::from(*from));
            buffer.put_u8(2);
            put_number(buffer, ARRAY, outcomes.len() as u64);
            outcomes.iter().for_each(|outcome| put_outcome(buffer, outcome));
        }
    }
    true
}

fn put_request(buffer: &mut BytesMut, request: &RangeRequest) {
    let RangeRequest {
        range,
        words,
        write,
        session,
        id,
        groups: 0,
        is_no_touch: false,
        operation: RangeOperation::Command,
        spans_shard: false,
    } = request
    else {
        return codec::encode_into(request, buffer.writer());
    };
    buffer.put_slice(&[MAP + 4 + u8::from(id.is_some()), 0]);
    put_number(buffer, 0, u64::from(range.0));
    buffer.put_u8(1);
    put_number(buffer, ARRAY, words.len() as u64);
    words.iter().for_each(|argument| put_bytes(buffer, argument));
    buffer.put_slice(&[2, if *write { TRUE } else { FALSE }, 3]);
    put_number(buffer, 0, *session);
    if let Some(id) = id {
        buffer.put_u8(4);
        put_bytes(buffer, &id.to_bytes());
    }
}

fn put_outcome(buffer: &mut BytesMut, outcome: &Outcome) {
    let Outcome::Replied(reply) = outcome else { return codec::encode_into(outcome, buffer.writer()) };
    buffer.put_slice(REPLIED);
    match reply {
        Reply::Simple(text) if text == "OK" => buffer.put_slice(OK),
        Reply::Bulk(bytes) => {
            buffer.put_slice(BULK);
            put_bytes(buffer, bytes);
        }
        _ => codec::encode_into(reply, buffer.writer()),
    }
}

impl Reader<'_> {
    fn request(&mut self) -> Option<RangeRequest> {
        let has_id = self.consume(&[MAP + 5, 0]);
        if !has_id {
            self.expect(&[MAP + 4, 0])?;
        }
        let range = RangeId(u16::try_from(self.number(0)?).ok()?);
        self.expect(&[1])?;
        let mut words = CommandArgsVec::new();
        for _ in 0..self.number(ARRAY)? {
            words.push(self.slice()?);
        }
        self.expect(&[2])?;
        let write = self.boolean()?;
        self.expect(&[3])?;
        let session = self.number(0)?;
        let id = if has_id { Some(self.expect(&[4]).and_then(|()| self.write_id())?) } else { None };
        Some(RangeRequest { session, id, ..RangeRequest::command(range, words.into(), write) })
    }

    fn outcome(&mut self) -> Option<Outcome> {
        self.expect(REPLIED)?;
        let reply = match () {
            // Copy the value out of the frame: it may wait for a slow client, and would keep the whole frame alive while only its
            // own size counts against that client.
            () if self.consume(BULK) => Reply::Bulk(Bytes::copy_from_slice(&self.bytes[self.span()?])),
            () if self.consume(OK) => Reply::ok(),
            () if self.consume(NULL) => Reply::Null,
            () if self.consume(INTEGER) => Reply::Integer(i64::try_from(self.number(0)?).ok()?),
            () => return None,
        };
        Some(Outcome::Replied(reply))
    }
}
