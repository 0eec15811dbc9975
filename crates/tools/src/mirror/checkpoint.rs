//! What a mirror stores in its target, in the hash [`KEY`] of database 0. Each transaction updates it together with the keys.
//!
//! | Field | Value |
//! |---|---|
//! | `source` | The id of the source mesh |
//! | `batch` | The number of the last transaction, a colon, and the random id of the process that sent it |
//! | `as_of_ms` | The target has all writes that the source acknowledged before this Unix time. Zero until the first copy is complete. |
//! | `consistent` | 1 if the target's keys are those of the source at one instant. Release 0.7.0 has no such field. |
//! | `unconfirmed` | In CBOR, the keys that a process which continues must copy again |
//! | The number of a range | Its [`SavedRange`] in CBOR |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use keyval_engine::keyspace::updates::Position;
use keyval_types::{RangeId, Slot};
use keyval_wire::codec;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::backup::staging::tag_of;

/// The hash tag keeps a target mesh from learning key groups from the mirror's transactions.
pub const KEY: &str = "keyval-mirror:{state}";
/// Marks a target whose mirror was started with `--replace`. It outlasts the mirror, so that the same command cannot empty the target again.
/// Each mirror gives it another value.
pub const REPLACED_KEY: &str = "keyval-mirror:{state}:replaced";
/// After a cut-over, the value that [`REPLACED_KEY`] had in the source. The target then has all data of that source, so a mirror in the
/// other direction may empty it once more.
pub const TOOK_OVER_KEY: &str = "keyval-mirror:{state}:took-over";
/// The set of keys that `--repair` wants copied again. A member is the number of the database, a colon and the key.
pub const REPAIR_KEY: &str = "keyval-mirror:{state}:repair";
const OWN_PREFIX: &str = "keyval-mirror:{";

pub const SOURCE: &str = "source";
pub const BATCH: &str = "batch";
pub const AS_OF: &str = "as_of_ms";
pub const CONSISTENT: &str = "consistent";
const UNCONFIRMED: &str = "unconfirmed";

/// A field of the hash, and its value.
pub type Field = (String, Vec<u8>);

/// Keys with the range that they come from.
pub type Keys = BTreeSet<(RangeId, Bytes)>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedRange {
    pub position: Option<Position>,
    /// Whether the target may have keys that the range has deleted unseen.
    pub needs_sweep: bool,
}

#[derive(Debug, Default)]
pub struct Checkpoint {
    pub source: String,
    pub batch: String,
    pub as_of_ms: u64,
    pub is_consistent: bool,
    pub unconfirmed: Keys,
    pub ranges: BTreeMap<RangeId, SavedRange>,
}

impl Checkpoint {
    /// Parses the strings of a reply to `HGETALL`. None if they are damaged.
    pub fn parse(strings: &[Bytes]) -> Option<Self> {
        let mut checkpoint = Self::default();
        for pair in strings.chunks(2) {
            let [name, value] = pair else { return None };
            let text = || std::str::from_utf8(value).ok();
            match std::str::from_utf8(name).ok()? {
                SOURCE => checkpoint.source = text()?.to_owned(),
                BATCH => checkpoint.batch = text()?.to_owned(),
                AS_OF => checkpoint.as_of_ms = text()?.parse().ok()?,
                CONSISTENT => checkpoint.is_consistent = value == "1",
                UNCONFIRMED => checkpoint.unconfirmed = codec::decode(value).ok()?,
                range => _ = checkpoint.ranges.insert(RangeId(range.parse().ok()?), codec::decode(value).ok()?),
            }
        }
        Some(checkpoint)
    }
}

pub fn source_field(mesh: &str) -> Field {
    (SOURCE.into(), mesh.into())
}

pub fn as_of_field(as_of_ms: u64) -> Field {
    (AS_OF.into(), as_of_ms.to_string().into_bytes())
}

pub fn consistent_field(is_consistent: bool) -> Field {
    (CONSISTENT.into(), if is_consistent { "1" } else { "0" }.into())
}

pub fn unconfirmed_field(keys: &Keys) -> Field {
    (UNCONFIRMED.into(), codec::encode(keys))
}

pub fn range_field(range: RangeId, saved: &SavedRange) -> Field {
    (range.0.to_string(), codec::encode(saved))
}

/// The key in which a value is built that takes several transactions. It has the slot of `key`, so that a mesh renames it cheaply.
pub fn staging_key(range: RangeId, key: &[u8]) -> Bytes {
    let tag = tag_of(Slot::of_key(key));
    format!("{OWN_PREFIX}{tag}}}:{}:{:016x}", range.0, XxHash3_64::oneshot(key)).into()
}

/// Whether a key belongs to a mirror. Such keys are neither copied nor compared.
pub fn is_own_key(key: &[u8]) -> bool {
    key.starts_with(OWN_PREFIX.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_checkpoint_that_says_so_is_consistent() {
        let fields =
            ["source", "mesh", "batch", "7:00ab", "as_of_ms", "1700000000000", "consistent", "1"].map(Bytes::from);
        assert!(Checkpoint::parse(&fields).unwrap().is_consistent);
        assert!(!Checkpoint::parse(&fields[..6]).unwrap().is_consistent);
        assert_eq!(consistent_field(true), ("consistent".to_owned(), b"1".to_vec()));
    }
}
