//! What somebody says and is told who copies a range from outside of its chain, as a backup does (`MESH FOLLOW`).
//!
//! All that is told of a range, one answer after the other, are the changes that make its copy out of nothing.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::chain::Change;
use keyval_types::{Sequence, Slot, Stamp};

/// How far a copy has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// It has every write up to here, as far as it has its key.
    pub applied: Stamp,
    /// The last key that it has, in the order of the keyspace, while more follow. None: it has all of them.
    pub after: Option<Bytes>,
    /// Whether `after` is an element key. Elements follow all keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_elements: bool,
}

/// One answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Followed {
    /// What was told before is worth nothing: the copy begins anew with this.
    pub anew: bool,
    /// What changed, in order, and keys that were not told of yet.
    pub changes: Vec<Change>,
    /// How far the copy has come with this.
    pub place: Place,
    /// How many more writes there are by now.
    pub behind: u64,
}

/// How far the head of a range has come (`MESH STAMPS`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headed {
    /// The last write applied. All members of the chain have it.
    pub applied: Stamp,
    /// Since when clients' writes are paused here, in milliseconds since 1970, and by which node's word; none: they go on.
    pub paused: Option<(u64, u64)>,
}

/// The command that asks for what comes next in the range of a slot: from its beginning where there is no place yet; no
/// later write than `last`, if that is said.
pub fn question(slot: Slot, place: Option<&Place>, last: Option<Sequence>) -> Vec<Bytes> {
    let text = |text: String| Bytes::from(text.into_bytes());
    let mut words = vec![Bytes::from_static(b"MESH"), Bytes::from_static(b"FOLLOW"), text(slot.to_string())];
    let Some(place) = place else { return words };
    words.extend([text(place.applied.epoch.to_string()), text(place.applied.sequence.to_string())]);
    if let Some(key) = &place.after {
        words.extend([Bytes::from_static(if place.in_elements { b"AFTERELEMENT" } else { b"AFTER" }), key.clone()]);
    } else if let Some(last) = last {
        words.extend([Bytes::from_static(b"UNTIL"), text(last.to_string())]);
    }
    words
}
