//! What commands that query many ranges share: which ranges they cover, and how they read each range's reply.

use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_types::RangeId;

/// The ranges that a command may cover, which depends on the client's port.
#[derive(Clone, Copy, Debug)]
pub enum Reach<'a> {
    /// The client port, and the cluster port of the only primary: all ranges.
    Mesh,
    /// The cluster port or the replica port.
    Node {
        /// The ranges of the port's primary, in order.
        ranges: &'a [RangeId],
        /// How often that has lost slots.
        losses: u64,
    },
}

impl<'a> Reach<'a> {
    /// The reach of a primary that has always had these ranges.
    pub const fn of(ranges: &'a [RangeId]) -> Self {
        Self::Node { ranges, losses: 0 }
    }

    pub(super) fn covers(self, range: RangeId) -> bool {
        !matches!(self, Self::Node { ranges, .. } if ranges.binary_search(&range).is_err())
    }

    pub(super) fn is_mesh(self) -> bool {
        matches!(self, Self::Mesh)
    }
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
