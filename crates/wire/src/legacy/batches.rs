//! Batches of forwarded commands. Level 9 appends a trailer to the commands, of which either half may be absent.
//!
//! | part | bytes |
//! |---|---|
//! | a bitmap of the positions of the numbered reads | 0 or 32 |
//! | the id of the first command | 56 |
//! | `#` without a bitmap, `%` with one, or `!` for a lone write from its tail, while a RESP command ends in a line feed | 1 |
//! | the version of the key groups unless it is zero, big-endian, and `@` | 0 or 9 |

use bytes::{BufMut, Bytes, BytesMut};
use keyval_messages::batch::{BatchMessage, CommandBatch, Numbering, Positions};
use keyval_messages::forwarding;
use keyval_messages::write_id::WriteId;

pub(super) fn encode(message: BatchMessage) -> forwarding::BatchMessage {
    match message {
        BatchMessage::Commands(batch) => {
            let CommandBatch { id, database, is_resp3, counts_lookups, .. } = batch;
            let commands = with_trailer(batch);
            forwarding::BatchMessage::Commands(forwarding::CommandBatch {
                id,
                database,
                is_resp3,
                counts_lookups,
                commands,
            })
        }
        BatchMessage::Replies(replies) => forwarding::BatchMessage::Replies(replies),
        BatchMessage::Memory(message) => forwarding::BatchMessage::Memory(message),
    }
}

/// With an invalid trailer there are no commands, so none runs.
pub(super) fn decode(message: forwarding::BatchMessage) -> BatchMessage {
    match message {
        forwarding::BatchMessage::Commands(forwarding::CommandBatch {
            id,
            database,
            is_resp3,
            counts_lookups,
            commands,
        }) => {
            let (rest, groups) = split_groups(&commands).unwrap_or_default();
            let (rest, numbering) = split_numbering(rest).unwrap_or_default();
            let commands = commands.slice(..rest.len());
            BatchMessage::Commands(CommandBatch { id, database, is_resp3, counts_lookups, commands, groups, numbering })
        }
        forwarding::BatchMessage::Replies(replies) => BatchMessage::Replies(replies),
        forwarding::BatchMessage::Memory(message) => BatchMessage::Memory(message),
    }
}

fn with_trailer(CommandBatch { commands, groups, numbering, .. }: CommandBatch) -> Bytes {
    if numbering.is_none() && groups == 0 {
        return commands;
    }
    let mut bytes = BytesMut::from(commands);
    if let Some(Numbering { first, is_from_tail, reads }) = numbering {
        let has_reads = reads != Positions::default();
        bytes.put_slice(if has_reads { &reads.0 } else { &[] });
        bytes.put_slice(&first.to_bytes());
        bytes.put_u8(match () {
            () if has_reads => b'%',
            () if is_from_tail => b'!',
            () => b'#',
        });
    }
    if groups > 0 {
        bytes.put_u64(groups);
        bytes.put_u8(b'@');
    }
    bytes.freeze()
}

fn split_groups(bytes: &[u8]) -> Option<(&[u8], u64)> {
    let Some((b'@', rest)) = bytes.split_last() else { return Some((bytes, 0)) };
    rest.split_last_chunk().map(|(rest, version)| (rest, u64::from_be_bytes(*version)))
}

fn split_numbering(bytes: &[u8]) -> Option<(&[u8], Option<Numbering>)> {
    let Some((marker @ (b'#' | b'%' | b'!'), rest)) = bytes.split_last() else { return Some((bytes, None)) };
    let (rest, id) = rest.split_last_chunk::<56>()?;
    let first = WriteId::from_bytes(id)?;
    let (commands, reads) = match *marker == b'%' {
        true => rest.split_last_chunk().map(|(commands, reads)| (commands, Positions(*reads)))?,
        false => (rest, Positions::default()),
    };
    Some((commands, Some(Numbering { first, is_from_tail: *marker == b'!', reads })))
}

#[cfg(test)]
mod tests {
    use keyval_messages::write_id::{Attempt, Sender};
    use keyval_types::{Incarnation, NodeId, Version};

    use super::*;

    const COMMAND: &[u8] = b"*1\r\n$1\r\na\r\n";

    fn batch(commands: &'static [u8], numbering: Option<Numbering>, groups: u64) -> CommandBatch {
        let commands = Bytes::from_static(commands);
        CommandBatch { id: 1, database: 0, is_resp3: false, counts_lookups: false, commands, groups, numbering }
    }

    #[test]
    fn the_format_of_the_trailer_is_stable() {
        let sender = Sender::sessions(NodeId(1), Incarnation(2), 0);
        let first = WriteId { sender, number: 7, low_water: 3, version: Version(4), attempt: Attempt::First };
        let plain = Numbering { first, is_from_tail: false, reads: Positions::default() };
        let mut with_read = plain;
        with_read.reads.insert(9);
        let mut bitmap = [0; 32];
        bitmap[1] = 2;
        let id = first.to_bytes();
        for (numbering, trailer) in [
            (None, Vec::new()),
            (Some(plain), [&id[..], b"#"].concat()),
            (Some(Numbering { is_from_tail: true, ..plain }), [&id[..], b"!"].concat()),
            (Some(with_read), [&bitmap[..], &id, b"%"].concat()),
        ] {
            for (groups, end) in [(0, &b""[..]), (35, b"\0\0\0\0\0\0\0#@")] {
                let batch = batch(COMMAND, numbering, groups);
                assert_eq!(with_trailer(batch.clone()), [COMMAND, &trailer, end].concat());
                assert_eq!(decode(encode(BatchMessage::Commands(batch.clone()))), BatchMessage::Commands(batch));
            }
        }
        let numbers = [(8, false), (8, true), (9, false)].map(|(at, writes)| with_read.id_at(at, writes));
        assert_eq!(numbers.map(|id| id.map(|id| id.number)), [None, Some(15), Some(16)]);
    }

    #[test]
    fn an_invalid_trailer_leaves_no_commands() {
        for commands in [&b"*1\r\n$1\r\na\r\n#"[..], b"*0\r\n@"] {
            let sent = encode(BatchMessage::Commands(batch(commands, None, 0)));
            assert_eq!(decode(sent), BatchMessage::Commands(batch(b"", None, 0)));
        }
    }
}
