//! The id of a numbered command (guard G28 in docs/internals/protocol.md).
//!
//! It is sent as seven big-endian 64-bit numbers: node, incarnation, source, number, low-water mark, dictionary version and attempt. The
//! attempt is 0 for the first, 1 for a repeat, 2 for a recall, and otherwise 2 plus the generation of [`Attempt::InDoubt`].

use bytes::Bytes;
use keyval_types::{Generation, Incarnation, NodeId, Version};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::pubsub::LogId;

/// Marks the source of [`Sender::subscribers`].
const SUBSCRIBERS: u32 = 1 << 31;

/// One sequence of numbers, under which a reply log keeps what it owes to a node: the replies for a
/// worker's router or its sessions, or the messages for its subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sender {
    /// The node of the clients.
    pub node: NodeId,
    /// The process of that node.
    pub incarnation: Incarnation,
    /// Tells the senders of one process apart.
    pub source: u32,
}

impl Sender {
    /// The router of a worker.
    pub fn router(node: NodeId, incarnation: Incarnation, worker: usize) -> Self {
        Self { node, incarnation, source: 2 * worker as u32 }
    }

    /// The sessions of a worker, for the commands that bypass the router.
    pub fn sessions(node: NodeId, incarnation: Incarnation, worker: usize) -> Self {
        Self { node, incarnation, source: 2 * worker as u32 + 1 }
    }

    /// The subscribers of a node. Their numbers are the sequence numbers of a log.
    pub fn subscribers((node, incarnation): (NodeId, Incarnation), log: LogId) -> Self {
        Self { node, incarnation, source: SUBSCRIBERS | log.0 }
    }

    /// The log whose messages are kept under this sender, if it stands for subscribers.
    pub fn subscribed_log(&self) -> Option<LogId> {
        (self.source & SUBSCRIBERS != 0).then_some(LogId(self.source & !SUBSCRIBERS))
    }

    /// The worker whose router or sessions these are.
    pub fn worker(&self) -> usize {
        self.source as usize / 2
    }
}

/// What has become of the earlier sends of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// There were none.
    First,
    /// All were refused, or changed nothing. A head may still have recorded a reply, which it must then use.
    Repeat,
    /// One has an unknown outcome. The range had at least this generation when the command was first sent.
    InDoubt(Generation),
    /// One has an unknown outcome, and the head must only look it up in its reply log. A head of 0.7.0
    /// does that too, because it reads this as a generation before the first.
    Recall,
}

/// Names a command in the mesh, with what a head needs to run it at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteId {
    /// Whose numbers these are.
    pub sender: Sender,
    /// Stays the same for all sends of a command.
    pub number: u64,
    /// The sender will never again send a command with a lower number. At most `number`.
    pub low_water: u64,
    /// The version of the dictionary by which this send was routed. A node that has become the head since then refuses the command.
    pub version: Version,
    /// What has become of the earlier sends.
    pub attempt: Attempt,
}

impl WriteId {
    /// The id as it is sent.
    pub fn to_bytes(self) -> [u8; 56] {
        let attempt = match self.attempt {
            Attempt::First => 0,
            Attempt::Repeat => 1,
            Attempt::Recall => 2,
            Attempt::InDoubt(generation) => 2 + generation.0,
        };
        let Sender { node, incarnation, source } = self.sender;
        let numbers = [node.0, incarnation.0, source.into(), self.number, self.low_water, self.version.0, attempt];
        numbers.map(u64::to_be_bytes).as_flattened().try_into().expect("seven numbers of eight bytes")
    }

    /// None if the bytes are no valid id.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (numbers, []) = bytes.as_chunks() else { return None };
        let [node, incarnation, source, number, low_water, version, attempt] =
            <[[u8; 8]; 7]>::try_from(numbers).ok()?.map(u64::from_be_bytes);
        let sender =
            Sender { node: NodeId(node), incarnation: Incarnation(incarnation), source: source.try_into().ok()? };
        let attempt = match attempt {
            0 => Attempt::First,
            1 => Attempt::Repeat,
            2 => Attempt::Recall,
            _ => Attempt::InDoubt(Generation(attempt - 2)),
        };
        let is_valid = low_water <= number && number < u64::MAX / 2;
        is_valid.then_some(Self { sender, number, low_water, version: Version(version), attempt })
    }
}

impl Serialize for WriteId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.to_bytes())
    }
}

impl<'de> Deserialize<'de> for WriteId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_bytes(&Bytes::deserialize(deserializer)?).ok_or_else(|| de::Error::custom("an invalid write id"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_of_an_id_is_stable() {
        let (sender, attempt) = (Sender::sessions(NodeId(1), Incarnation(2), 1), Attempt::InDoubt(Generation(5)));
        let id = WriteId { sender, number: 9, low_water: 4, version: Version(6), attempt };
        assert_eq!(id.to_bytes(), [1_u64, 2, 3, 9, 4, 6, 7].map(u64::to_be_bytes).as_flattened());
        assert_eq!(WriteId::from_bytes(&id.to_bytes()), Some(id));
        assert_eq!(WriteId::from_bytes(&WriteId { low_water: 10, ..id }.to_bytes()), None);
        assert_eq!(WriteId::from_bytes(&id.to_bytes()[1..]), None);
    }
}
