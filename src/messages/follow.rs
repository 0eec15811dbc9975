//! The requests and replies of `MESH FOLLOW`, with which a client such as a backup copies a range without joining its chain.
//!
//! Applying the changes of all replies in order builds a copy of the range from scratch.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::chain::Change;
use keyval_types::{FeatureLevel, RangeId, Sequence, Stamp};

/// How far a client of `MESH FOLLOW` (a follower) has got in copying a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowPosition {
    /// The epoch and sequence number up to which the follower has every write, for the keys that it has received so far.
    pub applied: Stamp,
    /// The last key received, in keyspace order. None once the follower has all keys.
    pub after: Option<Bytes>,
    /// Whether `after` names an element of a large collection instead of a key. Elements are copied after all keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_elements: bool,
}

/// A reply to `MESH FOLLOW`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FollowReply {
    /// Whether the follower must discard its copy before it applies these changes.
    pub anew: bool,
    /// New writes in order, and keys that the follower has not received yet.
    pub changes: Vec<Change>,
    /// The follower's position after these changes.
    pub place: FollowPosition,
    /// The follower's lag: how many writes the range has beyond the position in this reply.
    pub behind: u64,
}

/// How far a range's head has got in its writes, as `MESH STAMPS` reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadPosition {
    /// The last write applied. All members of the chain have it.
    pub applied: Stamp,
    /// If client writes are paused on the head: since when, in milliseconds since the Unix epoch, and the id of the node that
    /// ordered it.
    pub paused: Option<(u64, u64)>,
}

/// How a reader names a range: `level:L:N`, where `L` is the highest feature level whose records it knows.
pub fn range_name(range: RangeId) -> Bytes {
    format!("level:{}:{range}", FeatureLevel::HIGHEST).into()
}

/// The level and the range in a [`range_name`].
pub fn parse_range_name(name: &[u8]) -> Option<(FeatureLevel, RangeId)> {
    let (level, range) = str::from_utf8(name).ok()?.strip_prefix("level:")?.split_once(':')?;
    Some((FeatureLevel(level.parse().ok()?), RangeId(range.parse().ok()?)))
}

/// Builds the `MESH FOLLOW` command for the next changes of a range. Without a position it starts from the beginning. With `last`, a
/// follower that has all keys gets no later write than that.
pub fn follow_command(range: RangeId, place: Option<&FollowPosition>, last: Option<Sequence>) -> Vec<Bytes> {
    let text = |text: String| Bytes::from(text.into_bytes());
    let mut arguments = vec![Bytes::from_static(b"MESH"), Bytes::from_static(b"FOLLOW"), range_name(range)];
    let Some(place) = place else { return arguments };
    arguments.extend([text(place.applied.epoch.to_string()), text(place.applied.sequence.to_string())]);
    if let Some(key) = &place.after {
        arguments.extend([Bytes::from_static(if place.in_elements { b"AFTERELEMENT" } else { b"AFTER" }), key.clone()]);
    } else if let Some(last) = last {
        arguments.extend([Bytes::from_static(b"UNTIL"), text(last.to_string())]);
    }
    arguments
}
