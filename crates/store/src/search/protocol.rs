//! What the client's node and the head of a shard exchange for a search. Both are CBOR, so new variants and fields go last.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_search::{IndexStatistics, Loading, QueryKind, TermStatistics};
use keyval_types::RangeId;
use keyval_wire::codec;
use serde::{Deserialize, Serialize};

/// A search that would visit more keys at their sources waits until fewer are left. Each head has to decode their list in one step.
pub const MAX_DEPARTING_KEYS: usize = 50_000;

/// The payload of `RangeOperation::Search`. A request that is sent again continues its job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShardRequest {
    /// The id of the search, which is unique on the sending node, and the number of the request.
    pub id: (u64, u32),
    /// The id of the index.
    pub index: u64,
    /// The version of the key groups by which the sender has listed the database's ranges.
    pub groups: u64,
    /// The ranges to search, which must all be in the shard.
    pub ranges: RangeSet,
    /// What to do in them.
    pub task: Task,
    /// What [`Task::Collect`] loads. A head that does not know the field loads all its rows, which is a valid answer to each choice.
    #[serde(default, skip_serializing_if = "Loading::is_eager")]
    pub loading: Loading,
    /// Whether the head only ends the jobs of the same search. For a head that does not know the field, the request has no ranges.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancels: bool,
}

/// Ranges as a bitmap. Range 0 is the lowest bit of the first byte.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeSet(Bytes);

/// What a head does with an index.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Task {
    /// Reports the figures for `FT.INFO`.
    Describe,
    /// Counts the documents that have the query's words.
    Count(QueryText),
    /// Runs the query, with the counts of the whole mesh.
    Collect(QueryText, TermStatistics, KeyFilter),
}

/// A query as the client has sent it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryText {
    /// The command.
    pub kind: QueryKind,
    /// The arguments after the name of the index.
    pub arguments: Vec<Bytes>,
}

/// Which keys a query visits (guard Q4 in docs/internals/protocol.md).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyFilter {
    /// All, because none is moving.
    All,
    /// Those that have yet to leave their ranges.
    Departing,
    /// All others, except these, which were visited at their sources.
    Staying(BTreeSet<Bytes>),
}

/// A head's reply. It travels as the first bulk string of an array, before the encoded parts of a result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ShardReply {
    /// The job goes on, and the sender must repeat the request.
    Running,
    /// The head's shards, index or key groups differ from the sender's, or have changed. The sender must plan these ranges again.
    Again,
    /// The query has met more than [`MAX_DEPARTING_KEYS`].
    Crowded,
    /// The query has failed with this error.
    Failed(String),
    /// The result of [`Task::Describe`].
    Described(IndexStatistics),
    /// The result of [`Task::Count`].
    Counted(TermStatistics),
    /// [`Task::Collect`] is complete, and has visited these keys under [`KeyFilter::Departing`].
    Collected(BTreeSet<Bytes>),
}

impl RangeSet {
    /// The ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = RangeId> {
        let bytes = (0..=u16::MAX / 8).zip(self.0.iter().copied()).filter(|(_, byte)| *byte != 0);
        bytes.flat_map(|(position, byte)| {
            (0..8).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| RangeId(8 * position + bit))
        })
    }
}

impl FromIterator<RangeId> for RangeSet {
    fn from_iter<I: IntoIterator<Item = RangeId>>(ranges: I) -> Self {
        let mut bitmap = Vec::new();
        for range in ranges.into_iter().map(|range| usize::from(range.0)) {
            bitmap.resize(bitmap.len().max(range / 8 + 1), 0);
            bitmap[range / 8] |= 1 << (range % 8);
        }
        Self(bitmap.into())
    }
}

impl ShardReply {
    pub(crate) fn encode(&self, parts: Vec<Bytes>) -> Reply {
        Reply::Array(std::iter::once(codec::encode(self).into()).chain(parts).map(Reply::Bulk).collect())
    }

    /// The inverse of [`ShardReply::encode`], or the error of a router.
    pub(super) fn decode(reply: Reply) -> Result<(Self, Vec<Bytes>), Reply> {
        let items = match reply {
            Reply::Array(items) => items,
            Reply::Error(_) => return Err(reply),
            _ => return Err(unreadable()),
        };
        let mut parts =
            items.into_iter().map(|item| if let Reply::Bulk(part) = item { Ok(part) } else { Err(unreadable()) });
        let first = parts.next().ok_or_else(unreadable)??;
        Ok((codec::decode(&first).map_err(|_| unreadable())?, parts.collect::<Result<_, _>>()?))
    }
}

pub(super) fn unreadable() -> Reply {
    Reply::error("ERR a head sent an unreadable result of a search")
}
