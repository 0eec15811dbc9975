//! Serializes a batch of chain changes for the Raft log, with each distinct cause stored once.
//!
//! When a drone is lost, all its ranges change for the same cause, which includes a sentence of evidence. Repeated for each range, that
//! sentence would be most of the log entry.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ownership::{Cause, Replica, SetChain};
use keyval_types::{Epoch, RangeId};

/// A `SetChain` whose cause is replaced by an index into the list of causes.
type EncodedChange<H> = (RangeId, Epoch, H, bool, usize);

/// The upper limit of `mesh.ranges`, and so of the changes in one batch.
const MAX_CHANGES: usize = 1 << 14;

/// The largest reason for a chain change that is accepted when decoding. The commander keeps its failure descriptions shorter.
const MAX_CAUSE_BYTES: usize = 1024;

/// The bytes that a `Cause` has allocated for its text or its list of nodes.
fn heap_bytes(cause: &Cause) -> usize {
    match cause {
        Cause::Lost { evidence, .. } => evidence.len(),
        Cause::BegunAnew { lost, damaged, .. } | Cause::Recalled { lost, damaged, .. } => {
            size_of_val(&lost[..]) + size_of_val(&damaged[..])
        }
        _ => 0,
    }
}

/// Serializes chain changes as a list of distinct causes, and the changes with indexes into it. For `#[serde(with)]`.
pub fn serialize<S: Serializer>(changes: &[SetChain], serializer: S) -> Result<S::Ok, S::Error> {
    let mut causes: Vec<&Cause> = Vec::new();
    let mut encoded: Vec<EncodedChange<&[Replica]>> = Vec::with_capacity(changes.len());
    for change in changes {
        let index = causes.iter().rposition(|cause| **cause == change.cause).unwrap_or_else(|| {
            causes.push(&change.cause);
            causes.len() - 1
        });
        encoded.push((change.range, change.expected, &change.holders, change.anew, index));
    }
    (causes, encoded).serialize(serializer)
}

/// Deserializes chain changes, replacing each index by the cause that it refers to. For `#[serde(with)]`.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SetChain>, D::Error> {
    let (causes, encoded): (Vec<Cause>, Vec<EncodedChange<Vec<Replica>>>) = Deserialize::deserialize(deserializer)?;
    // Each change gets its own clone of its cause, so the input's size alone does not bound the memory used.
    if encoded.len() > MAX_CHANGES || causes.iter().any(|cause| heap_bytes(cause) > MAX_CAUSE_BYTES) {
        return Err(D::Error::custom("more changes than there are ranges, or a cause that is too long"));
    }
    let change = |(range, expected, holders, anew, index): EncodedChange<Vec<Replica>>| {
        let cause = causes.get(index).cloned().ok_or_else(|| D::Error::custom("a change without its cause"))?;
        Ok(SetChain { range, expected, holders, anew, cause })
    };
    encoded.into_iter().map(change).collect()
}
