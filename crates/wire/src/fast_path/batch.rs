//! The fast path for batches of forwarded commands, and for their replies if all of those are already RESP-encoded.

use bytes::{BufMut, BytesMut};

use super::{ARRAY, FALSE, MAP, Reader, TRUE, put_bytes, put_number};
use keyval_messages::batch::{BatchMessage, CommandBatch, Numbering, Positions};
use keyval_messages::batch::{BatchReplies, ReplyInfo};

/// The first bytes of every encoded `NodeMessage::Batch`.
pub(super) const BATCH: &[u8] = b"\xa1\x65Batch\xa1";

/// The CBOR bytes that begin each `BatchMessage` variant: its name, and for replies the map header and the key of the first field.
const COMMANDS: &[u8] = b"\x68Commands";
const REPLIES: &[u8] = b"\x67Replies\xa5\x00";

/// The fields that follow the length in most `ReplyInfo`s: zero time and zero lookups.
const NO_COST: &[u8] = &[1, 0, 2, ARRAY + 2, 0, 0];

/// The encoding of the last field of `BatchReplies`, `values`, when it is empty.
const NO_VALUES: &[u8] = &[4, ARRAY];

/// Reads what follows [`BATCH`]. The message shares the frame's memory.
pub(super) fn read(mut reader: Reader<'_>) -> Option<BatchMessage> {
    let message = match reader.consume(COMMANDS) {
        true => BatchMessage::Commands(reader.command_batch()?),
        false => BatchMessage::Replies(reader.batch_replies()?),
    };
    reader.is_at_end().then_some(message)
}

/// Appends the encoding of a message. Returns false, without writing, if it must be left to the generic codec.
pub(super) fn write(message: &BatchMessage, buffer: &mut BytesMut) -> bool {
    match message {
        BatchMessage::Commands(batch) if batch.numbering.is_none_or(|it| it.reads == Positions::default()) => {
            put_command_batch(buffer, batch)
        }
        BatchMessage::Replies(replies) if replies.values.is_empty() => put_batch_replies(buffer, replies),
        _ => return false,
    }
    true
}

fn put_command_batch(buffer: &mut BytesMut, batch: &CommandBatch) {
    let boolean = |value| if value { TRUE } else { FALSE };
    buffer.put_slice(BATCH);
    buffer.put_slice(COMMANDS);
    buffer.put_slice(&[MAP + 6 + u8::from(batch.numbering.is_some()), 0]);
    put_number(buffer, 0, batch.id);
    buffer.put_u8(1);
    put_number(buffer, 0, batch.database.into());
    buffer.put_slice(&[2, boolean(batch.is_resp3), 3, boolean(batch.counts_lookups), 4]);
    put_bytes(buffer, &batch.commands);
    buffer.put_u8(5);
    put_number(buffer, 0, batch.groups);
    if let Some(numbering) = &batch.numbering {
        buffer.put_slice(&[6, MAP + 2, 0]);
        put_bytes(buffer, &numbering.first.to_bytes());
        buffer.put_slice(&[1, boolean(numbering.is_from_tail)]);
    }
}

fn put_batch_replies(buffer: &mut BytesMut, batch: &BatchReplies) {
    buffer.put_slice(BATCH);
    buffer.put_slice(REPLIES);
    put_number(buffer, 0, batch.id);
    buffer.put_u8(1);
    put_bytes(buffer, &batch.positions);
    buffer.put_u8(2);
    put_number(buffer, ARRAY, batch.replies.len() as u64);
    batch.replies.iter().for_each(|info| put_reply_info(buffer, *info));
    buffer.put_u8(3);
    put_bytes(buffer, &batch.encoded);
    buffer.put_slice(NO_VALUES);
}

fn put_reply_info(buffer: &mut BytesMut, ReplyInfo { length, nanos, lookups: (hits, misses) }: ReplyInfo) {
    buffer.put_slice(&[MAP + 3, 0]);
    put_number(buffer, 0, length.into());
    if (nanos, hits, misses) == (0, 0, 0) {
        return buffer.put_slice(NO_COST);
    }
    buffer.put_u8(1);
    put_number(buffer, 0, nanos);
    buffer.put_slice(&[2, ARRAY + 2]);
    put_number(buffer, 0, hits.into());
    put_number(buffer, 0, misses.into());
}

impl Reader<'_> {
    fn command_batch(&mut self) -> Option<CommandBatch> {
        let is_numbered = self.consume(&[MAP + 7, 0]);
        if !is_numbered {
            self.expect(&[MAP + 6, 0])?;
        }
        let id = self.number(0)?;
        self.expect(&[1])?;
        let database = u8::try_from(self.number(0)?).ok()?;
        self.expect(&[2])?;
        let is_resp3 = self.boolean()?;
        self.expect(&[3])?;
        let counts_lookups = self.boolean()?;
        self.expect(&[4])?;
        let commands = self.slice()?;
        self.expect(&[5])?;
        let groups = self.number(0)?;
        let numbering = if is_numbered { Some(self.numbering()?) } else { None };
        Some(CommandBatch { id, database, is_resp3, counts_lookups, commands, groups, numbering })
    }

    fn numbering(&mut self) -> Option<Numbering> {
        self.expect(&[6, MAP + 2, 0])?;
        let first = self.write_id()?;
        self.expect(&[1])?;
        Some(Numbering { first, is_from_tail: self.boolean()?, reads: Positions::default() })
    }

    fn batch_replies(&mut self) -> Option<BatchReplies> {
        self.expect(REPLIES)?;
        let id = self.number(0)?;
        self.expect(&[1])?;
        let positions = self.slice()?;
        self.expect(&[2])?;
        let replies = self.list(Self::reply_info)?;
        self.expect(&[3])?;
        let encoded = self.slice()?;
        self.expect(NO_VALUES)?;
        Some(BatchReplies { id, positions, replies, encoded, values: Vec::new() })
    }

    fn reply_info(&mut self) -> Option<ReplyInfo> {
        self.expect(&[MAP + 3, 0])?;
        let length = self.small_number()?;
        if self.consume(NO_COST) {
            return Some(ReplyInfo { length, ..ReplyInfo::default() });
        }
        self.expect(&[1])?;
        let nanos = self.number(0)?;
        self.expect(&[2, ARRAY + 2])?;
        Some(ReplyInfo { length, nanos, lookups: (self.small_number()?, self.small_number()?) })
    }

    fn small_number(&mut self) -> Option<u32> {
        u32::try_from(self.number(0)?).ok()
    }
}
