//! Identifiers and counters.

use std::fmt;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Identifies a node and its data directory. It is random, never zero, and does not change across restarts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// Identifies a mesh. It holds random bits and the founding time. Nodes of different meshes refuse each other's connections.
///
/// Binary formats encode it as sixteen bytes, because CBOR has no integers above 64 bits. Text formats use hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MeshId(pub u128);

macro_rules! counter {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        pub struct $name(pub u64);

        impl $name {
            /// The next value.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

counter!(
    /// Identifies one run of a node's process. Each restart gets a higher number.
    Incarnation
);
counter!(
    /// A Raft term. It has at most one commander.
    Term
);
counter!(
    /// The version of the dictionary, which rises with each change.
    Version
);
counter!(
    /// The version of one shard's chain, which rises with each change. It fences all replication traffic of the shard.
    Epoch
);
counter!(
    /// Rises each time a shard is reinitialized because all its replicas were lost.
    Generation
);
counter!(
    /// The sequence number of a write in its shard's log.
    Sequence
);

/// Identifies a write. No two writes of a range have the same stamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stamp {
    /// The epoch of the head that ordered the write.
    pub epoch: Epoch,
    /// The sequence number that the head assigned.
    pub sequence: Sequence,
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.sequence)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{:x}", self.0)
    }
}

impl fmt::Display for MeshId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl Serialize for MeshId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.collect_str(self)
        } else {
            serializer.serialize_bytes(&self.0.to_be_bytes())
        }
    }
}

impl<'de> Deserialize<'de> for MeshId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            deserializer.deserialize_str(MeshIdVisitor)
        } else {
            deserializer.deserialize_bytes(MeshIdVisitor)
        }
    }
}

struct MeshIdVisitor;

impl Visitor<'_> for MeshIdVisitor {
    type Value = MeshId;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a mesh id: sixteen bytes, or hexadecimal text")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<MeshId, E> {
        let bytes = bytes.try_into().map_err(|_| E::invalid_length(bytes.len(), &self))?;
        Ok(MeshId(u128::from_be_bytes(bytes)))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<MeshId, E> {
        u128::from_str_radix(text, 16).map(MeshId).map_err(|_| E::invalid_value(de::Unexpected::Str(text), &self))
    }
}

impl fmt::Debug for MeshId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{:x}", self.0)
    }
}
