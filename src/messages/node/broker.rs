//! The messages between the brokers of two nodes.
//!
//! A node sends its clients' subscriptions over the data connection that it has dialled, and receives
//! the matching messages over the same connection.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::pubsub::{Announcement, Interest, Topic, WritePosition};

/// A message between two brokers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BrokerMessage {
    /// The subscriptions of the sender's clients.
    Interests {
        /// Rises with each update that the sending process makes.
        version: u64,
        /// True in the first message on a connection, which lists all subscriptions. Later messages
        /// list only those that changed.
        is_complete: bool,
        /// The channels, patterns and key prefixes.
        interests: Vec<Interest>,
    },
    /// The receiver's subscriptions are in effect on the sending node.
    Confirmed {
        /// The version of the newest [`BrokerMessage::Interests`] that has been applied.
        version: u64,
    },
    /// The invalidations and `MONITOR` lines that match the receiver's subscriptions, in order. Below feature level 14, also the
    /// published messages.
    Announce(Vec<Announcement>),
    /// Needs feature level 9.
    Flush(FlushStep),
    /// Published messages, which are sent again on each new connection until the receiver has confirmed them. This and the
    /// following need feature level 14.
    Messages {
        /// Rises with each such frame of the sending process.
        number: u64,
        /// Whether the receiver must answer with [`BrokerMessage::Received`].
        wants_receipt: bool,
        /// The messages that match the receiver's subscriptions, in order.
        announcements: Vec<Announcement>,
    },
    /// Confirms the frames of messages up to this number.
    Received(u64),
    /// The messages that the sender cannot send again on a new connection.
    Missed {
        /// Each subscription that may have matched one, with the number of the last such frame.
        subscriptions: Vec<(Topic, Bytes, u64)>,
        /// The last of those writes in each log.
        writes: Vec<WritePosition>,
    },
}

/// A step of a flush, which waits until the messages that have left a node, the source, have reached
/// the nodes of their subscribers.
///
/// The number is that of a flush on the node that has sent the request or the marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FlushStep {
    /// Asks the source to flush its messages.
    Request(u64),
    /// The source's answer to a request, once it has all receipts.
    Report(u64),
    /// Follows the source's messages to a subscriber's node.
    Marker(u64),
    /// The answer of the subscriber's node to a marker.
    Receipt(u64),
}
