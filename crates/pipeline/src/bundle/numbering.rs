//! The trailer of a bundle with writes: the numbers of its commands, and the version of the key groups. Either may be absent.
//!
//! | part | bytes |
//! |---|---|
//! | a bitmap of the positions of the numbered reads, lowest bit first | 0 or 32 |
//! | the id of the first command, as in a request | 56 |
//! | `#` without a bitmap, `%` with one, or `!` for a lone write from its tail, while a RESP command ends in a line feed | 1 |
//! | the version of the key groups unless it is zero, big-endian, and `@` | 0 or 9 |
//!
//! Each position has the next number. Every write uses its number.

use bytes::{BufMut, BytesMut};
use keyval_machines::exactly_once::{Attempt, WriteId};
use keyval_messages::forwarding::MAX_BATCH_COMMANDS;

/// A set of positions in a bundle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Positions([u8; MAX_BATCH_COMMANDS / 8]);

impl Positions {
    pub fn insert(&mut self, position: u8) {
        self.0[usize::from(position / 8)] |= 1 << (position % 8);
    }

    #[inline]
    fn contains(&self, position: u8) -> bool {
        self.0[usize::from(position / 8)] & 1 << (position % 8) != 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Numbering {
    pub first: WriteId,
    /// The reads that a write to their range follows. Repeated, they could see that write.
    pub reads: Positions,
    /// The bundle is a single write, whose sender can take the reply from its own replica (guard G33 in docs/internals/protocol.md).
    pub is_from_tail: bool,
}

impl Numbering {
    /// The id of the command at a position, if it is numbered.
    #[inline]
    pub fn id_at(&self, position: u8, writes: bool) -> Option<WriteId> {
        let number = self.first.number + u64::from(position);
        (writes || self.reads.contains(position)).then_some(WriteId { number, ..self.first })
    }

    fn append_to(&self, commands: &mut BytesMut) {
        let has_reads = self.reads != Positions::default();
        commands.extend_from_slice(if has_reads { &self.reads.0 } else { &[] });
        commands.extend_from_slice(&self.first.to_bytes());
        commands.put_u8(match () {
            () if has_reads => b'%',
            () if self.is_from_tail => b'!',
            () => b'#',
        });
    }

    #[inline]
    fn split(bytes: &[u8]) -> (&[u8], Option<Self>) {
        match bytes.split_last() {
            Some((marker @ (b'#' | b'%' | b'!'), rest)) => Self::decode(rest, *marker).unwrap_or_default(),
            _ => (bytes, None),
        }
    }

    fn decode(bytes: &[u8], marker: u8) -> Option<(&[u8], Option<Self>)> {
        let (rest, id) = bytes.split_last_chunk::<56>()?;
        let first = WriteId::from_bytes(id).filter(|id| id.attempt == Attempt::First)?;
        let (commands, reads) = match marker == b'%' {
            true => rest.split_last_chunk().map(|(commands, reads)| (commands, Positions(*reads)))?,
            false => (rest, Positions::default()),
        };
        Some((commands, Some(Self { first, reads, is_from_tail: marker == b'!' })))
    }
}

/// What follows the commands of a bundle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub numbering: Option<Numbering>,
    /// The version of the key groups by which the sender has found the ranges.
    pub groups: u64,
}

impl Trailer {
    pub const MAX_BYTES: usize = 98;

    pub fn append_to(&self, commands: &mut BytesMut) {
        self.numbering.iter().for_each(|numbering| numbering.append_to(commands));
        if self.groups > 0 {
            commands.put_u64(self.groups);
            commands.put_u8(b'@');
        }
    }

    /// Separates the commands of a bundle from its trailer. With an invalid trailer there are no commands, so none runs.
    #[inline]
    pub fn split(bytes: &[u8]) -> (&[u8], Self) {
        let (rest, groups) = match bytes.split_last() {
            Some((b'@', rest)) => {
                rest.split_last_chunk().map(|(rest, version)| (rest, u64::from_be_bytes(*version))).unwrap_or_default()
            }
            _ => (bytes, 0),
        };
        let (commands, numbering) = Numbering::split(rest);
        (commands, Self { numbering, groups })
    }
}

#[cfg(test)]
mod tests {
    use keyval_machines::exactly_once::Sender;
    use keyval_types::{Incarnation, NodeId, Version};

    use super::*;

    #[test]
    fn the_format_of_the_trailer_is_stable() {
        let sender = Sender::sessions(NodeId(1), Incarnation(2), 0);
        let first = WriteId { sender, number: 7, low_water: 3, version: Version(4), attempt: Attempt::First };
        let (command, mut numbering) =
            (&b"*1\r\n$1\r\na\r\n"[..], Numbering { first, reads: Positions::default(), is_from_tail: false });
        let mut bitmap = [0; 32];
        bitmap[1] = 2;
        for (bitmap, marker) in [(&[][..], b"#"), (&bitmap[..], b"%")] {
            let mut bytes = BytesMut::from(command);
            numbering.append_to(&mut bytes);
            assert_eq!(bytes, [command, bitmap, &first.to_bytes(), marker].concat());
            assert_eq!(Numbering::split(&bytes), (command, Some(numbering)));
            numbering.reads.insert(9);
        }
        let numbers = [(8, false), (8, true), (9, false)].map(|(at, writes)| numbering.id_at(at, writes));
        assert_eq!(numbers.map(|id| id.map(|id| id.number)), [None, Some(15), Some(16)]);
        let (mut bytes, lone) =
            (BytesMut::from(command), Numbering { first, reads: Positions::default(), is_from_tail: true });
        lone.append_to(&mut bytes);
        assert_eq!((bytes.last(), Numbering::split(&bytes)), (Some(&b'!'), (command, Some(lone))));
        assert_eq!(Numbering::split(command), (command, None));
        assert_eq!(Numbering::split(b"*1\r\n$1\r\na\r\n#"), (&[][..], None));
    }

    #[test]
    fn the_version_of_the_groups_comes_last_and_only_if_it_is_not_zero() {
        let sender = Sender::sessions(NodeId(1), Incarnation(2), 0);
        let first = WriteId { sender, number: 7, low_water: 3, version: Version(4), attempt: Attempt::First };
        let command = &b"*1\r\n$1\r\na\r\n"[..];
        for numbering in [None, Some(Numbering { first, reads: Positions::default(), is_from_tail: false })] {
            for (groups, end) in [(0, &b""[..]), (35, &b"\0\0\0\0\0\0\0#@"[..])] {
                let (mut bytes, mut numbered) = (BytesMut::from(command), BytesMut::from(command));
                Trailer { numbering, groups }.append_to(&mut bytes);
                numbering.iter().for_each(|numbering| numbering.append_to(&mut numbered));
                assert_eq!(bytes, [&numbered[..], end].concat());
                assert_eq!(Trailer::split(&bytes), (command, Trailer { numbering, groups }));
            }
        }
        assert_eq!(Trailer::split(b"*0\r\n@"), (&[][..], Trailer::default()));
    }
}
