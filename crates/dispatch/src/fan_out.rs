//! What commands that query many ranges share: which ranges they cover, and how they read each range's reply.

use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::ErrorCode;
use keyval_types::RangeId;

/// The ranges that a command may cover, which depends on the client's port.
#[derive(Clone, Copy, Debug)]
pub enum Reach<'a> {
    /// The client port, and the cluster port while all slots have the same head: all ranges.
    Mesh,
    /// The cluster port: the ranges that this node heads, in order.
    Node(&'a [RangeId]),
}

impl Reach<'_> {
    pub(super) fn covers(self, range: RangeId) -> bool {
        !matches!(self, Self::Node(headed) if headed.binary_search(&range).is_err())
    }

    /// Whether a range that turns out to have another head counts as empty.
    pub(super) fn skips_moved(self) -> bool {
        matches!(self, Self::Node(_))
    }
}

pub(super) fn is_moved(reply: &Reply) -> bool {
    ErrorCode::of(reply) == Some(ErrorCode::Moved)
}

/// Moves the keys of one range's scan reply into `found`. Returns the range's next cursor, which is 0 at its end.
pub(super) fn take_step(step: Vec<Reply>, found: &mut Vec<Reply>) -> u64 {
    let mut step = step.into_iter();
    let place = match step.next() {
        Some(Reply::Bulk(text)) => std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()).unwrap_or(0),
        _ => 0,
    };
    if let Some(Reply::Array(keys)) = step.next() {
        found.extend(keys);
    }
    place
}

/// What the session does next in a walk.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Sends these requests, of which there is at least one, and passes their replies to the walk.
    Send(Vec<RangeRequest>),
    /// Replies to the client.
    Reply(Reply),
}
