//! The side of `MESH LOG` that runs on the client's node. docs/internals/protocol.md has the guards.
//!
//! A *cut* takes two rounds. In the first, each head reports the end of its log and holds further
//! writes. Once all have replied, the second releases them. A log that ends at the same entry in both
//! rounds ended there at the instant between the rounds, and so did all other such logs.

use keyval_faults::planted::{self, Bug};
use keyval_messages::client::Reply;
use keyval_messages::request::{RangeOperation, RangeRequest};
use keyval_messages::shard_log::{Cut, LogRequest, ShardPosition};
use keyval_types::ShardId;
use keyval_wire::codec;
use serde::de::DeserializeOwned;

/// The request for the shard of a range.
pub fn request_for(shard: ShardId, request: &LogRequest) -> RangeRequest {
    RangeRequest::without_command(shard.first_range(), RangeOperation::Log(codec::encode(request).into()), false)
}

/// A head's reply. None for an error.
pub fn decode<T: DeserializeOwned>(reply: &Reply) -> Option<T> {
    if let Reply::Bulk(bytes) = reply { codec::decode(bytes).ok() } else { None }
}

/// The cut that follows from each shard's replies to the two rounds, of which the first began at `wall_ms`.
pub fn combine(wall_ms: u64, first: Vec<Option<ShardPosition>>, second: &[Option<ShardPosition>]) -> Cut {
    let mut cut = Cut { wall_ms, ..Cut::default() };
    for (first, second) in first.into_iter().zip(second).filter_map(|(first, second)| first.zip(second.as_ref())) {
        cut.range_count = cut.range_count.max(second.range_count);
        if first.applied == second.applied && first.stamps == second.stamps || planted::is(Bug::CutUnheld) {
            cut.stamps.extend(first.stamps);
        }
    }
    cut
}
